//! Byte search helpers.

/// Returns whether `is_wanted` is true for any byte.
///
/// The search does not short-circuit, so the compiler can vectorize it if the predicate is a few
/// comparisons combined with `|`. When matches are rare, this is six times as fast as `any`.
pub fn has_byte(text: &[u8], is_wanted: impl Fn(u8) -> bool) -> bool {
    // Avoid `fold`: in unoptimized builds it noticeably slows down tests with large values.
    let (mut has_wanted, mut at) = (false, 0);
    while at < text.len() {
        has_wanted |= is_wanted(text[at]);
        at += 1;
    }
    has_wanted
}

/// Splits text at the first `separator`. The second part is absent if there is no separator.
pub fn split_at_byte(text: &[u8], separator: u8) -> (&[u8], Option<&[u8]>) {
    match memchr::memchr(separator, text) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_byte_is_found_in_texts_of_any_length() {
        for len in 0..50 {
            let mut text = vec![b'a'; len];
            assert!(!has_byte(&text, |byte| byte == b'b'));
            assert_eq!(split_at_byte(&text, b'b'), (&text[..], None));
            for at in (0..len).rev() {
                text[at] = b'b';
                assert!(has_byte(&text, |byte| byte == b'b'));
                assert_eq!(split_at_byte(&text, b'b'), (&text[..at], Some(&text[at + 1..])));
            }
        }
    }
}
