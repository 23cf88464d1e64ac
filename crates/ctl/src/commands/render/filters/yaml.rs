//! The filters that read and write YAML.

use std::sync::LazyLock;

use callboard_common::text::BYTE_ORDER_MARK;
use fancy_regex::Regex;
use minijinja::{
    Environment, Error, State, Value,
    value::{Kwargs, Rest, ValueKind},
};
use serde_saphyr::{
    DoubleQuoted, DuplicateKeyPolicy, FlowSeq, NonFiniteFloatPolicy,
    granit_parser::{Event, Parser, ScalarStyle},
};

use super::{
    arguments::{bind, failed, is_set, require_defined, text_of, with_sorted_keys},
    encodings::is_unprintable,
};

/// YAML limits a key that has no `?` before it to 1,024 characters, including quotes.
const KEY_BYTES_MAX: usize = 1000;

/// Matches the unquoted values that are strings to Ansible, but booleans or numbers to the crate: `y`,
/// `n`, and the likes of `12e3`, `0o17` and `089`.
static STRINGS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(
        r"^([yYnN]|[-+]?([0-9.]+[eE][0-9]+|[0-9]+[eE][-+][0-9]+|0o[0-7]+|0[0-7]*[89][0-9]*))$",
    )
    .expect("the expression is valid")
});

/// Matches the strings that YAML 1.1 reads as a date, a number in base 60, or a special key.
static OTHER_TYPES: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(\d{4}-\d\d?-\d\d?([Tt ].*)?|[-+]?\d[\d_]*(:[0-5]?\d)+(\.[\d_]*)?|<<|=)$")
        .expect("the expression is valid")
});

pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("from_yaml", from_yaml);
    environment.add_filter("from_yaml_all", |state: &State, value: &Value| {
        let text = if value.is_none() { String::new() } else { text_of(state, value)? };
        documents("from_yaml_all", &text)
    });
    environment.add_filter("to_yaml", |state: &State, value: &Value, named: Kwargs| {
        to_yaml(state, value, &[], &named, 2, Layout::Mixed)
    });
    environment.add_filter(
        "to_nice_yaml",
        |state: &State, value: &Value, rest: Rest<Value>, named: Kwargs| {
            to_yaml(state, value, &rest, &named, 4, Layout::Block)
        },
    );
}

fn from_yaml(state: &State, value: &Value) -> Result<Value, Error> {
    if value.is_none() {
        return Ok(value.clone());
    }
    let mut documents = documents("from_yaml", &text_of(state, value)?)?;
    if documents.len() > 1 {
        return Err(failed("from_yaml: there are several documents; use from_yaml_all".to_owned()));
    }
    Ok(documents.pop().into())
}

fn documents(filter: &str, text: &str) -> Result<Vec<Value>, Error> {
    let text = quote_strings(text.trim_start_matches(BYTE_ORDER_MARK));
    // The crate leaves out documents that are null, so these are found by parsing each separately.
    let events = Parser::new_from_str(&text).map_while(Result::ok);
    let mut starts: Vec<usize> = events
        .filter(|(event, _)| matches!(event, Event::DocumentStart { .. }))
        .filter_map(|(_, span)| span.start.byte_offset())
        .collect();
    let parse = |text: &str| {
        let options = serde_saphyr::options! {
            duplicate_keys: DuplicateKeyPolicy::LastWins,
            legacy_octal_numbers: true,
            non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
            with_snippet: false,
        };
        serde_saphyr::from_multiple_with_options::<Value>(text, options)
            .map_err(|error| failed(format!("{filter}: {error}")))
    };
    let all = parse(&text)?;
    if all.len() >= starts.len() {
        return Ok(all);
    }
    starts[0] = 0;
    starts.push(text.len());
    starts.windows(2).map(|range| Ok(parse(&text[range[0]..range[1]])?.pop().into())).collect()
}

/// Quotes the values that match `STRINGS`. Syntax errors are left to the caller.
fn quote_strings(text: &str) -> String {
    let mut quoted = String::new();
    let mut copied = 0;
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if let Event::Scalar { value: scalar, style: ScalarStyle::Plain { .. }, tag: None, .. } =
            event
            && STRINGS.is_match(&*scalar).unwrap_or(false)
            && let Some(start) = span.start.byte_offset()
        {
            quoted.extend([&text[copied..start], "'", &scalar, "'"]);
            copied = start + scalar.len();
        }
    }
    quoted + &text[copied..]
}

/// How lists and maps are written.
#[derive(Clone, Copy)]
enum Layout {
    /// With a line for each item.
    Block,
    /// In brackets and braces.
    Flow,
    /// As `Flow` if they contain no other list or map, and otherwise as `Block`.
    Mixed,
}

fn to_yaml(
    state: &State,
    value: &Value,
    rest: &[Value],
    named: &Kwargs,
    default_indent: usize,
    default_layout: Layout,
) -> Result<String, Error> {
    require_defined(state, value)?;
    // Templates pass a large `width` to keep Ansible from folding lines, which never happens here.
    // Characters beyond ASCII are always written as they are, which is Ansible's default.
    let names = [
        "indent",
        "default_flow_style",
        "sort_keys",
        "explicit_start",
        "explicit_end",
        "width",
        "allow_unicode",
    ];
    let [indent, flow_style, sort_keys, explicit_start, explicit_end, _, _] =
        bind(state, names, rest, named)?;
    let is_sorted = sort_keys.is_none_or(|sort_keys| sort_keys.is_true());
    let value = if is_sorted { with_sorted_keys(value) } else { value.clone() };
    let layout = match flow_style {
        None => default_layout,
        Some(style) if style.is_none() => Layout::Mixed,
        Some(style) if style.is_true() => Layout::Flow,
        Some(_) => Layout::Block,
    };
    let indent = indent.map_or(Ok(default_indent), usize::try_from)?;
    let document = Emitter { layout, indent: if (2..10).contains(&indent) { indent } else { 2 } }
        .node(&value, 0)?;
    let start = if is_set(explicit_start) { "---\n" } else { "" };
    let end = if is_set(explicit_end) { "...\n" } else { "" };
    Ok(format!("{start}{document}\n{end}"))
}

/// Lays out lists and maps as Ansible does. The crate writes only the scalars, because it cannot be
/// made to quote a key.
struct Emitter {
    layout: Layout,
    indent: usize,
}

impl Emitter {
    /// Writes a value whose first line begins at `column`.
    fn node(&self, value: &Value, column: usize) -> Result<String, Error> {
        if !is_collection(value) {
            return scalar(value, false);
        }
        if !self.is_block(value)? {
            return flow(value);
        }
        let line_break = |column| format!("\n{}", " ".repeat(column));
        let inner = column + self.indent;
        let mut lines = Vec::new();
        for (key, item) in entries(value)? {
            lines.push(match (key, self.is_block(&item)?) {
                (None, false) => format!("- {}", self.node(&item, inner)?),
                (None, true) => format!("{:1$}{2}", "-", self.indent, self.node(&item, inner)?),
                (Some(key), false) => format!("{}: {}", self.node(&key, 0)?, self.node(&item, 0)?),
                (Some(key), true) => {
                    let column = if item.kind() == ValueKind::Map { inner } else { column };
                    let item = self.node(&item, column)?;
                    format!("{}:{}{item}", self.node(&key, 0)?, line_break(column))
                }
            });
        }
        Ok(lines.join(&line_break(column)))
    }

    /// Returns whether a value is written with a line for each item.
    fn is_block(&self, value: &Value) -> Result<bool, Error> {
        let entries = if is_collection(value) { entries(value)? } else { Vec::new() };
        Ok(match self.layout {
            Layout::Block => !entries.is_empty(),
            Layout::Flow => false,
            Layout::Mixed => entries.iter().any(|(_, item)| is_collection(item)),
        })
    }
}

/// Returns the items of a list, or the keys and values of a map.
fn entries(collection: &Value) -> Result<Vec<(Option<Value>, Value)>, Error> {
    let entries = collection.try_iter()?.map(|item| match collection.kind() {
        ValueKind::Map if is_collection(&item) || item.to_string().len() > KEY_BYTES_MAX => {
            Err(failed("cannot write YAML: a key is too long, or is a list or a map".to_owned()))
        }
        ValueKind::Map => Ok((Some(item.clone()), collection.get_item(&item)?)),
        _ => Ok((None, item)),
    });
    entries.collect()
}

/// Writes a value for use in brackets or braces.
fn flow(value: &Value) -> Result<String, Error> {
    if !is_collection(value) {
        return scalar(value, true);
    }
    let items = entries(value)?.into_iter().map(|(key, item)| match key {
        Some(key) => Ok(format!("{}: {}", flow(&key)?, flow(&item)?)),
        None => flow(&item),
    });
    let items = items.collect::<Result<Vec<_>, Error>>()?.join(", ");
    Ok(if value.kind() == ValueKind::Map { format!("{{{items}}}") } else { format!("[{items}]") })
}

/// Writes a scalar on one line, which stays valid wherever the template puts it.
fn scalar(value: &Value, is_in_flow: bool) -> Result<String, Error> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    let written = match value.as_str() {
        Some(text) if needs_quotes(text) => serde_saphyr::to_string(&DoubleQuoted(text)),
        _ if is_in_flow => serde_saphyr::to_string_with_options(&FlowSeq([value]), options)
            .map(|list| list[1..list.trim_end().len() - 1].to_owned()),
        _ => serde_saphyr::to_string_with_options(value, options),
    };
    let written = written.map_err(|error| failed(format!("cannot write YAML: {error}")))?;
    Ok(written.trim_end_matches('\n').to_owned())
}

/// Returns whether a parser of YAML 1.1 may misread a string that the crate would leave unquoted.
fn needs_quotes(text: &str) -> bool {
    text.contains(|c| c == '?' || is_unprintable(c)) || OTHER_TYPES.is_match(text).unwrap_or(true)
}

fn is_collection(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Map | ValueKind::Seq | ValueKind::Iterable)
}
