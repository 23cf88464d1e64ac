//! Splits interactive command lines into words as etcdctl does.

/// The text has an unterminated quote or an escape sequence that is invalid in Go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid syntax")]
pub struct InvalidQuotes;

/// Splits a line at whitespace. Words may be single-quoted, or double-quoted with Go escapes.
pub fn split_words(line: &[u8]) -> Result<Vec<Vec<u8>>, InvalidQuotes> {
    let mut words = Vec::new();
    let mut rest = line;
    while let [first, after @ ..] = rest {
        let is_blank = |byte: &u8| byte.is_ascii_whitespace();
        rest = match first {
            byte if is_blank(byte) => after,
            b'"' if end_of_quotes(rest).is_some() => {
                let (word, after) = unquote(rest)?;
                words.push(word);
                after
            }
            b'\'' if after.contains(&b'\'') => {
                let mut parts = after.splitn(2, |&byte| byte == b'\'');
                words.push(parts.next().unwrap_or_default().to_vec());
                parts.next().unwrap_or_default()
            }
            // An unmatched quote is not special.
            b'"' | b'\'' => after,
            _ => {
                let end = rest.iter().position(is_blank).unwrap_or(rest.len());
                words.push(rest[..end].to_vec());
                &rest[end..]
            }
        };
    }
    Ok(words)
}

/// Parses a Go string literal at the start of `text`. Returns the string and the remaining text.
pub fn unquote(text: &[u8]) -> Result<(Vec<u8>, &[u8]), InvalidQuotes> {
    if let Some(raw) = text.strip_prefix(b"`") {
        let end = raw.iter().position(|&byte| byte == b'`').ok_or(InvalidQuotes)?;
        return Ok((raw[..end].to_vec(), &raw[end + 1..]));
    }
    let end = end_of_quotes(text).ok_or(InvalidQuotes)?;
    let mut bytes = Vec::with_capacity(end);
    let mut rest = &text[1..end];
    while let [first, after @ ..] = rest {
        rest = after;
        if *first == b'\\' {
            rest = unescape(rest, &mut bytes).ok_or(InvalidQuotes)?;
        } else {
            bytes.push(*first);
        }
    }
    Ok((bytes, &text[end + 1..]))
}

/// Returns the index of the double quote that ends the string at the start of `text`.
fn end_of_quotes(text: &[u8]) -> Option<usize> {
    let mut is_escaped = false;
    let is_end = |&byte: &u8| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    };
    Some(text.strip_prefix(b"\"")?.iter().position(is_end)? + 1)
}

/// Decodes an escape sequence whose backslash has been consumed. Returns the remaining text.
fn unescape<'a>(text: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (&kind, rest) = text.split_first()?;
    let number = |digits: &[u8], radix| {
        let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
        u32::from_str_radix(digits, radix).ok()
    };
    let plain = match kind {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        b'\\' | b'"' => kind,
        b'x' => {
            bytes.push(number(rest.get(..2)?, 16)? as u8);
            return Some(&rest[2..]);
        }
        b'0'..=b'7' => {
            bytes.push(u8::try_from(number(text.get(..3)?, 8)?).ok()?);
            return Some(&text[3..]);
        }
        b'u' | b'U' => {
            let len = if kind == b'u' { 4 } else { 8 };
            let c = char::from_u32(number(rest.get(..len)?, 16)?)?;
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(&rest[len..]);
        }
        _ => return None,
    };
    bytes.push(plain);
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_as_in_etcdctl() {
        for (line, words) in [
            (&br#"put key  "a \"b\"\n\x23" "#[..], &[&b"put"[..], b"key", b"a \"b\"\n#"][..]),
            (b"get 'a b' \"\" ''\r", &[b"get", b"a b", b"", b""]),
            (b"a\"b c\" --x=\"1\"", &[b"a\"b", b"c\"", b"--x=\"1\""]),
            (b"put k \"no end", &[b"put", b"k", b"no", b"end"]),
            (b"\"a\"b", &[b"a", b"b"]),
            (b"", &[]),
        ] {
            assert_eq!(split_words(line).unwrap(), words, "{}", line.escape_ascii());
        }
        assert_eq!(split_words(br#"put k "\q""#), Err(InvalidQuotes));
    }

    #[test]
    fn strings_have_the_escapes_of_go() {
        let text = br#""a\x41\101\u00e9\n\\" rest"#;
        assert_eq!(unquote(text), Ok(("aAA\u{e9}\n\\".as_bytes().to_vec(), &b" rest"[..])));
        assert_eq!(unquote(b"`a\\`"), Ok((b"a\\".to_vec(), &b""[..])));
        for text in [
            &br#""a"#[..],
            br#""\'""#,
            br#""\400""#,
            br#""\ud800""#,
            br#""\x+1""#,
            br#""\x4""#,
            b"a",
            b"'a'",
        ] {
            assert_eq!(unquote(text), Err(InvalidQuotes), "{}", text.escape_ascii());
        }
    }
}
