//! Reads TOML. Numbers keep their spelling, except for underscores.

use std::rc::Rc;

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    problems::Problems,
    tree::{self, Entry, Node},
};
use crate::documents::Document;

pub fn read(text: &str, problems: &mut Problems<'_>) -> Document {
    let (table, mut errors) = DeTable::parse_recoverable(text);
    let offset = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
    // Further errors in a line are usually consequences of the first.
    errors.sort_by_key(offset);
    errors.dedup_by_key(|error| problems.line(offset(error)));
    for error in &errors {
        problems.syntax_error(offset(error), format_args!("invalid TOML: {}", error.message()));
    }
    tree::flatten(&entries(table.get_ref(), text), text.len(), problems)
}

fn entries(table: &DeTable<'_>, text: &str) -> Vec<Entry> {
    let entries = table.iter().map(|(name, value)| Entry {
        name: name.get_ref().as_ref().into(),
        offset: name.span().start,
        node: convert(value, text),
    });
    let mut entries: Vec<Entry> = entries.collect();
    entries.sort_by_key(|entry| entry.offset);
    entries
}

fn convert(value: &Spanned<DeValue<'_>>, text: &str) -> Rc<Node> {
    Rc::new(match value.get_ref() {
        DeValue::String(string) => Node::Text(string.to_string().into()),
        DeValue::Integer(number) => Node::unquoted(number.to_string()),
        DeValue::Float(number) => Node::unquoted(number.to_string()),
        DeValue::Boolean(boolean) => Node::unquoted(boolean.to_string()),
        DeValue::Datetime(_) => Node::Text(text[value.span()].to_owned().into()),
        DeValue::Array(items) => Node::List(items.iter().map(|item| convert(item, text)).collect()),
        DeValue::Table(table) => Node::Map(entries(table, text)),
    })
}
