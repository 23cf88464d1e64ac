//! Quotes text for a POSIX shell, and as Go does in the messages of etcd and etcdctl.

use std::fmt::Write as _;

/// Quotes a word for the shell if that is necessary. For ASCII, the result is that of Python's
/// `shlex.quote`, which the `quote` filter of templates must reproduce and the `shlex` crate does not.
pub fn shell_quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_./:=,@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        single_quoted(word)
    }
}

/// Quotes a word for the shell, even if that is not necessary.
pub fn single_quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r#"'"'"'"#))
}

/// Quotes bytes like `%q` in the Go version that etcdctl 3.5 was built with.
pub fn go_quoted(bytes: &[u8]) -> String {
    let mut quoted = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => quoted.push_str("\\\""),
                '\\' => quoted.push_str("\\\\"),
                '\x07' => quoted.push_str("\\a"),
                '\x08' => quoted.push_str("\\b"),
                '\x0c' => quoted.push_str("\\f"),
                '\n' => quoted.push_str("\\n"),
                '\r' => quoted.push_str("\\r"),
                '\t' => quoted.push_str("\\t"),
                '\x0b' => quoted.push_str("\\v"),
                c if is_printable(c) => quoted.push(c),
                c if c < ' ' => _ = write!(quoted, "\\x{:02x}", c as u32),
                c if (c as u32) < 0x10000 => _ = write!(quoted, "\\u{:04x}", c as u32),
                c => _ = write!(quoted, "\\U{:08x}", c as u32),
            }
        }
        for byte in chunk.invalid() {
            _ = write!(quoted, "\\x{byte:02x}");
        }
    }
    quoted.push('"');
    quoted
}

/// Whether a character is printable. Format characters, which can reorder text, are not.
pub fn is_printable(c: char) -> bool {
    c == '"' || c == '\'' || c == '\\' || c.escape_debug().len() == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_quoted_as_in_go() {
        for (bytes, quoted) in [
            (&b"a b"[..], r#""a b""#),
            (b"\"\\'", r#""\"\\'""#),
            (b"\n\t\x00\x7f\xff", r#""\n\t\x00\u007f\xff""#),
            ("é\u{202e}€".as_bytes(), r#""é\u202e€""#),
        ] {
            assert_eq!(go_quoted(bytes), quoted);
        }
    }

    #[test]
    fn words_are_quoted_for_the_shell() {
        for (word, quoted) in [
            ("n1=http://a:2380", "n1=http://a:2380"),
            ("", "''"),
            ("$a é", "'$a é'"),
            ("a b's", r#"'a b'"'"'s'"#),
        ] {
            assert_eq!(shell_quoted(word), quoted);
        }
    }
}
