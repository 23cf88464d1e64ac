//! Prints differences between values: a unified diff when piped, a shorter form on a terminal.

use std::{
    borrow::Cow,
    fmt::{self, Write as _},
    time::Duration,
};

use callboard_common::quoting::go_quoted;
use similar::{ChangeTag, TextDiff, udiff::UnifiedHunkHeader};

use crate::output::{
    Output, Text,
    json_format::{is_document, pretty_print},
};

/// The time limit for diffing long values. After it, the diff is no longer minimal.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The number of context lines around each change.
const CONTEXT_LINES: usize = 3;

const RED: &str = "\x1b[31m";
const GREEN: &str = "\x1b[32m";
const BOLD: &str = "\x1b[1m";
const DIM: &str = "\x1b[2m";
const PLAIN: &str = "\x1b[0m";

/// A key with its values in two states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyDiff<'a> {
    pub key: &'a [u8],
    /// The old value, or `None` if the key did not exist.
    pub before: Option<&'a [u8]>,
    /// The new value, or `None` if the key does not exist.
    pub after: Option<&'a [u8]>,
}

/// How many keys differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiffSummary {
    /// Keys that only the second state has.
    pub new: u64,
    /// Keys whose value changed.
    pub changed: u64,
    /// Keys that only the first state has.
    pub deleted: u64,
}

impl KeyDiff<'_> {
    /// Whether both states are the same.
    pub fn is_empty(&self) -> bool {
        self.before == self.after
    }

    /// Adds the difference to a text.
    pub fn print(&self, output: &Output, text: &mut Text) {
        if self.is_empty() {
            return;
        }
        let printer =
            DiffPrinter { has_colors: output.has_colors, is_short: output.is_human_readable };
        printer.print(self, text);
    }
}

impl DiffSummary {
    /// Counts a difference.
    pub fn add(&mut self, difference: &KeyDiff<'_>) {
        match (difference.before, difference.after) {
            (None, Some(_)) => self.new += 1,
            (Some(_), None) => self.deleted += 1,
            (before, after) => self.changed += u64::from(before != after),
        }
    }

    /// Returns the total number of keys that differ.
    pub fn total(&self) -> u64 {
        self.new + self.changed + self.deleted
    }
}

impl fmt::Display for DiffSummary {
    /// Writes a phrase like `2 keys new, 1 deleted`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [(self.new, "new"), (self.changed, "changed"), (self.deleted, "deleted")];
        if self.total() == 0 {
            return f.write_str("no differences");
        }
        let mut counts = counts.into_iter().filter(|(count, _)| *count > 0);
        if let Some((count, name)) = counts.next() {
            write!(f, "{count} {} {name}", if count == 1 { "key" } else { "keys" })?;
        }
        counts.try_for_each(|(count, name)| write!(f, ", {count} {name}"))
    }
}

struct DiffPrinter {
    has_colors: bool,
    /// The terminal format: one header line per diff and no line numbers.
    is_short: bool,
}

impl DiffPrinter {
    fn print(&self, difference: &KeyDiff<'_>, text: &mut Text) {
        let KeyDiff { key, before, after } = *difference;
        self.print_heading(key, before.is_some(), after.is_some(), text);
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        if text.is_hex {
            let in_hex = |value: &[u8]| {
                let mut lines = String::new();
                for line in value.chunks(16) {
                    for byte in line {
                        _ = write!(lines, "{byte:02x} ");
                    }
                    lines.replace_range(lines.len() - 1.., "\n");
                }
                lines
            };
            text.is_hex = false;
            self.print_lines(&in_hex(before), &in_hex(after), text);
            text.is_hex = true;
            return;
        }
        match (str::from_utf8(before), str::from_utf8(after)) {
            (Ok(before), Ok(after)) if !before.contains('\0') && !after.contains('\0') => {
                if let Some((before, after)) = self.pretty_print(before, after) {
                    self.print_lines(&before, &after, text);
                } else {
                    self.print_lines(before, after, text);
                }
            }
            _ => {
                let (before, after) = (before.len(), after.len());
                let line = format!("Binary values differ: {before} and {after} bytes");
                self.print_line(DIM, if self.is_short { "  " } else { "" }, line.as_bytes(), text);
            }
        }
    }

    fn print_heading(&self, key: &[u8], is_before: bool, is_after: bool, text: &mut Text) {
        // A name containing newlines would look like several diff lines.
        let is_simple = !text.is_hex && !key.is_empty() && !key.iter().any(u8::is_ascii_control);
        let name = if is_simple { Cow::Borrowed(key) } else { Cow::Owned(quoted(key, text)) };
        if self.is_short {
            let (color, change) = match (is_before, is_after) {
                (false, _) => (GREEN, "new"),
                (_, false) => (RED, "deleted"),
                _ => ("", "changed"),
            };
            let color = format!("{BOLD}{color}");
            return self.print_line(&color, &format!("{change} "), &name, text);
        }
        let is_hex = text.is_hex;
        for (is_there, sign) in [(is_before, "--- "), (is_after, "+++ ")] {
            text.is_hex = is_hex && is_there;
            self.print_line(BOLD, sign, if is_there { &name } else { b"/dev/null" }, text);
        }
        text.is_hex = is_hex;
    }

    /// Pretty-prints JSON documents that consist of a single long line.
    fn pretty_print(&self, before: &str, after: &str) -> Option<(String, String)> {
        let is_long_line = |value: &str| !value.trim_end().contains('\n') && is_document(value);
        if !self.is_short || !is_long_line(before) || !is_long_line(after) {
            return None;
        }
        let both = (pretty_print(before), pretty_print(after));
        (both.0 != both.1).then_some(both)
    }

    fn print_lines(&self, before: &str, after: &str, text: &mut Text) {
        let difference = TextDiff::configure().timeout(TIMEOUT).diff_lines(before, after);
        // A missing trailing newline matters only if the other value has one.
        let is_about_end = before.strip_suffix('\n').unwrap_or(before)
            == after.strip_suffix('\n').unwrap_or(after);
        for (index, hunk) in difference.grouped_ops(CONTEXT_LINES).iter().enumerate() {
            if !self.is_short {
                let header = UnifiedHunkHeader::new(hunk).to_string();
                self.print_line(DIM, "", header.as_bytes(), text);
            } else if index > 0 {
                self.print_line(DIM, "  ", "…".as_bytes(), text);
            }
            for change in hunk.iter().flat_map(|op| difference.iter_changes(op)) {
                let (color, sign) = match change.tag() {
                    ChangeTag::Equal => ("", " "),
                    ChangeTag::Delete => (RED, "-"),
                    ChangeTag::Insert => (GREEN, "+"),
                };
                let line = change.value().strip_suffix('\n').unwrap_or(change.value());
                let sign = if self.is_short { format!("  {sign}") } else { sign.to_owned() };
                self.print_line(color, &sign, line.as_bytes(), text);
                if change.missing_newline() && (!self.is_short || is_about_end) {
                    let indent = if self.is_short { "  " } else { "" };
                    self.print_line(DIM, indent, b"\\ No newline at end of file", text);
                }
            }
        }
    }

    fn print_line(&self, color: &str, start: &str, line: &[u8], text: &mut Text) {
        let color = if self.has_colors { color } else { "" };
        _ = write!(text, "{color}{start}");
        text.data(line);
        _ = writeln!(text, "{}", if color.is_empty() { "" } else { PLAIN });
    }
}

/// Quotes a key, unless it is printed in hexadecimal.
fn quoted(key: &[u8], text: &Text) -> Vec<u8> {
    if text.is_hex { key.to_vec() } else { go_quoted(key).into_bytes() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(is_short: bool, before: Option<&str>, after: Option<&str>) -> String {
        let mut text = Text::default();
        let (before, after) = (before.map(str::as_bytes), after.map(str::as_bytes));
        let difference = KeyDiff { key: b"/app/host", before, after };
        DiffPrinter { has_colors: false, is_short }.print(&difference, &mut text);
        String::from_utf8(text.into_bytes()).unwrap()
    }

    #[test]
    fn a_pipe_gets_a_unified_diff() {
        assert_eq!(
            printed(false, Some("a\nb\n"), Some("a\nc")),
            "--- /app/host\n+++ /app/host\n@@ -1,2 +1,2 @@\n a\n-b\n+c\n\
             \\ No newline at end of file\n"
        );
        assert_eq!(
            printed(false, None, Some("a\n")),
            "--- /dev/null\n+++ /app/host\n@@ -0,0 +1 @@\n+a\n"
        );
    }

    #[test]
    fn a_person_gets_few_lines() {
        assert_eq!(printed(true, Some("1"), Some("2")), "changed /app/host\n  -1\n  +2\n");
        assert_eq!(printed(true, Some("1"), None), "deleted /app/host\n  -1\n");
        assert_eq!(
            printed(true, Some("1"), Some("1\n")),
            "changed /app/host\n  -1\n  \\ No newline at end of file\n  +1\n"
        );
        let long = (0..30).map(|line| line.to_string()).collect::<Vec<_>>().join("\n") + "\n";
        let changed = long.replace("\n1\n", "\nx\n").replace("29", "y");
        let text = printed(true, Some(&long), Some(&changed));
        assert!(text.contains("  -1\n  +x\n   2\n   3\n   4\n  …\n   26\n"), "{text}");
    }

    #[test]
    fn the_fields_of_a_json_document_are_compared() {
        assert_eq!(
            printed(true, Some(r#"{"a":1,"b":2}"#), Some(r#"{"a":1,"b":3}"#)),
            "changed /app/host\n   {\n     \"a\": 1,\n  -  \"b\": 2\n  +  \"b\": 3\n   }\n"
        );
        // Only the whitespace differs.
        assert!(printed(true, Some("[1,2]"), Some("[1, 2]")).contains("-[1,2]\n"));
    }

    #[test]
    fn a_summary_names_what_there_is() {
        let mut summary = DiffSummary::default();
        assert_eq!(summary.to_string(), "no differences");
        for (before, after) in
            [(None, Some(&b""[..])), (None, Some(&b"1"[..])), (Some(&b"1"[..]), None)]
        {
            summary.add(&KeyDiff { key: b"", before, after });
        }
        assert_eq!(summary.to_string(), "2 keys new, 1 deleted");
    }
}
