//! The tree that YAML, JSON and TOML are parsed into, and its conversion to keys.

use std::{collections::HashSet, rc::Rc};

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use callboard_client::output::without_control_characters;

use super::problems::Problems;
use crate::documents::{BASE64_NAME, BASE64_VALUE, Document, escape};

/// The maximum number of nodes that aliases may add to a document.
pub const ALIASED_NODES_MAX: usize = 1_000_000;
/// The maximum number of bytes that aliases may add to the lists of a document.
const ALIASED_BYTES_MAX: usize = 64 << 20;

/// A part of a document. YAML aliases share nodes.
pub enum Node {
    Null,
    /// A string.
    Text(Bytes),
    /// A number or a boolean, spelled as in the document and valid in JSON.
    Literal(Bytes),
    /// A number or a boolean that JSON spells differently, such as YAML's `True`.
    Respelled {
        /// The spelling in the document, which is stored as the value of a key.
        text: Bytes,
        /// The spelling in JSON, which is stored in a list.
        json: String,
    },
    List(Vec<Rc<Node>>),
    /// A map, in the order of the document.
    Map(Vec<Entry>),
}

/// An entry of a map.
#[derive(Clone)]
pub struct Entry {
    /// The name, which may be base64-encoded.
    pub name: Rc<str>,
    /// The byte offset of the name in the document.
    pub offset: usize,
    pub node: Rc<Node>,
}

/// The notation for a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ListStyle {
    /// Compact JSON, which is how a list is stored.
    Stored,
    /// JSON with spaces, which is also valid YAML.
    Json,
    /// TOML, which cannot represent nulls.
    Toml,
}

impl Node {
    /// Returns a node for an unquoted scalar.
    pub fn unquoted(text: String) -> Node {
        let is_number = || {
            text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
                && serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok()
        };
        if text == "true" || text == "false" || is_number() {
            Node::Literal(text.into())
        } else {
            Node::Text(text.into())
        }
    }

    /// Returns the value of a map's entry, ignoring the ASCII case of the name.
    pub fn field(&self, name: &str) -> Option<&Node> {
        let Node::Map(entries) = self else { return None };
        entries.iter().find(|entry| entry.name.eq_ignore_ascii_case(name)).map(|entry| &*entry.node)
    }

    /// Returns the text of a string, number or boolean.
    pub fn scalar(&self) -> Option<&Bytes> {
        match self {
            Node::Text(text) | Node::Literal(text) | Node::Respelled { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Appends the node to `out` on one line. Returns `None` if the style cannot represent it, or
    /// once `out` exceeds `bytes_max`.
    pub fn write_inline(&self, style: ListStyle, out: &mut String, bytes_max: usize) -> Option<()> {
        let (comma, colon, quote): (_, _, fn(&str) -> String) = match style {
            ListStyle::Stored => (",", ":", escape::quoted),
            ListStyle::Json => (", ", ": ", escape::quoted),
            ListStyle::Toml => (", ", " = ", escape::toml_quoted),
        };
        match self {
            Node::Null if style == ListStyle::Toml => return None,
            Node::Null => out.push_str("null"),
            Node::Text(text) => out.push_str(&quote(&String::from_utf8_lossy(text))),
            Node::Literal(text) => out.push_str(&String::from_utf8_lossy(text)),
            Node::Respelled { json, .. } => out.push_str(json),
            Node::List(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.push_str(if index == 0 { "" } else { comma });
                    item.write_inline(style, out, bytes_max)?;
                }
                out.push(']');
            }
            Node::Map(entries) => {
                let name = if style == ListStyle::Toml { escape::toml_name } else { quote };
                out.push('{');
                for (index, entry) in entries.iter().enumerate() {
                    out.push_str(if index == 0 { "" } else { comma });
                    out.push_str(&name(&entry.name));
                    out.push_str(colon);
                    entry.node.write_inline(style, out, bytes_max)?;
                }
                out.push('}');
            }
        }
        (out.len() <= bytes_max).then_some(())
    }
}

/// Decodes base64 that may be wrapped into lines.
pub fn from_base64(text: &[u8]) -> Result<Bytes, base64::DecodeError> {
    let text: Vec<u8> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    BASE64_STANDARD.decode(text).map(Bytes::from)
}

/// Converts the top-level map of a document with `text_bytes` bytes to keys.
pub fn flatten(top: &[Entry], text_bytes: usize, problems: &mut Problems<'_>) -> Document {
    let mut collector = Collector {
        problems,
        entries: Vec::new(),
        folders: Vec::new(),
        nodes_left: text_bytes + ALIASED_NODES_MAX,
        // Escaping expands a character to at most six times its size.
        list_bytes_left: text_bytes * 6 + ALIASED_BYTES_MAX,
    };
    if let Some(entry) = top.iter().find(|entry| collector.add(b"", entry).is_none()) {
        collector.problems.error(entry.offset, "aliases expand to too much data");
        return Document::default();
    }
    let Collector { mut entries, folders, .. } = collector;
    entries.sort_by(|(a, _, _), (b, _, _)| a.cmp(b));
    for pair in entries.windows(2) {
        if let [(key, _, first), (other, _, second)] = pair
            && key == other
        {
            let (key, line) = (without_control_characters(key), problems.line(*first));
            problems.error(*second, format_args!("{key} is already defined on line {line}"));
        }
    }
    let entries = entries.into_iter().map(|(key, value, _)| (key, value)).collect();
    Document { entries, folders, ..Document::default() }
}

struct Collector<'a, 'b> {
    problems: &'a mut Problems<'b>,
    /// Keys, values and offsets.
    entries: Vec<(Bytes, Bytes, usize)>,
    folders: Vec<Bytes>,
    nodes_left: usize,
    list_bytes_left: usize,
}

impl Collector<'_, '_> {
    /// Adds the keys of an entry. Returns `None` if a limit is exceeded.
    fn add(&mut self, folder: &[u8], entry: &Entry) -> Option<()> {
        self.nodes_left = self.nodes_left.checked_sub(1)?;
        let name = match entry.name.strip_prefix(BASE64_NAME) {
            None => Ok(entry.name.as_bytes().to_vec()),
            Some(encoded) => BASE64_URL_SAFE_NO_PAD.decode(encoded),
        };
        let name = self.decoded(entry, name);
        let mut key = [folder, &name].concat();
        let value = match &*entry.node {
            Node::Null => Bytes::new(),
            Node::Text(text) | Node::Literal(text) | Node::Respelled { text, .. } => text.clone(),
            list @ Node::List(_) => {
                let mut json = String::new();
                list.write_inline(ListStyle::Stored, &mut json, self.list_bytes_left)?;
                self.list_bytes_left -= json.len();
                self.check_names(list);
                json.into()
            }
            Node::Map(entries) => {
                if let [only] = &entries[..]
                    && *only.name == *BASE64_VALUE
                    && let Some(encoded) = only.node.scalar()
                {
                    self.decoded(entry, from_base64(encoded))
                } else {
                    if !name.ends_with(b"/") {
                        key.push(b'/');
                    }
                    if folder.is_empty() {
                        self.folders.push(key.clone().into());
                    }
                    return entries.iter().try_for_each(|entry| self.add(&key, entry));
                }
            }
        };
        self.entries.push((key.into(), value, entry.offset));
        Some(())
    }

    fn decoded<T: Default>(&mut self, entry: &Entry, result: Result<T, base64::DecodeError>) -> T {
        result.unwrap_or_else(|error| {
            let name = entry.name.escape_debug();
            self.problems.error(entry.offset, format_args!("{name}: invalid base64: {error}"));
            T::default()
        })
    }

    /// Reports duplicate names in the maps within a list.
    fn check_names(&mut self, node: &Node) {
        match node {
            Node::List(items) => items.iter().for_each(|item| self.check_names(item)),
            Node::Map(entries) => {
                let mut names = HashSet::new();
                for Entry { name, offset, node } in entries {
                    if !names.insert(name) {
                        let name = name.escape_debug();
                        self.problems.error(*offset, format_args!("{name} is defined twice"));
                    }
                    self.check_names(node);
                }
            }
            _ => {}
        }
    }
}
