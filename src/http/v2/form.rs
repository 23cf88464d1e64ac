//! Parses query strings and form bodies like Go's `net/url`. Only `/v2/keys` parameters are
//! retained, so unknown ones use no memory.

use std::borrow::Cow;

use callboard_common::{percent::invalid_escape, quoting::go_quoted};
use memchr::{memchr, memchr2, memchr3};
use percent_encoding::percent_decode;

use crate::http::find_byte::split_at_byte;

macro_rules! fields {
    ($($name:ident = $text:literal),* $(,)?) => {
        /// A parameter of `/v2/keys`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Field {
            $(#[doc = $text] $name,)*
        }

        impl Field {
            const COUNT: usize = [$(Field::$name),*].len();

            /// Returns the parameter's name as it appears in a request.
            pub fn name(self) -> &'static str {
                match self { $(Field::$name => $text,)* }
            }

            fn from_name(name: &[u8]) -> Option<Field> {
                $(if name == $text.as_bytes() { return Some(Field::$name); })*
                None
            }
        }
    };
}

fields! {
    Value = "value",
    Ttl = "ttl",
    PrevExist = "prevExist",
    PrevIndex = "prevIndex",
    PrevValue = "prevValue",
    Dir = "dir",
    Wait = "wait",
    WaitIndex = "waitIndex",
    NextEvent = "nextEvent",
    Recursive = "recursive",
    Sorted = "sorted",
    Quorum = "quorum",
    Stream = "stream",
    Refresh = "refresh",
    NoValueOnSuccess = "noValueOnSuccess",
}

/// Why a query or form is invalid. The messages match Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    /// A `%` not followed by two hex digits. The message shows at most three bytes.
    #[error("invalid URL escape {}", go_quoted(.0))]
    Escape(Vec<u8>),
    /// A `;`, which is not a separator.
    #[error("invalid semicolon separator in query")]
    Semicolon,
}

/// The first value of each known parameter.
#[derive(Debug, Default, PartialEq)]
pub struct Form<'a> {
    values: [Option<Cow<'a, [u8]>>; Field::COUNT],
}

impl<'a> Form<'a> {
    /// Returns the value of a parameter; `None` if it is missing, not if it is empty.
    pub fn get(&self, field: Field) -> Option<&[u8]> {
        self.values[field as usize].as_deref()
    }

    /// Removes and returns the value of a parameter.
    pub fn take(&mut self, field: Field) -> Option<Cow<'a, [u8]>> {
        self.values[field as usize].take()
    }

    /// Adds the parameters in `text`, skipping those that are already set. All of `text` is
    /// validated. If there are several errors, Go reports the last semicolon, or else the first
    /// invalid escape.
    pub fn add(&mut self, text: &'a [u8]) -> Result<(), FormError> {
        let mut first_error = None;
        let is_plain = memchr3(b'%', b'+', b';', text).is_none();
        let mut rest = Some(text).filter(|text| !text.is_empty());
        while let Some(text) = rest {
            let (pair, next) = split_at_byte(text, b'&');
            rest = next;
            if is_plain {
                let (name, value) = split_at_byte(pair, b'=');
                if let Some(field) = Field::from_name(name) {
                    self.values[field as usize].get_or_insert(value.unwrap_or_default().into());
                }
            } else if memchr(b';', pair).is_some() {
                first_error = Some(FormError::Semicolon);
            } else if !pair.is_empty()
                && let Err(error) = self.add_pair(pair)
            {
                first_error.get_or_insert(error);
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    fn add_pair(&mut self, pair: &'a [u8]) -> Result<(), FormError> {
        let (name, value) = split_at_byte(pair, b'=');
        let value = value.unwrap_or_default();
        check_escapes(name)?;
        check_escapes(value)?;
        let field =
            if name.len() <= 3 * LONGEST_NAME { Field::from_name(&unescape(name)) } else { None };
        if let Some(field) = field {
            self.values[field as usize].get_or_insert_with(|| unescape(value));
        }
        Ok(())
    }
}

const LONGEST_NAME: usize = "noValueOnSuccess".len();

/// Checks that each `%` is followed by two hex digits.
fn check_escapes(text: &[u8]) -> Result<(), FormError> {
    invalid_escape(text).map_or(Ok(()), |escape| Err(FormError::Escape(escape.to_vec())))
}

/// Decodes validated text: `+` is a space and `%xx` is a byte.
fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if memchr2(b'%', b'+', text).is_none() {
        return Cow::Borrowed(text);
    }
    let spaced: Vec<u8> = text.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    Cow::Owned(percent_decode(&spaced).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of(text: &str) -> Result<Option<Vec<u8>>, String> {
        let mut form = Form::default();
        form.add(text.as_bytes()).map_err(|error| error.to_string())?;
        Ok(form.get(Field::Value).map(<[u8]>::to_vec))
    }

    #[test]
    fn values() {
        for (text, expected) in [
            ("", None),
            ("value", Some("")),
            ("value=", Some("")),
            ("value=a&value=b", Some("a")),
            ("x=1&&value=1=2", Some("1=2")),
            ("=x&value=a+b%20c%2B", Some("a b c+")),
            ("%76alue=x", Some("x")),
            ("Value=x", None),
            ("values=x", None),
        ] {
            assert_eq!(value_of(text), Ok(expected.map(|s| s.as_bytes().to_vec())), "{text}");
        }
        assert_eq!(value_of("value=%ff%00"), Ok(Some(vec![0xff, 0])));
    }

    #[test]
    fn error_messages_match_go() {
        for (text, expected) in [
            ("value=%zz", r#"invalid URL escape "%zz""#),
            ("value=%2", r#"invalid URL escape "%2""#),
            ("x=%", r#"invalid URL escape "%""#),
            ("%=1", r#"invalid URL escape "%""#),
            ("x=%\"\\", r#"invalid URL escape "%\"\\""#),
            ("x=%2\u{e4}", r#"invalid URL escape "%2\xc3""#),
            ("x=%zz&y=%yy", r#"invalid URL escape "%zz""#),
            ("x=%zz&a;b", "invalid semicolon separator in query"),
            ("a;b&x=%zz", "invalid semicolon separator in query"),
        ] {
            assert_eq!(value_of(text), Err(expected.to_owned()), "{text}");
        }
    }

    #[test]
    fn the_first_value_wins_and_plain_values_are_not_copied() {
        let mut form = Form::default();
        form.add(b"value=body").unwrap();
        form.add(b"value=query&ttl=5").unwrap();
        assert_eq!(form.get(Field::Ttl), Some(&b"5"[..]));
        assert!(matches!(form.take(Field::Value), Some(Cow::Borrowed(b"body"))));
    }
}
