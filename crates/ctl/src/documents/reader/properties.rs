//! Reads `.properties` files, as `java.util.Properties.load` does.

use super::{
    assignments::Assignments,
    problems::{Problems, invisible_name},
};
use crate::documents::Document;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

pub fn read(text: &str, problems: &mut Problems<'_>) -> Document {
    let mut assignments = Assignments::default();
    let mut end = 0;
    let mut lines = text.split('\n').map(|line| {
        end += line.len() + 1;
        let line = line.trim_start_matches(BLANKS);
        (end - 1 - line.len(), line)
    });
    while let Some((offset, mut part)) = lines.next() {
        if matches!(part.trim_end(), "#---" | "!---") {
            let warning = "Spring begins another document here, usually a profile, but all \
                           documents are merged; put each profile in a separate file";
            problems.warn(offset, warning);
        }
        if part.is_empty() || part.starts_with(['#', '!']) {
            continue;
        }
        let mut line = String::new();
        // An odd number of trailing backslashes continues the line.
        while (part.len() - part.trim_end_matches('\\').len()) % 2 == 1 {
            line.push_str(&part[..part.len() - 1]);
            part = lines.next().map_or("", |(_, part)| part);
        }
        line.push_str(part);
        let (name, value) = split(&line);
        // Java accepts the next two cases, but they are never intended.
        if let Some(found) = name.chars().find_map(invisible_name) {
            problems.error(offset, format_args!("the name contains {found}"));
        } else if line.starts_with('[') && line.trim_end().ends_with(']') && !line.contains('=') {
            problems
                .error(offset, "a .properties file has no sections; for TOML, use --format toml");
        } else if let (Some(name), Some(unescaped)) = (unescape(name), unescape(value)) {
            problems.check_edges(offset, "value", value);
            if let Some(warning) = likely_mistake(&line, value) {
                problems.warn(offset, warning);
            }
            assignments.add(&name, unescaped, offset, problems);
        } else {
            problems.error(offset, "invalid \\u escape; write a literal backslash as \\\\");
        }
    }
    assignments.finish()
}

/// Describes a line that is valid, but may not mean what its author expects.
fn likely_mistake(line: &str, value: &str) -> Option<&'static str> {
    let is_quoted_with =
        |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    if !line.contains(['=', ':']) {
        Some("the line has no = or :, so its first word is the name")
    } else if is_quoted_with('"') || is_quoted_with('\'') {
        Some("the quotes are part of the value, as in Java")
    } else if value.ends_with(BLANKS) && !value.ends_with("\\ ") {
        Some("the trailing whitespace is part of the value, as in Java")
    } else {
        None
    }
}

/// Splits a line at the first `=`, `:` or blank that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|c| {
        let is_separator = !is_escaped && (c == '=' || c == ':' || BLANKS.contains(&c));
        is_escaped = !is_escaped && c == '\\';
        is_separator
    });
    let (name, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (name, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS))
}

/// Resolves escapes. A `\u` escape is a UTF-16 code unit, so it may be half of a character.
fn unescape(text: &str) -> Option<String> {
    let (mut units, mut chars) = (Vec::new(), text.chars());
    while let Some(mut c) = chars.next() {
        if c == '\\' {
            c = match chars.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'f' => '\x0c',
                'u' => {
                    let unit =
                        (0..4).try_fold(0, |unit, _| Some(unit * 16 + chars.next()?.to_digit(16)?));
                    units.push(unit? as u16);
                    continue;
                }
                c => c,
            };
        }
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}
