//! Decodes, cleans and escapes paths like Go's `net/http`. Paths are bytes, because a decoded path
//! need not be UTF-8.

use std::borrow::Cow;

use callboard_common::percent;
pub use callboard_common::percent::encode_path as encode;
use percent_encoding::{AsciiSet, percent_encode};

use crate::storage::mvcc::watch::DEPTH_MAX;

/// Maximum number of path components. Responses for nested directories are built recursively.
pub const COMPONENTS_MAX: usize = DEPTH_MAX;

/// The error for a `%` that is not followed by two hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadEscape;

/// Decodes `%xx` escapes. Plus signs are left unchanged.
pub fn decode(raw: &[u8]) -> Result<Cow<'_, [u8]>, BadEscape> {
    percent::decode(raw).ok_or(BadEscape)
}

/// Whether [`clean`] would leave the path unchanged.
pub fn is_clean(path: &[u8]) -> bool {
    let Some((b'/', mut rest)) = path.split_first() else { return false };
    loop {
        let Some(slash) = rest.iter().position(|&b| b == b'/') else {
            return !matches!(rest, b"." | b"..");
        };
        if matches!(&rest[..slash], b"" | b"." | b"..") {
            return false;
        }
        rest = &rest[slash + 1..];
    }
}

/// Removes empty, `.` and `..` components. A trailing slash is preserved.
pub fn clean(path: &[u8]) -> Vec<u8> {
    let mut components: Vec<&[u8]> = Vec::new();
    for part in path.split(|&b| b == b'/') {
        match part {
            b"" | b"." => {}
            b".." => _ = components.pop(),
            _ => components.push(part),
        }
    }
    let mut out = Vec::with_capacity(path.len() + 1);
    for part in &components {
        out.push(b'/');
        out.extend_from_slice(part);
    }
    if components.is_empty() || path.ends_with(b"/") {
        out.push(b'/');
    }
    out
}

/// Whether a path would exceed [`COMPONENTS_MAX`] with `more` components appended.
pub fn is_too_deep(path: &[u8], more: usize) -> bool {
    let components = path.split(|&b| b == b'/').skip(1).filter(|part| !part.is_empty()).count();
    components + more > COMPONENTS_MAX
}

/// Whether the HTTP parser rejects or misinterprets this byte in a request target. The parser would
/// end the target at `#`, but clients that send one intend it as part of the path.
#[allow(clippy::needless_bitwise_bool, reason = "`has_byte` is faster without branches")]
pub fn needs_escape(byte: u8) -> bool {
    (byte >= 0x7f)
        | (byte == b'"')
        | (byte == b'<')
        | (byte == b'>')
        | (byte == b'`')
        | (byte == b'#')
}

/// Escapes the bytes of a target that the parser does not accept.
pub fn escape(target: &[u8]) -> Cow<'_, [u8]> {
    if !target.iter().any(|&b| needs_escape(b)) {
        return Cow::Borrowed(target);
    }
    let mut out = Vec::with_capacity(target.len() + 16);
    push_escaped(&mut out, target);
    Cow::Owned(out)
}

/// Appends a target and escapes the bytes that the parser does not accept.
pub fn push_escaped(out: &mut Vec<u8>, target: &[u8]) {
    const ESCAPED: &AsciiSet =
        &AsciiSet::EMPTY.add(0x7f).add(b'"').add(b'<').add(b'>').add(b'`').add(b'#');
    percent_encode(target, ESCAPED).for_each(|part| out.extend_from_slice(part.as_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mvcc::watch::is_tree_key;

    #[test]
    fn exactly_the_bytes_that_need_it_are_escaped() {
        for byte in 0..=u8::MAX {
            let mut out = Vec::new();
            push_escaped(&mut out, &[byte]);
            assert_eq!(out != [byte], needs_escape(byte), "{byte:#x}");
        }
    }

    #[test]
    fn decoding() {
        for (raw, expected) in [
            ("/a", Ok(&b"/a"[..])),
            ("/a%20b+c%2fd", Ok(b"/a b+c/d")),
            ("/%ff%00", Ok(b"/\xff\0")),
            ("/%252F", Ok(b"/%2F")),
            ("/%zz", Err(BadEscape)),
            ("/%2", Err(BadEscape)),
            ("/%", Err(BadEscape)),
            ("/%+1", Err(BadEscape)),
        ] {
            assert_eq!(decode(raw.as_bytes()).as_deref().map_err(|e| *e), expected, "{raw}");
        }
    }

    #[test]
    fn paths_are_cleaned_as_in_etcds_redirects() {
        for (path, expected) in [
            ("/v2/keys//a", "/v2/keys/a"),
            ("/v2/keys/./a", "/v2/keys/a"),
            ("/v2/keys/../a", "/v2/a"),
            ("/v2/keys/a//", "/v2/keys/a/"),
            ("/v2/keys/.", "/v2/keys"),
            ("/v2/keys/..", "/v2"),
            ("/v2/keys/a/..", "/v2/keys"),
            ("/v2/keys/../../../x", "/x"),
            ("/v2/keys/../../..", "/"),
            ("//", "/"),
            ("/", "/"),
            ("/a/", "/a/"),
            ("/a/b.c/...", "/a/b.c/..."),
        ] {
            assert_eq!(clean(path.as_bytes()), expected.as_bytes(), "{path}");
            assert_eq!(is_clean(path.as_bytes()), path == expected, "{path}");
        }
        assert!(!is_clean(b"*"));
        assert!(!is_clean(b""));
    }

    #[test]
    fn paths_are_escaped_as_in_etcds_redirects() {
        for (path, expected) in [
            (&b"/<x>/y \""[..], "/%3Cx%3E/y%20%22"),
            (b"/a;b/\xe9?#", "/a;b/%E9%3F%23"),
            (b"/!'()*", "/%21%27%28%29%2A"),
        ] {
            assert_eq!(encode(path), expected);
        }
    }

    #[test]
    fn depth() {
        let deepest = "/a".repeat(COMPONENTS_MAX);
        assert!(!is_too_deep(deepest.as_bytes(), 0) && is_tree_key(deepest.as_bytes()));
        assert!(is_too_deep(deepest.as_bytes(), 1), "one more component");
        let deeper = "/a".repeat(COMPONENTS_MAX + 1);
        assert!(is_too_deep(deeper.as_bytes(), 0) && !is_tree_key(deeper.as_bytes()));
        assert!(!is_too_deep(b"/", COMPONENTS_MAX) && is_too_deep(b"/", COMPONENTS_MAX + 1));
    }
}
