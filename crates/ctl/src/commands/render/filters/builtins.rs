//! Corrects the engine's own filters where they hide a mistake, or differ from Jinja2's.

use std::{fmt::Write as _, sync::LazyLock};

use minijinja::{
    Environment, Error, ErrorKind, State, UndefinedBehavior, Value, filters, functions,
    value::{Kwargs, Rest, ValueKind},
};

use super::{
    arguments::{bind, is_set, require_defined, text_of, with_sorted_keys},
    encodings::is_unprintable,
};

/// The filters as the engine defines them.
static ORIGINALS: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    minijinja_contrib::add_to_environment(&mut environment);
    environment
});

/// The characters at which Python's `splitlines` splits.
const LINE_BREAKS: [char; 10] =
    ['\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}'];

pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("indent", indent);
    environment.add_filter("striptags", striptags);
    environment.add_filter("tojson", tojson);
    environment.add_filter("truncate", truncate);
    environment.add_function("dict", dict);
    let range = environment.globals().find(|(name, _)| *name == "range").map(|(_, range)| range);
    let range = range.expect("the function is built in");
    // An undefined bound would count as omitted.
    environment.add_function("range", move |state: &mut State, bounds: Rest<Value>| {
        bounds.iter().try_for_each(|bound| require_defined(state, bound))?;
        range.call(state, &bounds)
    });
}

fn original(name: &str, arguments: &[Value]) -> Result<Value, Error> {
    ORIGINALS.empty_state().apply_filter(name, arguments)
}

/// Indents lines. Unlike the engine's filter, this keeps the last line break.
fn indent(state: &State, value: &Value, rest: Rest<Value>, named: Kwargs) -> Result<String, Error> {
    let [width, first, blank] = bind(state, ["width", "first", "blank"], &rest, &named)?;
    let width = width.unwrap_or(4.into());
    let indentation = match width.as_str() {
        Some(text) => text.to_owned(),
        None => " ".repeat(u16::try_from(width)?.into()),
    };
    let (indents_first, indents_blank) = (is_set(first), is_set(blank));
    let text = (text_of(state, value)? + "\n").replace("\r\n", "\n");
    let lines = text.split_terminator(LINE_BREAKS).enumerate().map(|(index, line)| {
        let is_indented =
            if index == 0 { indents_first } else { indents_blank || !line.is_empty() };
        if is_indented { format!("{indentation}{line}") } else { line.to_owned() }
    });
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

/// Removes tags. The engine's filter would also remove all text after a `<` that is never closed.
fn striptags(state: &State, value: &Value) -> Result<Value, Error> {
    let text = text_of(state, value)?;
    let (tags, tail) = text.split_at(text.rfind('>').unwrap_or(0));
    original("striptags", &[format!("{tags}{}", tail.replace('<', "&lt;")).into()])
}

/// Writes JSON with sorted keys. The result is also valid YAML with the same meaning.
fn tojson(
    state: &State,
    value: &Value,
    indent: Option<Value>,
    named: Kwargs,
) -> Result<String, Error> {
    require_defined(state, value)?;
    let mut escaped = String::new();
    for c in filters::tojson(&with_sorted_keys(value), indent, named)?.to_string().chars() {
        if is_unprintable(c) && c != '\n' {
            _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    Ok(escaped)
}

/// Shortens a text. The engine's filter accepts its arguments only by name.
fn truncate(
    state: &State,
    value: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<Value, Error> {
    let names = ["length", "killwords", "end", "leeway"];
    let arguments = names.into_iter().zip(bind(state, names, &rest, &named)?);
    let named: Kwargs = arguments.filter_map(|(name, value)| Some((name, value?))).collect();
    original("truncate", &[text_of(state, value)?.into(), named.into()])
}

/// Creates a map from another map or from a list of pairs, and from named arguments.
fn dict(state: &State, rest: Rest<Value>, named: Kwargs) -> Result<Value, Error> {
    let value = match &rest[..] {
        [] => None,
        [value] => Some(value.clone()),
        _ => return Err(ErrorKind::TooManyArguments.into()),
    };
    if let Some(value) = value.as_ref().filter(|value| value.is_undefined()) {
        require_defined(state, value)?;
    }
    let map = match value.filter(|value| !value.is_none()) {
        Some(pairs) if matches!(pairs.kind(), ValueKind::Seq | ValueKind::Iterable) => {
            let pairs = pairs.try_iter()?.map(|pair| {
                let pair = <[Value; 2]>::try_from(pair.try_iter()?.collect::<Vec<_>>());
                let [key, value] = pair.map_err(|_| {
                    Error::new(ErrorKind::InvalidOperation, "dict: each item must be a pair")
                })?;
                Ok((key, value))
            });
            Some(Value::from_pairs(pairs.collect::<Result<Vec<_>, Error>>()?))
        }
        value => value,
    };
    functions::dict(map, named)
}
