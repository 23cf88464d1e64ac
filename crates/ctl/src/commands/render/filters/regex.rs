//! The filters and tests for regular expressions.

use minijinja::{
    Environment, Error, ErrorKind, State, Value,
    value::{Kwargs, Rest},
};

use super::{
    arguments::{bind, failed, is_set, text_of},
    patterns::{Flags, Part, Search, reject_jinja_escapes},
};

pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("regex_replace", regex_replace);
    environment.add_filter("regex_search", regex_search);
    environment.add_filter("regex_findall", regex_findall);
    environment.add_filter("regex_escape", regex_escape);
    environment.add_test(
        "match",
        |state: &State, value: &Value, rest: Rest<Value>, named: Kwargs| {
            Ok::<_, Error>(first_offset(state, value, &rest, &named)? == Some(0))
        },
    );
    environment.add_test(
        "search",
        |state: &State, value: &Value, rest: Rest<Value>, named: Kwargs| {
            Ok::<_, Error>(first_offset(state, value, &rest, &named)?.is_some())
        },
    );
}

fn search(
    text: &str,
    pattern: Option<Value>,
    ignorecase: Option<Value>,
    multiline: Option<Value>,
) -> Result<Search<'_>, Error> {
    let pattern = pattern.ok_or(ErrorKind::MissingArgument)?.to_string();
    let flags = Flags { is_case_insensitive: is_set(ignorecase), is_multiline: is_set(multiline) };
    Search::new(&pattern, flags, text)
}

/// Returns where the first match begins.
fn first_offset(
    state: &State,
    value: &Value,
    rest: &[Value],
    named: &Kwargs,
) -> Result<Option<usize>, Error> {
    let [pattern, ignorecase, multiline] =
        bind(state, ["pattern", "ignorecase", "multiline"], rest, named)?;
    let text = text_of(state, value)?;
    let first = search(&text, pattern, ignorecase, multiline)?.matches().next().transpose()?;
    Ok(first.and_then(|captures| captures.get(0)).map(|whole| whole.start()))
}

fn regex_replace(
    state: &State,
    value: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<String, Error> {
    let names = ["pattern", "replacement", "ignorecase", "multiline", "count", "mandatory_count"];
    let [pattern, replacement, ignorecase, multiline, count, mandatory_count] =
        bind(state, names, &rest, &named)?;
    let count = count.map_or(Ok(0), usize::try_from)?;
    let mandatory_count = mandatory_count.map_or(Ok(0), usize::try_from)?;
    let text = text_of(state, value)?;
    let search = search(&text, pattern, ignorecase, multiline)?;
    let replacement = replacement.as_ref().map_or_default(Value::to_string);
    let parts = search.parse_replacement(&replacement)?;

    let mut result = String::new();
    let mut copied = 0;
    let mut replaced = 0;
    for captures in search.matches().take(if count == 0 { usize::MAX } else { count }) {
        let captures = captures?;
        let whole = captures.get(0).expect("group 0 is the match");
        result.push_str(&text[copied..whole.start().max(copied)]);
        for part in &parts {
            match *part {
                Part::Character(character) => result.push(character),
                Part::Group(index) => result.extend(captures.get(index).map(<&str>::from)),
            }
        }
        copied = whole.end();
        replaced += 1;
    }
    if mandatory_count != 0 && replaced != mandatory_count {
        return Err(failed(format!(
            "regex_replace: mandatory_count is {mandatory_count}, but the number of matches is {replaced}"
        )));
    }
    Ok(result + &text[copied..])
}

/// Returns the first match, or a list of its `groups`, or `none`.
fn regex_search(
    state: &State,
    value: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<Value, Error> {
    let (pattern, groups) = rest.split_at(rest.len().min(1));
    let [pattern, ignorecase, multiline] =
        bind(state, ["regex", "ignorecase", "multiline"], pattern, &named)?;
    let text = text_of(state, value)?;
    let search = search(&text, pattern, ignorecase, multiline)?;
    let groups = groups.iter().map(|group| {
        let group = text_of(state, group)?;
        reject_jinja_escapes(&group)?;
        let named = group.strip_prefix(r"\g<").and_then(|name| name.strip_suffix('>'));
        search.group(named.or(group.strip_prefix('\\')).ok_or_else(|| {
            failed(format!(
                r"regex_search: expected a group such as \\1 or \\g<name>, not {group:?}"
            ))
        })?)
    });
    let groups = groups.collect::<Result<Vec<_>, _>>()?;
    let Some(captures) = search.matches().next().transpose()? else { return Ok(().into()) };
    let group = |index| Value::from(captures.get(index).map(<&str>::from));
    Ok(if groups.is_empty() { group(0) } else { groups.into_iter().map(group).collect() })
}

/// Lists each match, or its only group, or a list of its groups.
fn regex_findall(
    state: &State,
    value: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<Value, Error> {
    let [pattern, multiline, ignorecase] =
        bind(state, ["regex", "multiline", "ignorecase"], &rest, &named)?;
    let text = text_of(state, value)?;
    let search = search(&text, pattern, ignorecase, multiline)?;
    let items = search.matches().map(|captures| {
        let captures = captures?;
        let group = |index| Value::from(captures.get(index).map_or("", <&str>::from));
        Ok(match search.groups() {
            index @ (0 | 1) => group(index),
            last => (1..=last).map(group).collect(),
        })
    });
    items.collect()
}

fn regex_escape(
    state: &State,
    value: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<String, Error> {
    let [syntax] = bind(state, ["re_type"], &rest, &named)?;
    let special = match syntax.as_ref().map(Value::to_string).as_deref() {
        None | Some("python") => "()[]{}?*+-|^$\\.&~# \t\n\r\x0b\x0c",
        Some("posix_basic") => "[].^$*\\",
        Some(other) => {
            return Err(failed(format!("re_type must be python or posix_basic, not {other:?}")));
        }
    };
    let text = text_of(state, value)?;
    let escaped =
        text.chars().flat_map(|c| special.contains(c).then_some('\\').into_iter().chain([c]));
    Ok(escaped.collect())
}
