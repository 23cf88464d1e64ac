//! Searches text for bytes of a kind.

/// The number of bytes that are checked together.
const CHUNK_BYTES: usize = 16;

/// Returns the position of the first byte for which `is_wanted` is true.
///
/// The bytes of a chunk are checked without a branch between them, so the compiler uses vector instructions if the
/// condition is a few comparisons, joined with `|`. This is several times as fast as `position`. For up to three
/// given bytes, `memchr` is faster still.
pub fn find_byte(text: &[u8], is_wanted: impl Fn(u8) -> bool) -> Option<usize> {
    let has_wanted = |chunk: &[u8; CHUNK_BYTES]| {
        // Not `map`: without optimisation it is so slow that tests with large values wait for it.
        let (mut wanted, mut at) = ([0; CHUNK_BYTES], 0);
        while at < CHUNK_BYTES {
            wanted[at] = u8::from(is_wanted(chunk[at]));
            at += 1;
        }
        u128::from_ne_bytes(wanted) > 0
    };
    let (chunks, _) = text.as_chunks();
    let before = CHUNK_BYTES * chunks.iter().take_while(|chunk| !has_wanted(chunk)).count();
    let position = text[before..].iter().position(|&byte| is_wanted(byte))?;
    Some(before + position)
}

/// Splits text at the first `separator`. Without one there is no second part.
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
            assert_eq!(find_byte(&text, |byte| byte == b'b'), None);
            assert_eq!(split_at_byte(&text, b'b'), (&text[..], None));
            for at in (0..len).rev() {
                text[at] = b'b';
                assert_eq!(find_byte(&text, |byte| byte == b'b'), Some(at));
                assert_eq!(split_at_byte(&text, b'b'), (&text[..at], Some(&text[at + 1..])));
            }
        }
    }
}
