//! String escaping for YAML, JSON and TOML. Invisible characters are escaped so that they show up in
//! diffs.

use std::fmt::Write as _;

use super::markers::has_marker;

/// Strings that some YAML parsers interpret as a boolean or null.
const RESERVED: [&str; 10] = ["~", "null", "true", "false", "yes", "no", "on", "off", "y", "n"];

/// Quotes a string for JSON. The result is also valid YAML.
pub fn quoted(text: &str) -> String {
    quote(text, false)
}

pub fn toml_quoted(text: &str) -> String {
    quote(text, true)
}

/// Formats a name for TOML, quoting it only if necessary.
pub fn toml_name(name: &str) -> String {
    let is_bare = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    if is_bare && !name.is_empty() { name.to_owned() } else { toml_quoted(name) }
}

/// Formats a value for TOML. Numbers and booleans in canonical form are not quoted.
pub fn toml_value(text: &str) -> String {
    let is_literal = text == "true" || text == "false" || is_canonical_number(text);
    if is_literal { text.to_owned() } else { toml_quoted(text) }
}

fn quote(text: &str, is_toml: bool) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            // TOML has no surrogate pairs.
            c if is_invisible(c) && is_toml && c > '\u{ffff}' => {
                _ = write!(quoted, "\\U{:08x}", c as u32);
            }
            c if is_invisible(c) => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    _ = write!(quoted, "\\u{unit:04x}");
                }
            }
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

/// Formats a string for YAML, quoting it only if necessary.
pub fn yaml_string(text: &str) -> String {
    if is_plain_in_yaml(text) { text.to_owned() } else { quoted(text) }
}

/// Formats a name for YAML. A name with `=` is quoted, so that the line cannot be mistaken for an
/// assignment when the document is piped.
pub fn yaml_name(name: &str) -> String {
    if name.contains('=') { quoted(name) } else { yaml_string(name) }
}

/// Formats multiline text as a YAML block scalar, with `indent` before each line. Returns `None` if
/// the text cannot be represented that way.
pub fn yaml_block(text: &str, indent: &str) -> Option<String> {
    let is_shown = |c: char| c == '\n' || c == '\t' || !is_invisible(c);
    let content = text.trim_end_matches('\n');
    let has_lines = text.contains('\n') && !content.trim().is_empty();
    if !has_lines || has_marker(text) || !text.chars().all(is_shown) {
        return None;
    }
    let mut block = String::from("|");
    if content.starts_with([' ', '\t', '\n']) {
        block.push('2'); // explicit indentation; parsers otherwise infer it from the first line
    }
    match text.len() - content.len() {
        0 => block.push('-'),
        1 => {}
        _ => block.push('+'),
    }
    block.push('\n');
    for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
        if !line.is_empty() {
            block.push_str(indent);
            block.push_str(line);
        }
        block.push('\n');
    }
    Some(block)
}

/// Whether YAML parsers read the text back unchanged without quotes. Numbers and booleans qualify
/// only in canonical form, so that `1.10` does not lose its trailing zero.
fn is_plain_in_yaml(text: &str) -> bool {
    let Some(first) = text.chars().next() else {
        return false;
    };
    let starts_well = match first {
        '-' => !text.starts_with("--") && text.len() > 1 && !text.starts_with("- "),
        '<' | '=' => false,
        first => first.is_alphanumeric() || "/._+$(^;\\~".contains(first),
    };
    let has_mark = text.contains(": ") || text.contains(" #") || text.ends_with(':');
    if !starts_well
        || has_mark
        || text.ends_with(char::is_whitespace)
        || text.chars().any(is_invisible)
    {
        return false;
    }
    if text == "true" || text == "false" {
        return true;
    }
    !RESERVED.iter().any(|word| text.eq_ignore_ascii_case(word))
        && (!looks_like_number(text) || is_canonical_number(text))
}

/// Whether the text may be a number, a time or a date in some version of YAML.
fn looks_like_number(text: &str) -> bool {
    let number = text.strip_prefix(['-', '+']).unwrap_or(text).replace('_', "");
    let is_time = || {
        let mut parts = number.split(':');
        let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        number.contains(':') && parts.next().is_some_and(is_digits)
    };
    let is_date = || {
        let bytes = number.as_bytes();
        bytes.len() > 4 && bytes[4] == b'-' && bytes[..4].iter().all(u8::is_ascii_digit)
    };
    let number = number.to_ascii_lowercase();
    number.parse::<f64>().is_ok()
        || [".inf", ".nan"].contains(&number.as_str())
        || ["0x", "0o", "0b"].iter().any(|prefix| number.starts_with(prefix))
        || is_time()
        || is_date()
}

fn is_canonical_number(text: &str) -> bool {
    text.parse::<i64>().is_ok_and(|number| number.to_string() == text)
        || text.len() < 16
            && text.contains('.')
            && text.parse::<f64>().is_ok_and(|number| number.to_string() == text)
}

/// Whether a character is invisible, is treated as a line break by some programs, or reorders text.
pub fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}')
        || matches!(c, '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff0}'..='\u{ffff}')
        || (c as u32) & 0xfffe == 0xfffe
        || matches!(c, '\u{e0000}'..='\u{e0fff}')
}
