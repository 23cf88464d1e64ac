//! Parses documents into keys, and detects the format of piped input.

mod assignments;
mod dotenv;
mod dumps;
mod json;
mod problems;
mod properties;
#[cfg(test)]
mod tests;
mod toml;
mod tree;
mod yaml;

use std::borrow::Cow;

use callboard_common::text::{DecodeError, decode};
use clap::ValueEnum as _;

pub use self::problems::{Problem, suspect_character};
use self::{
    problems::Problems,
    tree::{ListStyle, Node},
};
use super::{Document, DocumentFormat, markers};

/// The keys of a document, and the warnings about it.
pub type Parsed = (Document, Vec<Problem>);

/// Why a document cannot be read.
#[derive(Debug)]
pub enum DocumentError {
    /// The bytes are not text.
    Encoding(DecodeError),
    /// It is an export without its closing comment.
    Truncated,
    Invalid {
        /// The errors, in the order of the document.
        errors: Vec<Problem>,
        /// The format, if it was detected from the content.
        detected: Option<DocumentFormat>,
    },
    /// The content does not determine the format. It is valid in these formats, if any.
    Ambiguous(Vec<DocumentFormat>),
}

impl DocumentError {
    /// Formats the error for the file `name`, with one line per problem.
    pub fn describe(&self, name: &str) -> String {
        let option = |format: &DocumentFormat| {
            format!("--format {}", format.to_possible_value().unwrap_or_default().get_name())
        };
        match self {
            DocumentError::Encoding(error) => format!("{name}: {error}"),
            DocumentError::Truncated => format!(
                "{name}: the export is incomplete, because it lacks its closing comment\n\
                 repeat the export, or remove its opening comment if you have shortened it yourself"
            ),
            DocumentError::Invalid { errors, detected } => {
                let hint = detected.map(|format| {
                    format!(
                        "the input was read as with {}; specify --format if that is wrong",
                        option(&format)
                    )
                });
                let lines = errors.iter().map(|error| error.describe(name)).chain(hint);
                lines.collect::<Vec<_>>().join("\n")
            }
            DocumentError::Ambiguous(formats) if formats.len() < 2 => format!(
                "{name}: cannot detect the format\n\
                 specify --format yaml, json, toml, env or properties"
            ),
            DocumentError::Ambiguous(formats) => {
                let options = formats.iter().map(option).collect::<Vec<_>>().join(" or ");
                format!("{name}: the format is ambiguous\nspecify {options}")
            }
        }
    }
}

/// Reads a document, and detects its format if none is given. `documents` selects from a YAML file
/// that has several, by numbers that start at 1.
pub fn read(
    bytes: &[u8],
    format: Option<DocumentFormat>,
    documents: &[usize],
) -> Result<Parsed, DocumentError> {
    let mut is_latin1 = false;
    let mut text = match decode(bytes) {
        // The traditional encoding of this format. Java falls back to it in the same way.
        Err(DecodeError::InvalidUtf8 { .. }) if format == Some(DocumentFormat::Properties) => {
            is_latin1 = true;
            Cow::Owned(bytes.iter().copied().map(char::from).collect())
        }
        text => text.map_err(DocumentError::Encoding)?,
    };
    if text.contains('\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n").into();
    }
    if markers::is_truncated(&text) {
        return Err(DocumentError::Truncated);
    }
    let detected = match format {
        Some(format) => format,
        None if !documents.is_empty() => DocumentFormat::Yaml,
        None if json::is_json(&text) => DocumentFormat::Json,
        None if has_assignments(&text) => return read_unambiguous(&text),
        None => DocumentFormat::Yaml,
    };
    let (document, mut warnings) = parse(&text, detected, documents).map_err(|errors| {
        DocumentError::Invalid { errors, detected: format.is_none().then_some(detected) }
    })?;
    if is_latin1 {
        let message = "the file is not UTF-8, so it is read as ISO 8859-1".to_owned();
        warnings.insert(0, Problem { position: None, message });
    }
    Ok((document, warnings))
}

fn parse(text: &str, format: DocumentFormat, documents: &[usize]) -> Result<Parsed, Vec<Problem>> {
    let mut problems = Problems::new(text);
    let document = match format {
        DocumentFormat::Yaml => yaml::read(text, documents, &mut problems),
        DocumentFormat::Json => json::read(text, &mut problems),
        DocumentFormat::Toml => Some(toml::read(text, &mut problems)),
        DocumentFormat::Env => Some(dotenv::read(text, &mut problems)),
        DocumentFormat::Properties => Some(properties::read(text, &mut problems)),
        DocumentFormat::Files => unreachable!("a directory is not read as text"),
    };
    let is_doubtful = problems.is_doubtful;
    let warnings = problems.finish()?;
    let document = document.expect("a reader that fails reports an error");
    Ok((Document { is_doubtful, ..document }, warnings))
}

/// Whether a top-level line looks like `name=value` or `[table]` rather than YAML.
fn has_assignments(text: &str) -> bool {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let is_content = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let mut lines = text.lines().filter(is_content).peekable();
    let top = lines.peek().map_or(0, |line| indent(line));
    lines.filter(|line| indent(line) <= top).map(str::trim_start).any(|line| {
        let is_yaml = line.starts_with(['"', '\'', '{', '-', '?', ':']);
        let name = line.split_once('=').map(|(name, _)| name);
        let is_name = |name: &str| !name.contains(": ") && !name.contains(":\t");
        line.starts_with('[') || !is_yaml && name.is_some_and(is_name)
    })
}

/// Reads a text that has assignments, if all formats in which it is valid give the same keys.
fn read_unambiguous(text: &str) -> Result<Parsed, DocumentError> {
    use DocumentFormat::{Env, Properties, Toml, Yaml};
    let mut valid: Vec<(DocumentFormat, Parsed)> = [Env, Toml, Yaml, Properties]
        .into_iter()
        .filter_map(|format| Some((format, parse(text, format, &[]).ok()?)))
        .collect();
    // Almost any text is a valid .properties file, so that alone proves nothing.
    let is_certain = match valid.first() {
        None | Some((Properties, _)) => false,
        Some((Yaml, (document, _))) if !document.folders.is_empty() => true,
        Some((_, (first, _))) => valid.iter().all(|(_, (other, _))| other.entries == first.entries),
    };
    if is_certain {
        return Ok(valid.swap_remove(0).1);
    }
    Err(DocumentError::Ambiguous(valid.into_iter().map(|(format, _)| format).collect()))
}

/// Formats a stored value as a list. Returns `None` unless reading that list in `format` gives
/// exactly the value.
pub(super) fn as_list(value: &str, format: DocumentFormat) -> Option<String> {
    /// Keeps the document within the nesting limits of parsers.
    const DEPTH_MAX: usize = 20;
    fn depth(node: &Node) -> usize {
        match node {
            Node::List(items) => 1 + items.iter().map(|item| depth(item)).max().unwrap_or(0),
            Node::Map(entries) => {
                1 + entries.iter().map(|entry| depth(&entry.node)).max().unwrap_or(0)
            }
            _ => 0,
        }
    }
    if !value.starts_with('[') {
        return None;
    }
    let node =
        json::parse(value, &mut Problems::new(value)).filter(|node| depth(node) <= DEPTH_MAX)?;
    let (style, before, after) = match format {
        DocumentFormat::Toml => (ListStyle::Toml, "a = ", ""),
        DocumentFormat::Yaml => (ListStyle::Json, "a: ", ""),
        _ => (ListStyle::Json, "{\"a\": ", "}"),
    };
    let mut list = String::new();
    node.write_inline(style, &mut list, usize::MAX)?;
    let (document, _) = parse(&format!("{before}{list}{after}"), format, &[]).ok()?;
    (document.entries.first()?.1 == value).then_some(list)
}
