//! Pretty-prints and compacts JSON documents. Only whitespace between tokens changes; field order
//! and the digits of numbers are preserved.

use serde::de::IgnoredAny;

/// Whether a text is a JSON object or array.
pub fn is_document(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Formats a document with one field or element per line.
pub fn pretty_print(document: &str) -> String {
    let mut text = String::with_capacity(document.len() * 2);
    let mut depth = 0;
    let mut characters = without_blanks(document).peekable();
    let start_line = |text: &mut String, depth: usize| {
        text.push('\n');
        text.extend(std::iter::repeat_n("  ", depth));
    };
    while let Some((c, is_in_string)) = characters.next() {
        if is_in_string {
            text.push(c);
            continue;
        }
        match c {
            '{' | '[' => {
                text.push(c);
                if let Some((end, _)) = characters.next_if(|(next, _)| matches!(next, '}' | ']')) {
                    text.push(end);
                } else {
                    depth += 1;
                    start_line(&mut text, depth);
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                start_line(&mut text, depth);
                text.push(c);
            }
            ',' => {
                text.push(c);
                start_line(&mut text, depth);
            }
            ':' => text.push_str(": "),
            _ => text.push(c),
        }
    }
    text
}

/// Formats a document on one line, without whitespace between tokens.
pub fn compact(document: &str) -> String {
    without_blanks(document).map(|(c, _)| c).collect()
}

/// Returns a document's characters except whitespace between tokens, each with whether it is part
/// of a string.
fn without_blanks(document: &str) -> impl Iterator<Item = (char, bool)> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    document.chars().filter_map(move |c| {
        let was_in_string = is_in_string;
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' if is_in_string => is_escaped = true,
            '"' => is_in_string = !is_in_string,
            _ => {}
        }
        (was_in_string || is_in_string || !c.is_ascii_whitespace())
            .then_some((c, was_in_string || is_in_string))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_gets_lines_and_loses_them() {
        let document = r#"{"b":[1.50,{}],"a":"{\"x\": [1, 2]}","c":[]}"#;
        let lines = r#"{
  "b": [
    1.50,
    {}
  ],
  "a": "{\"x\": [1, 2]}",
  "c": []
}"#;
        assert!(is_document(document));
        assert_eq!(pretty_print(document), lines);
        assert_eq!(pretty_print(lines), lines);
        assert_eq!(compact(lines), document);
    }

    #[test]
    fn other_texts_are_no_documents() {
        for text in ["", "12", "\"text\"", "[1,", "{a: 1}", "{} x"] {
            assert!(!is_document(text), "{text}");
        }
    }
}
