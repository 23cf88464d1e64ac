//! Reads JSON, skipping comments and trailing commas. Numbers keep their original spelling.

use std::rc::Rc;

use jsonc_parser::{
    CollectOptions, ParseOptions, Scanner, ScannerOptions,
    ast::{StringLit, Value},
    common::Ranged as _,
    parse_to_ast,
    tokens::Token,
};

use super::{
    dumps,
    problems::Problems,
    tree::{self, Entry, Node},
};
use crate::documents::Document;

const JSON_WITH_COMMENTS: ParseOptions = ParseOptions {
    allow_comments: true,
    allow_trailing_commas: true,
    allow_loose_object_property_names: false,
    allow_missing_commas: false,
    allow_single_quoted_strings: false,
    allow_hexadecimal_numbers: false,
    allow_unary_plus_numbers: false,
    allow_bare_decimal_point_numbers: false,
    allow_non_finite_numbers: false,
    allow_extended_string_escapes: false,
};

/// Reads a document, or a dump from another tool.
pub fn read(text: &str, problems: &mut Problems<'_>) -> Option<Document> {
    let root = parse(text, problems)?;
    if let Some(dump) = dumps::read(&root, problems) {
        return Some(dump);
    }
    match root {
        Node::Map(top) => return Some(tree::flatten(&top, text.len(), problems)),
        Node::Null => return Some(Document::default()),
        _ => problems.file_error("expected a JSON object of names and values"),
    }
    None
}

/// Parses a text. One that has only whitespace and comments is null.
pub fn parse(text: &str, problems: &mut Problems<'_>) -> Option<Node> {
    match parse_to_ast(text, &CollectOptions::default(), &JSON_WITH_COMMENTS) {
        Ok(parsed) => Some(parsed.value.map_or(Node::Null, |root| convert(root, text, problems))),
        Err(error) => {
            let cause = error.kind().to_string();
            let (first, rest) = cause.split_at(1);
            let message = format!("invalid JSON: {}{rest}", first.to_lowercase());
            problems.syntax_error(error.range().start, message);
            None
        }
    }
}

/// Whether the text begins like JSON, rather than like a YAML flow map or a TOML table.
pub fn is_json(text: &str) -> bool {
    let mut scanner = Scanner::new(text, &ScannerOptions::default());
    let mut tokens = std::iter::from_fn(|| {
        let token = scanner.scan().ok()??;
        Some((token, text[scanner.token_start()..].starts_with('"')))
    })
    .filter(|(token, _)| !matches!(token, Token::CommentLine(_) | Token::CommentBlock(_)));
    matches!(
        (tokens.next(), tokens.next()),
        (Some((Token::OpenBrace, _)), Some((Token::CloseBrace, _) | (_, true)))
            | (Some((Token::OpenBracket, _)), Some((Token::OpenBrace | Token::CloseBracket, _)))
    )
}

fn convert(value: Value<'_>, text: &str, problems: &mut Problems<'_>) -> Node {
    match value {
        Value::NullKeyword(_) => Node::Null,
        Value::BooleanLit(boolean) => Node::Literal(boolean.value.to_string().into()),
        Value::NumberLit(number) => Node::Literal(number.value.to_owned().into()),
        Value::StringLit(string) => {
            check_string(&string, text, problems);
            Node::Text(string.value.into_owned().into())
        }
        Value::Array(array) => {
            let items = array.elements.into_iter();
            Node::List(items.map(|item| Rc::new(convert(item, text, problems))).collect())
        }
        Value::Object(object) => {
            let entries = object.properties.into_iter().map(|property| {
                if let jsonc_parser::ast::ObjectPropName::String(name) = &property.name {
                    check_string(name, text, problems);
                }
                Entry {
                    offset: property.start(),
                    name: property.name.into_string().into(),
                    node: Rc::new(convert(property.value, text, problems)),
                }
            });
            Node::Map(entries.collect())
        }
    }
}

/// Rejects raw line breaks and control characters, which the parser tolerates. They usually mean
/// that a quote is missing.
fn check_string(string: &StringLit<'_>, text: &str, problems: &mut Problems<'_>) {
    let start = string.range.start;
    if let Some(index) = text[start..string.range.end].find(|c| c < ' ' && c != '\t') {
        let message = "invalid JSON: a string contains a line break or a control character";
        problems.error(start + index, message);
    }
}
