//! Encodes request paths, queries and forms as Go does, so that `--debug` output is identical.

use callboard_common::percent::escaping_all_but;
use percent_encoding::{AsciiSet, percent_encode};

/// Returns the path of a key: it begins with a slash, and has no empty, `.` or `..` component.
pub fn canonical_path(path: &[u8]) -> Vec<u8> {
    let mut components: Vec<&[u8]> = Vec::new();
    for component in path.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." => _ = components.pop(),
            component => components.push(component),
        }
    }
    let mut canonical = vec![b'/'];
    canonical.extend(components.join(&b'/'));
    if path.ends_with(b"/") && !components.is_empty() {
        canonical.push(b'/');
    }
    canonical
}

/// Encodes query or form parameters. Go sorts them, so the caller must pass them in sorted order.
pub fn encode_form(parameters: &[(&str, &[u8])]) -> String {
    const ESCAPED: &AsciiSet = &escaping_all_but(b"-_.~ ");
    debug_assert!(parameters.is_sorted_by_key(|(name, _)| *name), "{parameters:?}");
    let encoded = parameters.iter().map(|(name, value)| {
        let value = percent_encode(value, ESCAPED).to_string().replace(' ', "+");
        format!("{name}={value}")
    });
    encoded.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_canonical() {
        for (path, canonical) in [
            ("", "/"),
            ("/", "/"),
            ("a", "/a"),
            ("a/", "/a/"),
            ("//a//./b", "/a/b"),
            ("/a/../../b/..", "/"),
            ("/a/../", "/"),
        ] {
            assert_eq!(canonical_path(path.as_bytes()), canonical.as_bytes(), "{path}");
        }
    }

    #[test]
    fn bytes_are_encoded_as_in_go() {
        assert_eq!(
            callboard_common::percent::encode_path("/a b?c#d%é*+".as_bytes()),
            "/a%20b%3Fc%23d%25%C3%A9%2A+"
        );
        assert_eq!(
            encode_form(&[("ttl", b"5"), ("value", b"b c&d=+\xff")]),
            "ttl=5&value=b+c%26d%3D%2B%FF"
        );
    }
}
