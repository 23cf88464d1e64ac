//! A pull parser for JSON requests. Error messages match Go's `encoding/json`, which etcd's gateway
//! uses.

use std::borrow::Cow;

use crate::http::v3::error::{Code, RpcError};

/// Maximum nesting depth of objects and arrays.
const DEPTH_MAX: usize = 128;

/// A cursor over JSON text.
#[derive(Debug)]
pub struct JsonReader<'a> {
    text: &'a [u8],
    position: usize,
    depth: usize,
}

/// A scalar value, or the start of an array or object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A number, as written.
    Number(&'a str),
    /// An unquoted, unescaped string. It may be invalid UTF-8.
    String(Cow<'a, [u8]>),
    /// `[`: continue with [`JsonReader::has_item`].
    List,
    /// `{`: continue with [`JsonReader::next_key`].
    Object,
}

/// Returns an error with status `INVALID_ARGUMENT`.
pub fn invalid(text: String) -> RpcError {
    RpcError::with_text(Code::InvalidArgument, text)
}

impl<'a> JsonReader<'a> {
    /// Creates a reader positioned at the start of the text.
    pub fn new(text: &'a [u8]) -> JsonReader<'a> {
        JsonReader { text, position: 0, depth: 0 }
    }

    /// Skips whitespace and returns the next byte without consuming it, or `None` at the end of
    /// input.
    pub fn peek(&mut self) -> Option<u8> {
        let rest = &self.text[self.position..];
        let blank = rest.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.position += blank;
        rest.get(blank).copied()
    }

    /// Returns the offset of the next byte.
    pub fn position(&self) -> usize {
        self.position
    }

    pub fn value(&mut self) -> Result<Value<'a>, RpcError> {
        match self.peek() {
            Some(b'"') => self.string().map(Value::String),
            Some(b'{') => self.open().map(|()| Value::Object),
            Some(b'[') => self.open().map(|()| Value::List),
            Some(b'n') => self.literal("null").map(|()| Value::Null),
            Some(b't') => self.literal("true").map(|()| Value::Bool(true)),
            Some(b'f') => self.literal("false").map(|()| Value::Bool(false)),
            Some(b'-' | b'0'..=b'9') => self.number().map(Value::Number),
            _ => Err(self.unexpected("looking for beginning of value")),
        }
    }

    /// Reads the next key of an object, or returns `None` at its end. The caller must read the
    /// value next.
    pub fn next_key(&mut self, is_first: &mut bool) -> Result<Option<Cow<'a, [u8]>>, RpcError> {
        if !self.has_next(b'}', is_first, "after object key:value pair")? {
            return Ok(None);
        }
        if self.peek() != Some(b'"') {
            return Err(self.unexpected("looking for beginning of object key string"));
        }
        let key = self.string()?;
        if self.peek() != Some(b':') {
            return Err(self.unexpected("after object key"));
        }
        self.position += 1;
        Ok(Some(key))
    }

    /// Whether an array has another element, which the caller must read next. `is_first` must be
    /// true before the first call.
    pub fn has_item(&mut self, is_first: &mut bool) -> Result<bool, RpcError> {
        self.has_next(b']', is_first, "after array element")
    }

    /// Reads and discards a value.
    pub fn skip(&mut self) -> Result<(), RpcError> {
        let mut is_first = true;
        match self.value()? {
            Value::Object => {
                while self.next_key(&mut is_first)?.is_some() {
                    self.skip()?;
                }
            }
            Value::List => {
                while self.has_item(&mut is_first)? {
                    self.skip()?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn open(&mut self) -> Result<(), RpcError> {
        self.position += 1;
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(invalid("exceeded max depth".to_owned())) } else { Ok(()) }
    }

    fn has_next(&mut self, end: u8, is_first: &mut bool, context: &str) -> Result<bool, RpcError> {
        let is_first = std::mem::take(is_first);
        match self.peek() {
            Some(byte) if byte == end => {
                self.position += 1;
                self.depth -= 1;
                Ok(false)
            }
            Some(b',') if !is_first => {
                self.position += 1;
                Ok(true)
            }
            _ if is_first => Ok(true),
            _ => Err(self.unexpected(context)),
        }
    }

    fn literal(&mut self, word: &str) -> Result<(), RpcError> {
        for expected in word.bytes() {
            if self.text.get(self.position) != Some(&expected) {
                let expected = char::from(expected);
                return Err(self.unexpected(&format!("in literal {word} (expecting '{expected}')")));
            }
            self.position += 1;
        }
        Ok(())
    }

    fn number(&mut self) -> Result<&'a str, RpcError> {
        let begin = self.position;
        self.position += usize::from(self.text.get(begin) == Some(&b'-'));
        if self.text.get(self.position) == Some(&b'0') {
            self.position += 1;
        } else {
            self.digits("in numeric literal")?;
        }
        if self.text.get(self.position) == Some(&b'.') {
            self.position += 1;
            self.digits("after decimal point in numeric literal")?;
        }
        if let Some(b'e' | b'E') = self.text.get(self.position) {
            self.position += 1;
            self.position += usize::from(matches!(self.text.get(self.position), Some(b'+' | b'-')));
            self.digits("in exponent of numeric literal")?;
        }
        Ok(std::str::from_utf8(&self.text[begin..self.position]).unwrap_or_default())
    }

    fn digits(&mut self, context: &str) -> Result<(), RpcError> {
        let digits =
            self.text[self.position..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.position += digits;
        if digits == 0 { Err(self.unexpected(context)) } else { Ok(()) }
    }

    fn string(&mut self) -> Result<Cow<'a, [u8]>, RpcError> {
        let begin = self.position;
        self.position += 1;
        let mut is_plain = true;
        loop {
            let rest = &self.text[self.position..];
            let special =
                rest.iter().position(|&byte| byte < b' ' || byte == b'"' || byte == b'\\');
            self.position += special.unwrap_or(rest.len());
            match self.text.get(self.position) {
                Some(b'"') => break,
                Some(b'\\') if self.position + 1 < self.text.len() => {
                    is_plain = false;
                    self.position += 2;
                }
                Some(b'\\') | None => {
                    self.position = self.text.len();
                    return Err(self.unexpected(""));
                }
                Some(_) => return Err(self.unexpected("in string literal")),
            }
        }
        self.position += 1;
        let quoted = &self.text[begin..self.position];
        if is_plain {
            return Ok(Cow::Borrowed(&quoted[1..quoted.len() - 1]));
        }
        let text: Result<String, _> = serde_json::from_slice(quoted);
        match text {
            Ok(text) => Ok(Cow::Owned(text.into_bytes())),
            Err(_) => Err(invalid(format!("invalid escape code in string {}", excerpt(quoted)))),
        }
    }

    /// The error for an unexpected byte or an unexpected end of input.
    fn unexpected(&self, context: &str) -> RpcError {
        let Some(&byte) = self.text.get(self.position) else {
            return invalid("unexpected EOF".to_owned());
        };
        let character = match byte {
            b'\'' => r"'\''".to_owned(),
            b'"' => "'\"'".to_owned(),
            byte if byte.is_ascii_control() => format!("'{}'", byte.escape_ascii()),
            byte => format!("'{}'", char::from(byte)),
        };
        let hint = match self.text {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => ": the body is UTF-16, but must be UTF-8",
            [0x1f, 0x8b, ..] => ": compressed bodies are not supported",
            _ => "",
        };
        invalid(format!("invalid character {character} {context}{hint}"))
    }
}

/// Returns an excerpt of a request for an error message, truncated to 64 bytes.
pub fn excerpt(part: &[u8]) -> String {
    const BYTES_MAX: usize = 64;
    if part.len() <= BYTES_MAX {
        return String::from_utf8_lossy(part).into_owned();
    }
    format!("{}...", String::from_utf8_lossy(&part[..BYTES_MAX]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_to_their_ends() {
        for (text, rest) in [
            ("null", ""),
            (" true ", " "),
            ("-0.5e+3,", ","),
            ("01", "1"),
            (r#""a\"\\\u00e4\ud83d\ude00" x"#, " x"),
            ("[]", ""),
            (r#"{"a":[1,{"b":"}"},[]],"c":{}}{"#, "{"),
        ] {
            let mut reader = JsonReader::new(text.as_bytes());
            assert_eq!(reader.skip(), Ok(()), "{text}");
            assert_eq!(&text[reader.position()..], rest, "{text}");
        }
        let mut reader = JsonReader::new(br#""\ud83d\ude00\n""#);
        assert_eq!(reader.value(), Ok(Value::String(Cow::Borrowed("\u{1f600}\n".as_bytes()))));
    }

    #[test]
    fn errors_match_go() {
        let deep = "[".repeat(DEPTH_MAX + 1);
        for (text, error) in [
            ("", "unexpected EOF"),
            ("{", "unexpected EOF"),
            ("{\"a", "unexpected EOF"),
            ("\"\\", "unexpected EOF"),
            ("[1,", "unexpected EOF"),
            ("tru", "unexpected EOF"),
            ("1e", "unexpected EOF"),
            ("x", "invalid character 'x' looking for beginning of value"),
            ("{a:1}", "invalid character 'a' looking for beginning of object key string"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("{\"a\" 1}", "invalid character '1' after object key"),
            ("{\"a\":1 \"b\":2}", "invalid character '\"' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("{'a':1}", r"invalid character '\'' looking for beginning of object key string"),
            ("trux", "invalid character 'x' in literal true (expecting 'e')"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("1e+x", "invalid character 'x' in exponent of numeric literal"),
            ("\"a\nb\"", r"invalid character '\n' in string literal"),
            (r#""\q""#, r#"invalid escape code in string "\q""#),
            (r#""\ud800""#, r#"invalid escape code in string "\ud800""#),
            (&deep, "exceeded max depth"),
        ] {
            let error_of =
                |text: &str| JsonReader::new(text.as_bytes()).skip().map_err(|e| e.to_string());
            assert_eq!(error_of(text), Err(error.into()), "{text}");
        }
        for (text, hint) in [(&b"\xff\xfe{\0"[..], "UTF-16"), (b"\x1f\x8b\x08", "compressed")] {
            let error = JsonReader::new(text).skip().expect_err(hint);
            assert!(error.message().contains(hint), "{error}");
        }
    }
}
