//! The filters that read and write YAML.

use std::sync::LazyLock;

use fancy_regex::Regex;
use minijinja::{
    Environment, Error, State, Value,
    value::{Kwargs, Rest, ValueKind},
};
use serde::{Serialize, Serializer};
use serde_saphyr::{
    DuplicateKeyPolicy, FlowMap, FlowSeq, NonFiniteFloatPolicy,
    granit_parser::{Event, Parser, ScalarStyle},
};

use super::arguments::{bind, failed, require_defined, text_of};

/// Matches the unquoted values that are strings to Ansible, but booleans or numbers to the crate: `y`,
/// `n`, and the likes of `12e3`, `0o17` and `089`.
static STRINGS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(
        r"^([yYnN]|[-+]?([0-9.]+[eE][0-9]+|[0-9]+[eE][-+][0-9]+|0o[0-7]+|0[0-7]*[89][0-9]*))$",
    )
    .expect("the expression is valid")
});

pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("from_yaml", from_yaml);
    environment.add_filter("from_yaml_all", |state: &State, value: &Value| {
        documents("from_yaml_all", &text_of(state, value)?)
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
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        with_snippet: false,
    };
    let text = quote_strings(text.trim_start_matches('\u{feff}'));
    serde_saphyr::from_multiple_with_options(&text, options)
        .map_err(|error| failed(format!("{filter}: {error}")))
}

/// Quotes the values that match `STRINGS`. Syntax errors are left to the caller.
fn quote_strings(text: &str) -> String {
    let mut quoted = String::new();
    let mut copied = 0;
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if let Event::Scalar(scalar, ScalarStyle::Plain, _, None) = event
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
    let [indent, flow_style, _width] =
        bind(state, ["indent", "default_flow_style", "width"], rest, named)?;
    let layout = match flow_style {
        None => default_layout,
        Some(style) if style.is_none() => Layout::Mixed,
        Some(style) if style.is_true() => Layout::Flow,
        Some(_) => Layout::Block,
    };
    // A string on one line stays valid wherever the template puts it.
    let options = serde_saphyr::ser_options! {
        indent_step: indent.map_or(Ok(default_indent), usize::try_from)?,
        prefer_block_scalars: false,
    };
    serde_saphyr::to_string_with_options(&Node { value: value.clone(), layout }, options)
        .map_err(|error| failed(format!("cannot write YAML: {error}")))
}

/// A value that is serialized in a layout.
struct Node {
    value: Value,
    layout: Layout,
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Node { value, layout } = self;
        let (true, Ok(items)) = (is_collection(value), value.try_iter()) else {
            return value.serialize(serializer);
        };
        let is_map = value.kind() == ValueKind::Map;
        let items: Vec<Value> = items.collect();
        let children = items.iter().map(|item| Node {
            value: if is_map { value.get_item(item).unwrap_or_default() } else { item.clone() },
            layout: *layout,
        });
        let children: Vec<Node> = children.collect();
        let is_flow = match layout {
            Layout::Block => false,
            Layout::Flow => true,
            Layout::Mixed => !children.iter().any(|child| is_collection(&child.value)),
        };
        match (is_map, is_flow) {
            (true, true) => FlowMap(value).serialize(serializer),
            (true, false) => serializer.collect_map(items.iter().zip(&children)),
            (false, true) => FlowSeq(&items).serialize(serializer),
            (false, false) => serializer.collect_seq(&children),
        }
    }
}

fn is_collection(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Map | ValueKind::Seq | ValueKind::Iterable)
}
