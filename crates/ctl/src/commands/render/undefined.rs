//! Rejects undefined values, such as misspelled attributes, in every filter and in slices. The engine
//! would often treat them as empty, absent or equal to each other.
//!
//! The engine has no hook for filters, and cannot list them. Each filter in the source is therefore
//! replaced with one that checks the arguments and then calls it. A method call that checks the
//! operand is inserted before each slice. The line numbers stay the same.

use std::{collections::VecDeque, ops::Range};

use minijinja::{
    Environment, Error, ErrorKind, State, Value,
    machinery::{self, Token},
    syntax::SyntaxConfig,
    tests::is_sameas,
    value::{Kwargs, Rest, ValueOrKwargs, from_args},
};

use super::filters::{SLICE_METHOD, check_condition, failed, require_defined};

/// The filter that replaces all others. Its first argument is the name of the original.
const FILTER: &str = "_checked";
/// The tests whose purpose includes undefined values.
const PRESENCE_TESTS: [&str; 2] = ["defined", "undefined"];
/// The number of items from which a checked collection is remembered.
const LARGE_ITEMS_MIN: usize = 16;
/// The number of collections that are remembered.
const REMEMBERED_MAX: usize = 16;

/// The large collections that have last passed the check. Without them, `| length` in a loop over
/// its own list would take quadratic time.
#[derive(Default)]
struct CheckedCollections(VecDeque<Value>);

/// Adds the filter that [`guard`] inserts.
pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter(FILTER, apply_checked);
}

/// Returns the source with a check of each filter and slice. An invalid source is returned as it is,
/// so that the engine's error quotes what the user has written.
pub fn guard(source: &str, syntax: &SyntaxConfig) -> String {
    if machinery::parse(source, "", syntax.clone()).is_err() {
        return source.to_owned();
    }
    let tokens = machinery::tokenize(source, false, syntax.clone()).filter_map(|token| {
        let (token, span) = token.ok()?;
        Some((token, span.start_offset as usize..span.end_offset as usize))
    });
    let mut replacements = replacements(&tokens.collect::<Vec<_>>());
    replacements.sort_by_key(|(span, _)| span.start);
    let mut guarded = String::new();
    let mut copied = 0;
    for (span, text) in replacements {
        guarded.extend([&source[copied..span.start], &text]);
        copied = span.end;
    }
    guarded + &source[copied..]
}

/// Returns the parts of the source that change, with their new texts.
fn replacements(tokens: &[(Token<'_>, Range<usize>)]) -> Vec<(Range<usize>, String)> {
    let mut found = Vec::new();
    // For each open bracket, its offset if it may still turn out to begin a slice.
    let mut brackets = Vec::new();
    for (index, (token, span)) in tokens.iter().enumerate() {
        let follows_pipe_or_tag = matches!(
            tokens[..index],
            [.., (Token::Pipe, _)] | [.., (Token::BlockStart, _), (Token::Ident("filter"), _)]
        );
        match token {
            Token::Ident(name) if follows_pipe_or_tag => match tokens.get(index + 1) {
                // No filter has a dot in its name, which the engine reports.
                Some((Token::Dot, _)) => {}
                Some((Token::ParenOpen, parenthesis)) => {
                    found.push((span.clone(), format!("{FILTER}('{name}'")));
                    found.push((parenthesis.clone(), ",".to_owned()));
                }
                _ => found.push((span.clone(), format!("{FILTER}('{name}')"))),
            },
            Token::BracketOpen => brackets.push(Some(span.start)),
            Token::ParenOpen | Token::BraceOpen => brackets.push(None),
            Token::BracketClose | Token::ParenClose | Token::BraceClose => _ = brackets.pop(),
            Token::Colon => {
                if let Some(offset) = brackets.last_mut().and_then(Option::take) {
                    found.push((offset..offset, format!(" .{SLICE_METHOD}()")));
                }
            }
            _ => {}
        }
    }
    found
}

/// Applies the filter `name`, unless it would hide an undefined value.
fn apply_checked(
    state: &mut State,
    input: Value,
    name: String,
    rest: Rest<ValueOrKwargs>,
) -> Result<Value, Error> {
    let mut arguments = vec![input];
    arguments.extend(rest.into_values());
    let text_at = |index: usize| arguments.get(index).and_then(Value::as_str);
    match name.as_str() {
        "default" | "d" => {}
        // The filter that `map` applies to each item decides.
        "map" if text_at(1).is_some() => arguments.insert(1, FILTER.into()),
        "select" | "reject" => check_selection(state, &arguments, None, text_at(1))?,
        "selectattr" | "rejectattr" => check_selection(state, &arguments, text_at(1), text_at(2))?,
        _ => {
            check_arguments(state, &arguments)?;
            check_attribute(&name, &arguments)?;
        }
    }
    state.apply_filter(&name, &arguments).map_err(|error| match (error.kind(), error.detail()) {
        (kind @ ErrorKind::UnknownFilter, None) => {
            Error::new(kind, format!("filter {name} is unknown"))
        }
        _ => error,
    })
}

/// Fails if an argument is or contains an undefined value.
fn check_arguments(state: &mut State, arguments: &[Value]) -> Result<(), Error> {
    for argument in arguments {
        if argument.as_object().is_none() || argument.len().unwrap_or(0) < LARGE_ITEMS_MIN {
            require_defined(state, argument)?;
            continue;
        }
        let checked = state.get_extension::<CheckedCollections>();
        if !checked.is_some_and(|checked| checked.0.iter().any(|old| is_sameas(old, argument))) {
            require_defined(state, argument)?;
            let checked = state.get_or_insert_extension_with(CheckedCollections::default);
            checked.0.push_front(argument.clone());
            checked.0.truncate(REMEMBERED_MAX);
        }
    }
    Ok(())
}

/// Fails if an item lacks the attribute that the filter `name` is to use.
fn check_attribute(name: &str, arguments: &[Value]) -> Result<(), Error> {
    let (positional, named): (&[Value], Kwargs) = from_args(arguments)?;
    let by_position = match name {
        // Its undefined results reach the next filter, which may give them a default.
        "map" => return Ok(()),
        "groupby" | "sum" => positional.get(1),
        "join" => positional.get(2),
        _ => None,
    };
    let paths = by_position.cloned().or(named.peek::<Option<Value>>("attribute")?);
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
    state: &mut State,
    arguments: &[Value],
    path: Option<&str>,
    test: Option<&str>,
) -> Result<(), Error> {
    let items = &arguments[0];
    if test.is_some_and(|test| PRESENCE_TESTS.contains(&test)) && !items.is_undefined() {
        return Ok(());
    }
    check_arguments(state, arguments)?;
    for item in items.try_iter()? {
        if let Some(path) = path {
            require_attribute(&item, path)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_and_slices_are_guarded() {
        for (source, expected) in [
            ("{{ a | b | c\n(1, d=e|f()) }}", "{{ a | F('b') | F('c'\n,1, d=e|F('f',)) }}"),
            (
                "{% filter a(1) | b %}{% endfilter %}",
                "{% filter F('a',1) | F('b') %}{% endfilter %}",
            ),
            ("{{ a.0[b[:1]::2] }}", "{{ a.0 .S()[b .S()[:1]::2] }}"),
            (
                "{{ [{'a': 1}][0] }} a | b[:] {{ 'a | b' }}",
                "{{ [{'a': 1}][0] }} a | b[:] {{ 'a | b' }}",
            ),
        ] {
            let expected = expected.replace('F', FILTER).replace('S', SLICE_METHOD);
            assert_eq!(guard(source, &SyntaxConfig::default()), expected);
        }
    }
}
