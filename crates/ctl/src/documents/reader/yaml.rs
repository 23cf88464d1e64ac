//! Reads YAML. Numbers and booleans keep their original spelling, except in lists, which become JSON.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap, HashSet},
    rc::Rc,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_saphyr::granit_parser::{
    Event, Options, Parser, ScalarStyle, Span, StrInput, StructureStyle, Tag, options,
};

use super::{
    problems::{Problems, invisible_name},
    tree::{self, ALIASED_NODES_MAX, Entry, Node},
};
use crate::documents::{BASE64_NAME, BASE64_VALUE, Document};

/// The maximum name length. The parser looks this far ahead for the colon.
const NAME_CHARS_MAX: usize = 100_000;
/// The length of an aliased name that counts as one merged entry.
const ALIASED_NAME_BYTES_PER_ENTRY: usize = 64;
/// The maximum nesting depth of maps and lists, including those in aliases.
const DEPTH_MAX: usize = 300;

/// Reads the documents with the numbers in `selected`, or the only document if that is empty. Later
/// documents override earlier ones. Empty documents are not counted.
pub fn read(text: &str, selected: &[usize], problems: &mut Problems<'_>) -> Option<Document> {
    let options: Options =
        options! { simple_key_max_lookahead: NAME_CHARS_MAX, emit_comments: false };
    let parser = Parser::new_from_str_with_options(text, options);
    let mut reader = Reader { parser, problems, anchors: HashMap::new(), merged_entries: 0 };
    let roots = reader.documents(selected)?;
    problems.is_muted = false;
    let count = roots.len();
    if let (true, Some((offset, _))) = (selected.is_empty(), roots.get(1)) {
        let message = format!(
            "a second YAML document begins here ({count} in total); \
             select one with --document 1, or overlay several with --document 1,2"
        );
        problems.error(*offset, message);
    }
    let (mut entries, mut folders) = (BTreeMap::new(), Vec::new());
    for &number in if selected.is_empty() { &[1][..count.min(1)] } else { selected } {
        let Some((offset, root)) = roots.get(number - 1) else {
            problems
                .file_error(format_args!("there is no document {number}; the file has {count}"));
            continue;
        };
        if let Node::Map(top) = &**root {
            let document = tree::flatten(top, text.len(), problems);
            entries.extend(document.entries);
            folders.extend(document.folders);
        } else {
            problems.syntax_error(*offset, "expected a map of names and values");
        }
    }
    Some(Document { entries: entries.into_iter().collect(), folders, ..Document::default() })
}

/// A node, and the nesting depth of the maps and lists in it.
type Nested = (Rc<Node>, usize);

/// Builds nodes from parser events. Its methods return `None` after a fatal error.
struct Reader<'a, 'b, 'c> {
    parser: Parser<'a, StrInput<'a>>,
    problems: &'b mut Problems<'c>,
    anchors: HashMap<usize, Nested>,
    /// The number of entries that merge keys have copied.
    merged_entries: usize,
}

/// Where a node is in the document.
#[derive(Clone, Copy, Default)]
struct Place {
    depth: usize,
    /// Whether the node is within braces or brackets.
    is_in_flow: bool,
    /// The line of the node's name, if it is a value in a map.
    name_line: Option<usize>,
}

impl<'a> Reader<'a, '_, '_> {
    fn next(&mut self) -> Option<(Event<'a>, Span)> {
        let event = self.parser.next_event()?.map_err(|error| {
            let offset = error.marker().byte_offset().unwrap_or_default();
            self.problems.syntax_error(offset, error.info());
        });
        event.ok()
    }

    /// Returns the offset and the root of each document that is not empty.
    fn documents(&mut self, selected: &[usize]) -> Option<Vec<(usize, Rc<Node>)>> {
        let (mut roots, mut start) = (Vec::new(), 0);
        loop {
            let (event, span) = self.next()?;
            match event {
                Event::StreamEnd { .. } => return Some(roots),
                Event::DocumentStart { .. } => start = offset(&span),
                Event::Scalar { .. }
                | Event::MappingStart { .. }
                | Event::SequenceStart { .. }
                | Event::Alias { .. } => {
                    let number = roots.len() + 1;
                    self.problems.is_muted = !selected.is_empty() && !selected.contains(&number);
                    let (root, _) = self.node(event, &span, Place::default())?;
                    if !matches!(*root, Node::Null) {
                        roots.push((start, root));
                    }
                }
                _ => {}
            }
        }
    }

    fn fail<T>(&mut self, span: &Span, message: &str) -> Option<T> {
        self.problems.syntax_error(offset(span), message);
        None
    }

    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event<'a>, span: &Span, place: Place) -> Option<Nested> {
        const TOO_DEEP: &str = "maps and lists are nested too deeply";
        if place.depth > DEPTH_MAX {
            return self.fail(span, TOO_DEEP);
        }
        let inside = |style| Place {
            depth: place.depth + 1,
            is_in_flow: style == StructureStyle::Flow,
            name_line: None,
        };
        let (anchor, (node, depth)) = match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                if matches!(style, ScalarStyle::Plain { .. }) {
                    self.check_plain(&text, "value", span, place);
                }
                (anchor, (self.scalar(text, style, tag.as_deref(), span), 0))
            }
            Event::MappingStart { style, anchor_id: anchor, .. } => {
                (anchor, self.map(inside(style))?)
            }
            Event::SequenceStart { style, anchor_id: anchor, tag, .. } => {
                self.type_name(tag.as_deref(), span);
                (anchor, self.list(inside(style))?)
            }
            Event::Alias { anchor_id: anchor, .. } => {
                let node = self.anchors.get(&anchor).cloned();
                return node
                    .or_else(|| self.fail(span, "an alias refers to a node that contains it"));
            }
            _ => return self.fail(span, "expected a value"),
        };
        if depth > DEPTH_MAX {
            return self.fail(span, TOO_DEEP);
        }
        let nested = (Rc::new(node), depth);
        if anchor != 0 {
            self.anchors.insert(anchor, nested.clone());
        }
        Some(nested)
    }

    fn list(&mut self, place: Place) -> Option<(Node, usize)> {
        let (mut items, mut depth) = (Vec::new(), 1);
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                return Some((Node::List(items), depth));
            }
            let (item, below) = self.node(event, &span, place)?;
            depth = depth.max(below + 1);
            items.push(item);
        }
    }

    fn map(&mut self, place: Place) -> Option<(Node, usize)> {
        let (mut entries, mut merged, mut depth) = (Vec::new(), Vec::new(), 1);
        loop {
            let (event, span) = self.next()?;
            let (name, is_plain) = match event {
                Event::MappingEnd { .. } => break,
                Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                    let is_plain = matches!(style, ScalarStyle::Plain { .. });
                    if is_plain {
                        self.check_name(&text, &span, place);
                    }
                    let name = self.name(&text, tag.as_deref(), &span);
                    if anchor != 0 {
                        let node = self.scalar(text, style, tag.as_deref(), &span);
                        self.anchors.insert(anchor, (Rc::new(node), 0));
                    }
                    (name, is_plain)
                }
                Event::Alias { anchor_id: anchor, .. } => {
                    let text = self.anchors.get(&anchor).and_then(|(node, _)| node.scalar());
                    let Some(text) = text else {
                        return self.fail(&span, "an alias used as a name must refer to a string");
                    };
                    // Names are copied, so they count against the limit for aliases.
                    self.merged_entries += text.len() / ALIASED_NAME_BYTES_PER_ENTRY;
                    let name = String::from_utf8_lossy(text).into();
                    if self.merged_entries > ALIASED_NODES_MAX {
                        return self.fail(&span, "aliases expand to too much data");
                    }
                    (name, false)
                }
                _ => {
                    let message = "a name must be a string; quote a value that begins with { or [";
                    return self.fail(&span, message);
                }
            };
            let (event, value_span) = self.next()?;
            let place = Place { name_line: Some(span.start.line()), ..place };
            let (node, below) = self.node(event, &value_span, place)?;
            depth = depth.max(below + 1);
            if !is_plain || *name != *"<<" {
                entries.push(Entry { name, offset: offset(&span), node });
                continue;
            }
            let sources = if let Node::List(items) = &*node { items.clone() } else { vec![node] };
            for source in sources {
                let Node::Map(source) = &*source else {
                    let message =
                        "<< expects a map or a list of maps; quote it to use it as a name";
                    self.problems.error(offset(&span), message);
                    continue;
                };
                self.merged_entries += source.len();
                if self.merged_entries > ALIASED_NODES_MAX {
                    return self.fail(&span, "aliases expand to too much data");
                }
                merged.extend_from_slice(source);
            }
        }
        if !merged.is_empty() {
            // The map's own entries take precedence, followed by the merged maps in order.
            let mut names: HashSet<_> =
                entries.iter().map(|entry| Rc::clone(&entry.name)).collect();
            entries.extend(merged.into_iter().filter(|entry| names.insert(Rc::clone(&entry.name))));
        }
        Some((Node::Map(entries), depth))
    }

    fn name(&mut self, text: &str, tag: Option<&Tag>, span: &Span) -> Rc<str> {
        if tag.and_then(standard_type).as_deref() != Some("binary") {
            return text.into();
        }
        let name = tree::from_base64(text.as_bytes()).unwrap_or_else(|error| {
            self.problems.error(offset(span), format_args!("invalid base64: {error}"));
            bytes::Bytes::new()
        });
        format!("{BASE64_NAME}{}", BASE64_URL_SAFE_NO_PAD.encode(name)).into()
    }

    fn scalar(
        &mut self,
        text: Cow<'_, str>,
        style: ScalarStyle,
        tag: Option<&Tag>,
        span: &Span,
    ) -> Node {
        let text = text.into_owned();
        match self.type_name(tag, span).as_deref() {
            Some("binary") => {
                let node = Rc::new(Node::Text(text.into()));
                Node::Map(vec![Entry { name: BASE64_VALUE.into(), offset: offset(span), node }])
            }
            Some("str") => Node::Text(text.into()),
            name if !matches!(style, ScalarStyle::Plain { .. })
                && !matches!(name, Some("null" | "bool" | "int" | "float")) =>
            {
                Node::Text(text.into())
            }
            _ if ["", "~", "null", "Null", "NULL"].contains(&text.as_str()) => Node::Null,
            _ => match (Node::unquoted(text.clone()), json_spelling(&text)) {
                (Node::Text(text), Some(json)) => Node::Respelled { text, json },
                (node, _) => node,
            },
        }
    }

    /// Returns the name of a standard tag. Other tags are errors, because they ask for a conversion
    /// such as decryption.
    fn type_name<'t>(&mut self, tag: Option<&'t Tag>, span: &Span) -> Option<Cow<'t, str>> {
        let tag = tag?;
        let name = standard_type(tag);
        if name.is_none() {
            self.problems.error(offset(span), format_args!("unknown tag {}", tag.original()));
        }
        name
    }

    fn check_name(&mut self, name: &str, span: &Span, place: Place) {
        match name.chars().next().and_then(invisible_name) {
            Some(found) => self.problems.error(
                offset(span),
                format_args!("the name begins with {found}; indent with ordinary spaces"),
            ),
            None => self.check_plain(name, "name", span, place),
        }
    }

    /// Detects unquoted text that is valid YAML only by accident.
    fn check_plain(&mut self, text: &str, what: &str, span: &Span, place: Place) {
        let is_comment = |marker| {
            text.starts_with(marker) && text.contains([' ', '"'])
                || text.split(' ').skip(1).any(|word| word.starts_with(marker))
        };
        // On a separate line, such text was meant to be an entry or a list item.
        let is_on_own_line = place.name_line.is_some_and(|line| line < span.start.line());
        let false_space = text.char_indices().find_map(|(index, c)| {
            let before = &text[..index];
            if is_on_own_line && (before.ends_with(':') || before == "-") {
                invisible_name(c)
            } else {
                None
            }
        });
        if place.is_in_flow && ["//", "/*"].into_iter().any(is_comment) {
            let message = "YAML comments begin with #; for JSON with comments, use --format json";
            self.problems.error(offset(span), message);
        } else if let Some(found) = false_space {
            self.problems.error(offset(span), format_args!("expected a space, but found {found}"));
        } else {
            self.problems.check_edges(offset(span), what, text);
        }
    }
}

/// Returns a boolean or a number of YAML 1.2 in JSON's spelling. Numbers with a leading zero, whose
/// value depends on the YAML version, are left alone.
fn json_spelling(text: &str) -> Option<String> {
    if ["True", "TRUE", "False", "FALSE"].contains(&text) {
        return Some(text.to_lowercase());
    }
    for (prefix, radix) in [("0x", 16), ("0o", 8)] {
        if let Some(digits) = text.strip_prefix(prefix).filter(|digits| !digits.starts_with('+')) {
            return u128::from_str_radix(digits, radix).ok().map(|number| number.to_string());
        }
    }
    let sign = if text.starts_with('-') { "-" } else { "" };
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let before = if digits.starts_with('.') { "0" } else { "" };
    let after = if digits.ends_with('.') { "0" } else { "" };
    let json = format!("{sign}{before}{digits}{after}{exponent}");
    let has_digit = digits.trim_start_matches('.').starts_with(|c: char| c.is_ascii_digit());
    (has_digit && matches!(Node::unquoted(json.clone()), Node::Literal(_))).then_some(json)
}

/// Returns a tag's type name without `!!`, if the YAML specification defines it.
fn standard_type(tag: &Tag) -> Option<Cow<'_, str>> {
    tag.suffix_in_namespace("tag:yaml.org,2002:")
}

fn offset(span: &Span) -> usize {
    span.start.byte_offset().unwrap_or_default()
}
