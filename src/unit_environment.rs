//! Reads the flags and variables that the systemd unit passes to a member.

use std::{
    collections::BTreeMap, ffi::OsString, iter::Peekable, os::unix::ffi::OsStringExt as _,
    str::Chars,
};

use callboard_client::{error::CommandError, input::quoting::split_words};

use crate::config::{
    ConfigError,
    env::Variables,
    flags::{self, Flags, ParsedArgs},
};

/// Parses the unit's variables, and the flags in `DAEMON_ARGS` followed by `extra`.
pub fn inputs(
    variables: BTreeMap<String, String>,
    extra: &[OsString],
) -> Result<(Flags, Variables), CommandError> {
    let mut args = words(variables.get("DAEMON_ARGS").map_or("", String::as_str))?;
    args.extend_from_slice(extra);
    let invalid = |error: ConfigError| CommandError::input(format!("callboard.service: {error}"));
    let ParsedArgs::Run(flags) = flags::parse(args).map_err(invalid)? else {
        return Err(CommandError::input("DAEMON_ARGS does not start a member"));
    };
    let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
    Ok((flags, Variables::new(variables).map_err(invalid)?))
}

pub fn words(text: &str) -> Result<Vec<OsString>, CommandError> {
    let words = split_words(text.as_bytes())
        .map_err(|_| CommandError::input("a variable of the service has invalid quotes"))?;
    Ok(words.into_iter().map(OsString::from_vec).collect())
}

/// Returns the variables in the text of an environment file, as systemd.exec(5) describes it.
pub fn assignments(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(first) = chars.find(|c| !c.is_ascii_whitespace()) {
        let is_comment = matches!(first, '#' | ';');
        let mut name = String::from(first);
        while let Some(c) = chars.next_if(|&c| !is_line_break(c) && (is_comment || c != '=')) {
            name.push(c);
        }
        if chars.next() == Some('=') {
            found.push((name.trim_end().to_owned(), read_value(&mut chars)));
        }
    }
    found
}

fn is_line_break(c: char) -> bool {
    matches!(c, '\n' | '\r')
}

/// Reads a value, which consists of any quoted parts, and then an unquoted one.
fn read_value(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    while let Some(opening) = chars.next_if(|c| matches!(c, ' ' | '\t' | '\'' | '"')) {
        if opening.is_whitespace() {
            continue;
        }
        while let Some(c) = chars.next().filter(|&c| c != opening) {
            if c != '\\' || opening == '\'' {
                value.push(c);
            } else if chars.next_if_eq(&'\n').is_none() {
                value.push(chars.next_if(|&c| "\"\\`$".contains(c)).unwrap_or('\\'));
            }
        }
    }
    // Whitespace at the end counts only if it is quoted or escaped.
    let mut kept_len = value.len();
    while let Some(c) = chars.next().filter(|&c| !is_line_break(c)) {
        value.extend(if c == '\\' { chars.next().filter(|&c| !is_line_break(c)) } else { Some(c) });
        if !c.is_ascii_whitespace() {
            kept_len = value.len();
        }
    }
    value.truncate(kept_len);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("# A=0\r\n; A=0\n A = 1 \r\n\nnothing\nC=\n", &["A=1", "C="][..]),
            ("A=\"--x=2 \\\n  --y,\\\nz\"", &["A=--x=2   --y,z"]),
            ("A=\"1\n# 2\nB=3\"\nC='4\\\n5' ", &["A=1\n# 2\nB=3", "C=4\\\n5"]),
            ("A=1,\\\n2 \"3\" \\#\\ \nB=4", &["A=1,2 \"3\" # ", "B=4"]),
            (r#"A="\"\\\$\n" 'b' c"#, &[r#"A="\$\nbc"#]),
        ] {
            let found =
                assignments(text).into_iter().map(|(name, value)| format!("{name}={value}"));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{text:?}");
        }
    }
}
