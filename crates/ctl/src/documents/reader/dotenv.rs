//! Reads `.env` files, with the syntax that Docker Compose and the dotenv libraries have in common.
//!
//! The `dotenvy` crate is not used because it always substitutes variables from the environment of
//! this process, which would store the user's own settings and corrupt values that contain `$`.

use super::{
    assignments::Assignments,
    problems::{Problems, lookalike_name},
};
use crate::documents::Document;

const BLANKS: [char; 2] = [' ', '\t'];

pub fn read(text: &str, problems: &mut Problems<'_>) -> Document {
    let mut parser = Parser { text, rest: text, problems };
    let mut assignments = Assignments::default();
    loop {
        parser.rest = parser.rest.trim_start_matches([' ', '\t', '\n']);
        if parser.rest.is_empty() {
            return assignments.finish();
        }
        let offset = parser.offset();
        if !parser.rest.starts_with('#')
            && let Some((name, value)) = parser.assignment()
        {
            assignments.add(name, value, offset, parser.problems);
        }
        parser.rest = &parser.rest[parser.line().len()..];
    }
}

/// Its methods report an error and return `None` if the line is invalid.
struct Parser<'a, 'b, 'c> {
    text: &'a str,
    rest: &'a str,
    problems: &'b mut Problems<'c>,
}

impl<'a> Parser<'a, '_, '_> {
    fn offset(&self) -> usize {
        self.text.len() - self.rest.len()
    }

    /// Returns the rest of the current line.
    fn line(&self) -> &'a str {
        self.rest.split('\n').next().unwrap_or_default()
    }

    fn fail<T>(&mut self, message: &str) -> Option<T> {
        self.problems.syntax_error(self.offset(), message);
        None
    }

    fn assignment(&mut self) -> Option<(&'a str, String)> {
        let Some((name, _)) = self.line().split_once('=') else {
            return self.fail("expected NAME=value");
        };
        let after = &self.rest[name.len() + 1..];
        let name = name.trim_end_matches(BLANKS);
        let exported = name.strip_prefix("export").filter(|name| name.starts_with(BLANKS));
        let name = exported.unwrap_or(name).trim_start_matches(BLANKS);
        if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-/".contains(c)) {
            return self.fail("expected NAME=value, with letters, digits or _.-/ in the name");
        }
        self.rest = after;
        let line = self.line();
        self.rest = after.trim_start_matches(BLANKS);
        let value = match self.rest.chars().next() {
            Some(quote @ ('"' | '\'')) => self.quoted(quote)?,
            _ => self.unquoted(line),
        };
        Some((name, value))
    }

    /// Reads a value up to a comment, which must follow a blank. `line` begins after the `=`.
    fn unquoted(&mut self, line: &str) -> String {
        let mut hashes = line.match_indices('#').map(|(index, _)| &line[..index]);
        let value = hashes.find(|before| before.ends_with(BLANKS)).unwrap_or(line);
        let (value, offset) = (value.trim_matches(BLANKS), self.offset());
        self.problems.check_edges(offset, "value", value);
        if let Some(found) = value.chars().next().and_then(lookalike_name) {
            self.problems
                .warn(offset, format_args!("the value begins with {found}, which is kept"));
        }
        if value.match_indices('$').any(|(index, _)| is_expansion(&value[index + 1..])) {
            self.warn_of_expansion();
        }
        value.to_owned()
    }

    /// Reads a quoted value, which may span lines. Only double quotes allow escapes.
    fn quoted(&mut self, quote: char) -> Option<String> {
        let (mut value, mut chars) = (String::new(), self.rest[1..].chars());
        let mut has_expansion = false;
        loop {
            match chars.next() {
                None => {
                    let failed = self.fail("the closing quote is missing");
                    self.rest = "";
                    return failed;
                }
                Some(c) if c == quote => break,
                Some('\\') if quote == '"' => match chars.next() {
                    Some('n') => value.push('\n'),
                    Some('r') => value.push('\r'),
                    Some('t') => value.push('\t'),
                    Some(c @ ('"' | '\\' | '$' | '`')) => value.push(c),
                    other => value.extend(Some('\\').into_iter().chain(other)),
                },
                Some(c) => {
                    has_expansion |= quote == '"' && c == '$' && is_expansion(chars.as_str());
                    value.push(c);
                }
            }
        }
        if has_expansion {
            self.warn_of_expansion();
        }
        let first_line = self.problems.line(self.offset());
        self.rest = chars.as_str().trim_start_matches(BLANKS);
        if !self.line().is_empty() && !self.rest.starts_with('#') {
            return self
                .fail(&format!("unexpected text after the value quoted on line {first_line}"));
        }
        Some(value)
    }

    fn warn_of_expansion(&mut self) {
        let message = "variables are not expanded; the value is stored as written";
        self.problems.warn(self.offset(), message);
    }
}

/// Whether a shell would expand a `$` that this text follows.
fn is_expansion(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c))
}
