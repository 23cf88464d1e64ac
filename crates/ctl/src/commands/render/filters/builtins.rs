//! Corrects the engine's own filters where they hide a mistake, or differ from Jinja2's.

use std::{borrow::Cow, fmt::Write as _, sync::LazyLock};

use minijinja::{
    Environment, Error, ErrorKind, State, UndefinedBehavior, Value, filters, functions,
    value::{Kwargs, Rest, ValueKind, ValueOrKwargs, from_args},
};

use super::{
    arguments::{
        bind, check_condition, failed, is_set, require_defined, text_of, with_sorted_keys,
    },
    encodings::is_unprintable,
};

/// The filters as the engine defines them.
static ORIGINALS: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    minijinja_contrib::add_to_environment(&mut environment);
    environment
});

/// The filters that would treat an undefined item or attribute as empty, equal to others, or absent.
/// Each has the position of its parameter `attribute`, unless that is passed only by name.
const CHECKED: [(&str, Option<usize>); 22] = [
    ("capitalize", None),
    ("dictsort", None),
    ("e", None),
    ("escape", None),
    ("format", None),
    ("groupby", Some(1)),
    ("join", Some(2)),
    ("lower", None),
    ("max", None),
    ("min", None),
    ("pluralize", None),
    ("pprint", None),
    ("replace", None),
    ("safe", None),
    ("sort", None),
    ("string", None),
    ("sum", Some(1)),
    ("title", None),
    ("trim", None),
    ("unique", None),
    ("upper", None),
    ("urlencode", None),
];
/// The tests whose purpose includes undefined values.
const PRESENCE_TESTS: [&str; 3] = ["defined", "undefined", "none"];
/// The characters at which Python's `splitlines` splits.
const LINE_BREAKS: [char; 10] =
    ['\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}'];

pub fn add_to(environment: &mut Environment<'_>) {
    for (name, attribute_index) in CHECKED {
        environment.add_filter(name, move |state: &State, arguments: Rest<ValueOrKwargs>| {
            let arguments = arguments.into_values();
            check_arguments(state, &arguments, attribute_index)?;
            original(name, &arguments)
        });
    }
    for (name, select) in [("select", filters::select as Select), ("reject", filters::reject)] {
        environment.add_filter(
            name,
            move |state: &mut State,
                  items: Value,
                  test: Option<String>,
                  rest: Rest<ValueOrKwargs>| {
                check_selection(state, &items, None, test.as_deref())?;
                select(state, items, test.map(Cow::Owned), rest)
            },
        );
    }
    for (name, select) in
        [("selectattr", filters::selectattr as SelectBy), ("rejectattr", filters::rejectattr)]
    {
        environment.add_filter(
            name,
            move |state: &mut State,
                  items: Value,
                  path: String,
                  test: Option<String>,
                  rest: Rest<ValueOrKwargs>| {
                check_selection(state, &items, Some(&path), test.as_deref())?;
                select(state, items, path.into(), test.map(Cow::Owned), rest)
            },
        );
    }
    environment.add_filter("indent", indent);
    environment.add_filter("striptags", striptags);
    environment.add_filter("tojson", tojson);
    environment.add_filter("truncate", truncate);
    environment.add_function("dict", dict);
}

type Selected = Result<Vec<Value>, Error>;
type Select = fn(&mut State, Value, Option<Cow<'_, str>>, Rest<ValueOrKwargs>) -> Selected;
type SelectBy =
    fn(&mut State, Value, Cow<'_, str>, Option<Cow<'_, str>>, Rest<ValueOrKwargs>) -> Selected;

fn original(name: &str, arguments: &[Value]) -> Result<Value, Error> {
    ORIGINALS.empty_state().apply_filter(name, arguments)
}

/// Fails if an argument contains an undefined value, or an item lacks the attribute to be used.
fn check_arguments(
    state: &State,
    arguments: &[Value],
    attribute_index: Option<usize>,
) -> Result<(), Error> {
    arguments.iter().try_for_each(|argument| require_defined(state, argument))?;
    let (positional, named): (&[Value], Kwargs) = from_args(arguments)?;
    let by_position = attribute_index.and_then(|index| positional.get(index)).cloned();
    let paths = by_position.or(named.peek::<Option<Value>>("attribute")?);
    if let (Some(items), Some(paths)) = (positional.first(), paths.as_ref().and_then(Value::as_str))
        && !named.has("default")
    {
        for item in items.try_iter()? {
            // `sort` accepts several attributes.
            for path in paths.split(',') {
                require_attribute(&item, path.trim())?;
            }
        }
    }
    Ok(())
}

/// Fails if a selection would compare an undefined value, or take `"false"` for true.
fn check_selection(
    state: &State,
    items: &Value,
    path: Option<&str>,
    test: Option<&str>,
) -> Result<(), Error> {
    if test.is_some_and(|test| PRESENCE_TESTS.contains(&test)) {
        return Ok(());
    }
    for item in items.try_iter()? {
        match path {
            Some(path) => require_attribute(&item, path)?,
            None if item.is_undefined() => require_defined(state, &item)?,
            None => {}
        }
        if test.is_none() {
            check_condition(&path.map_or_else(|| item.clone(), |path| attribute(&item, path)))?;
        }
    }
    Ok(())
}

/// Looks up a path such as `meta.zone` or `tags.0`.
fn attribute(item: &Value, path: &str) -> Value {
    path.split('.').fold(item.clone(), |value, name| {
        let key = name.parse::<usize>().map_or_else(|_| name.into(), Value::from);
        value.get_item(&key).unwrap_or_default()
    })
}

fn require_attribute(item: &Value, path: &str) -> Result<(), Error> {
    if attribute(item, path).is_undefined() {
        return Err(failed(format!(
            "an item has no attribute {path:?}; to skip such items, use selectattr({path:?}, \"defined\")"
        )));
    }
    Ok(())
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
fn dict(value: Option<Value>, named: Kwargs) -> Result<Value, Error> {
    let map = match value {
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
