//! Parses YAML and JSON documents. Numbers and booleans keep their original spelling.

use std::{borrow::Cow, collections::HashMap, fmt::Display, rc::Rc};

use base64::{Engine as _, prelude::BASE64_STANDARD, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_saphyr::granit_parser::{
    Event, Options, Parser, ScalarStyle, Span, StrInput, Tag, options,
};

use super::{BASE64_NAME, BASE64_VALUE};
use crate::error::CommandError;

/// The maximum number of keys that alias expansion may add.
const ALIASED_KEYS_MAX: usize = 1_000_000;
/// The maximum name length. The parser looks this far ahead for the colon.
const NAME_CHARS_MAX: usize = 100_000;
/// The maximum nesting depth of maps, including those in aliases.
const DEPTH_MAX: usize = 300;

/// The keys of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Document {
    /// Key-value pairs sorted by key. Keys are relative to the folder.
    pub entries: Vec<(Bytes, Bytes)>,
    /// The document's top-level folders, each with a trailing slash.
    pub folders: Vec<Bytes>,
}

impl Document {
    /// Returns the entries with their full keys under `folder`, which is empty or ends with a
    /// slash.
    pub fn in_folder(self, folder: &Bytes) -> Result<Vec<(Bytes, Bytes)>, CommandError> {
        if folder.is_empty() {
            return match self.entries.first() {
                Some((key, _)) if key.is_empty() => {
                    Err(CommandError::input("a key in the file has no name"))
                }
                _ => Ok(self.entries),
            };
        }
        let entries = self.entries.into_iter();
        Ok(entries.map(|(key, value)| ([&folder[..], &key].concat().into(), value)).collect())
    }
}

/// A value or a map.
enum Node {
    Value(Bytes),
    Folder {
        entries: Vec<Entry>,
        /// The nesting depth of the maps.
        depth: usize,
    },
}

#[derive(Clone)]
struct Entry {
    name: Vec<u8>,
    line: usize,
    node: Rc<Node>,
}

/// Why a YAML or JSON document is invalid.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// The file starts with a UTF-16 byte order mark but is not UTF-16.
    #[error("invalid UTF-16")]
    Utf16,
    /// A line is invalid.
    #[error("line {line}: {message}")]
    Line {
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong with the line.
        message: String,
    },
}

/// Reads a YAML or JSON document.
pub fn read(bytes: &[u8]) -> Result<Document, DocumentError> {
    let text = decode(bytes)?;
    let options: Options =
        options! { simple_key_max_lookahead: NAME_CHARS_MAX, emit_comments: false };
    let parser = Parser::new_from_str_with_options(&text, options);
    let mut reader = Reader { parser, anchors: HashMap::new(), nodes: 0 };
    let mut collector = Collector::default();
    loop {
        let (event, span) = reader.next()?;
        match event {
            Event::StreamEnd => return collector.finish(),
            Event::MappingStart(_, anchor, _) => {
                let folder = reader.folder(&span, anchor, true)?;
                collector.nodes_max = reader.nodes + ALIASED_KEYS_MAX;
                collector.add_top(&folder)?;
            }
            // The document is empty or contains only comments.
            Event::Scalar(text, ScalarStyle::Plain, _, None) if is_null(&text) => {}
            Event::Scalar(..) | Event::SequenceStart(..) | Event::Alias(_) => {
                return Err(at(&span, "the document is not a map of names and values"));
            }
            _ => {}
        }
    }
}

/// Decodes a file as text. Some editors and shells write UTF-16.
fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DocumentError> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes[2..].as_chunks().0.iter().map(|bytes| unit(*bytes)).collect();
        String::from_utf16(&units).map(Cow::Owned).map_err(|_| DocumentError::Utf16)
    };
    match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
            let line = bytes[..error.valid_up_to()].split(|&byte| byte == b'\n').count();
            at_line(line, "invalid UTF-8")
        }),
    }
}

fn at(span: &Span, message: impl Display) -> DocumentError {
    at_line(span.start.line(), message)
}

fn at_line(line: usize, message: impl Display) -> DocumentError {
    DocumentError::Line { line, message: message.to_string() }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Anchored nodes that aliases can refer to.
    anchors: HashMap<usize, Rc<Node>>,
    /// The number of nodes in the document.
    nodes: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), DocumentError> {
        let event = self.parser.next_event().unwrap_or_else(|| unreachable!("after the end"));
        event.map_err(|error| at_line(error.marker().line(), error.info()))
    }

    /// Reads a map whose start event has been consumed.
    fn folder(
        &mut self,
        start: &Span,
        anchor: usize,
        is_top: bool,
    ) -> Result<Rc<Node>, DocumentError> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut merged: Vec<Entry> = Vec::new();
        let mut depth = 1;
        loop {
            let (event, span) = self.next()?;
            let (name, is_merge) = match event {
                Event::MappingEnd => break,
                Event::Scalar(text, style, _, tag) => {
                    let is_merge = text == "<<" && style == ScalarStyle::Plain;
                    (name(&text, tag.as_deref()).map_err(|error| at(&span, error))?, is_merge)
                }
                _ => return Err(at(&span, "a name is a list or a map")),
            };
            let node = self.node(&name)?;
            if let Node::Folder { depth: below, .. } = &*node {
                depth = depth.max(below + 1);
            }
            if depth > DEPTH_MAX {
                return Err(at(&span, "too many maps within each other"));
            }
            match &*node {
                Node::Folder { entries, .. } if is_merge => merged.extend_from_slice(entries),
                Node::Value(_) if is_merge => {
                    return Err(at(&span, "<< needs a map; if it is a key, quote it"));
                }
                _ => entries.push(Entry { name, line: span.start.line(), node }),
            }
        }
        // Entries merged with `<<` apply only to names that the map does not define itself.
        for entry in merged {
            if entries.iter().all(|other| other.name != entry.name) {
                entries.push(entry);
            }
        }
        let encoded = match &entries[..] {
            [entry] if !is_top && entry.name == BASE64_VALUE.as_bytes() => match &*entry.node {
                Node::Value(encoded) => Some(encoded),
                Node::Folder { .. } => None,
            },
            _ => None,
        };
        let node = match encoded {
            Some(encoded) => Node::Value(from_base64(encoded).map_err(|error| at(start, error))?),
            None => Node::Folder { entries, depth },
        };
        Ok(self.anchored(anchor, node))
    }

    /// Reads the node under `name`.
    fn node(&mut self, name: &[u8]) -> Result<Rc<Node>, DocumentError> {
        let (event, span) = self.next()?;
        let shown = name.escape_ascii();
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let value = value(text, style, tag.as_deref());
                let value = value.map_err(|error| at(&span, format!("{shown}: {error}")))?;
                Ok(self.anchored(anchor, Node::Value(value)))
            }
            Event::MappingStart(_, anchor, _) => self.folder(&span, anchor, false),
            Event::Alias(anchor) => self.anchors.get(&anchor).cloned().ok_or_else(|| {
                at(&span, format!("{shown}: an alias within the part that it repeats"))
            }),
            _ => {
                let hint = "a list is no value; use a map, or quote the list to store its text";
                Err(at(&span, format!("{shown}: {hint}")))
            }
        }
    }

    fn anchored(&mut self, anchor: usize, node: Node) -> Rc<Node> {
        self.nodes += 1;
        let node = Rc::new(node);
        if anchor != 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        node
    }
}

/// Returns the bytes of a name.
fn name(text: &str, tag: Option<&Tag>) -> Result<Vec<u8>, String> {
    if type_name(tag).as_deref() == Some("binary") {
        return from_base64(text.as_bytes()).map(Vec::from);
    }
    match text.strip_prefix(BASE64_NAME) {
        Some(encoded) => {
            let name = BASE64_URL_SAFE_NO_PAD.decode(encoded);
            name.map_err(|error| format!("{text}: invalid base64: {error}"))
        }
        None => Ok(text.as_bytes().to_vec()),
    }
}

/// Returns the bytes of a value.
fn value(text: Cow<'_, str>, style: ScalarStyle, tag: Option<&Tag>) -> Result<Bytes, String> {
    match (type_name(tag).as_deref(), tag) {
        (Some("binary"), _) => return from_base64(text.as_bytes()),
        (Some("str"), _) => return Ok(text.into_owned().into()),
        (None, Some(tag)) => return Err(format!("unknown tag {}", tag.original())),
        _ => {}
    }
    if style == ScalarStyle::Plain && is_null(&text) {
        return Err("there is no value; an empty one is \"\"".to_owned());
    }
    Ok(text.into_owned().into())
}

/// Returns a scalar's explicit type tag, without `!!`.
fn type_name(tag: Option<&Tag>) -> Option<Cow<'_, str>> {
    tag?.suffix_in_namespace("tag:yaml.org,2002:")
}

/// Whether unquoted text means null. The parser returns `~` for an empty scalar.
fn is_null(text: &str) -> bool {
    ["", "~", "null", "Null", "NULL"].contains(&text)
}

fn from_base64(text: &[u8]) -> Result<Bytes, String> {
    let text: Vec<u8> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let bytes = BASE64_STANDARD.decode(text);
    bytes.map(Bytes::from).map_err(|error| format!("invalid base64: {error}"))
}

/// Flattens nodes into keys.
#[derive(Default)]
struct Collector {
    /// Keys, values and line numbers.
    entries: Vec<(Bytes, Bytes, usize)>,
    folders: Vec<Bytes>,
    /// The number of nodes visited so far, counting each alias expansion.
    nodes: usize,
    nodes_max: usize,
}

impl Collector {
    fn add_top(&mut self, node: &Node) -> Result<(), DocumentError> {
        let Node::Folder { entries, .. } = node else { return Ok(()) };
        for entry in entries {
            if matches!(&*entry.node, Node::Folder { .. }) {
                self.folders.push(path(b"", &entry.name, true).into());
            }
            self.add(b"", entry)?;
        }
        Ok(())
    }

    fn add(&mut self, folder: &[u8], entry: &Entry) -> Result<(), DocumentError> {
        self.nodes += 1;
        if self.nodes > self.nodes_max {
            return Err(at_line(entry.line, "aliases repeat too many keys"));
        }
        match &*entry.node {
            Node::Folder { entries, .. } => {
                let folder = path(folder, &entry.name, true);
                entries.iter().try_for_each(|entry| self.add(&folder, entry))
            }
            Node::Value(value) => {
                let key = path(folder, &entry.name, false);
                self.entries.push((key.into(), value.clone(), entry.line));
                Ok(())
            }
        }
    }

    fn finish(mut self) -> Result<Document, DocumentError> {
        self.entries.sort_by(|(a, _, _), (b, _, _)| a.cmp(b));
        for pair in self.entries.windows(2) {
            if let [(key, _, first), (other, _, second)] = pair
                && key == other
            {
                let key = key.escape_ascii();
                return Err(at_line(*second, format!("{key} is also in line {first}")));
            }
        }
        let entries = self.entries.into_iter().map(|(key, value, _)| (key, value)).collect();
        Ok(Document { entries, folders: self.folders })
    }
}

/// Returns an entry's path. Folder paths end with a slash.
fn path(folder: &[u8], name: &[u8], is_folder: bool) -> Vec<u8> {
    let slash: &[u8] = if is_folder && !name.ends_with(b"/") { b"/" } else { b"" };
    [folder, name, slash].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: impl AsRef<[u8]>) -> Vec<String> {
        let document = read(text.as_ref()).unwrap();
        let shown = |(key, value): &(Bytes, Bytes)| {
            format!("{}={}", key.escape_ascii(), value.escape_ascii())
        };
        document.entries.iter().map(shown).collect()
    }

    #[test]
    fn maps_are_folders() {
        let text = "db:\n  host: 10.0.0.1\n  port: 5432\ndb/user: x\na/: {b: 1, '': 2}\n\"\": 3\n";
        assert_eq!(
            keys(text),
            ["=3", "a/=2", "a/b=1", "db/host=10.0.0.1", "db/port=5432", "db/user=x"]
        );
    }

    #[test]
    fn scalars_keep_their_text() {
        let text = "a: 1.10\nb: 0x1F\nc: yes\nd: 1_000\ne: 2024-01-02 # date\nf: |\n  x\n  y\ng: ''\nh: 'null'\n010: 010";
        assert_eq!(
            keys(text),
            [
                "010=010",
                "a=1.10",
                "b=0x1F",
                "c=yes",
                "d=1_000",
                "e=2024-01-02",
                "f=x\\ny\\n",
                "g=",
                "h=null"
            ]
        );
    }

    #[test]
    fn json_is_read_as_people_write_it() {
        let text = "{\r\n\t\"a\": {\"b\": 1.50, \"c\": true},\r\n\t\"d\": \"\\ud83d\\ude00\\/\", \"e\": {\"$base64\": \"/wA=\"}\r\n}";
        let expected = ["a/b=1.50", "a/c=true", r"d=\xf0\x9f\x98\x80/", r"e=\xff\x00"];
        assert_eq!(keys(text), expected);
        assert_eq!(keys(format!("\u{feff}{text}")), expected);
        let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
        };
        assert_eq!(keys(utf16(u16::to_le_bytes)), expected);
        assert_eq!(keys(utf16(u16::to_be_bytes)), expected);
    }

    #[test]
    fn a_document_may_have_no_keys() {
        for text in ["", "# nothing\n", "{}", "---\n", "a: {}"] {
            assert_eq!(keys(text), [""; 0], "{text:?}");
        }
        assert_eq!(read(b"a: {}\nb: 1\nc/: {}").unwrap().folders, ["a/", "c/"]);
    }

    #[test]
    fn aliases_repeat_a_part() {
        let text = "base: &b {x: 1, y: 2}\none: *b\ntwo: {<<: *b, y: 3}\n---\nz: 1";
        let expected = ["base/x=1", "base/y=2", "one/x=1", "one/y=2", "two/x=1", "two/y=3", "z=1"];
        assert_eq!(keys(text), expected);
        let doubled = |n| format!("a{n}: &a{n} {{b: *a{0}, c: *a{0}}}", n - 1);
        let text: Vec<String> = (1..200).map(doubled).collect();
        let text = format!("a0: &a0 {{x: 1}}\n{}", text.join("\n"));
        assert!(
            read(text.as_bytes()).unwrap_err().to_string().contains("aliases repeat too many keys")
        );
    }

    #[test]
    fn errors_name_the_line() {
        for (text, error) in [
            ("a: 1\nb:\n", "line 2: b: there is no value; an empty one is \"\""),
            ("a: null", "line 1: a: there is no value; an empty one is \"\""),
            (
                "a: 1\nb:\n  - x\n",
                "line 3: b: a list is no value; use a map, or quote the list to store its text",
            ),
            ("a: {b: 1}\nc: 2\na/b: 3", "line 3: a/b is also in line 1"),
            ("a: !secret x", "line 1: a: unknown tag !secret"),
            ("a: !!binary x", "line 1: a: invalid base64: Invalid input length: 1"),
            ("- a", "line 1: the document is not a map of names and values"),
            ("hello", "line 1: the document is not a map of names and values"),
            ("a: 1\n b: 2", "line 2: mapping values are not allowed in this context"),
            ("{\"a\": 1", "line 1: "),
        ] {
            let found = read(text.as_bytes()).unwrap_err().to_string();
            assert!(found.starts_with(error), "{text:?}: {found}");
        }
        assert_eq!(read(b"a: 1\nb: \xff").unwrap_err().to_string(), "line 2: invalid UTF-8");
    }
}
