//! Percent-encoding rules that the server and the client share.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

/// Returns the set that escapes everything except letters, digits and the bytes of `unchanged`.
pub const fn escaping_all_but(unchanged: &[u8]) -> AsciiSet {
    match unchanged {
        [] => NON_ALPHANUMERIC.union(AsciiSet::EMPTY),
        [first, rest @ ..] => escaping_all_but(rest).remove(*first),
    }
}

/// Escapes the path of a URL, like Go's `url.URL`.
pub fn encode_path(path: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &escaping_all_but(b"-_.~$&+,/:;=@");
    percent_encode(path, ESCAPED).to_string()
}

/// Decodes `%xx` escapes, and leaves plus signs unchanged. Returns `None` if an escape is invalid.
pub fn decode(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    if memchr::memchr(b'%', text).is_none() {
        return Some(Cow::Borrowed(text)); // `percent_decode` would examine one byte at a time
    }
    invalid_escape(text).is_none().then(|| percent_decode(text).into())
}

/// Returns the first `%` that is not followed by two hex digits, with up to two bytes after it.
pub fn invalid_escape(text: &[u8]) -> Option<&[u8]> {
    let mut escapes = memchr::memchr_iter(b'%', text).map(|at| &text[at..text.len().min(at + 3)]);
    escapes.find(|escape| escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit))
}
