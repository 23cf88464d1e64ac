//! Decodes the text files that users write: UTF-8, or UTF-16 with a byte order mark.

use std::{borrow::Cow, fs, io, path::Path};

use encoding_rs::UTF_8;

/// The byte order mark, for input that is not decoded, such as values and request bodies.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Why a file is not text. The message never quotes the file, which may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The file is binary, UTF-32, or UTF-16 without a byte order mark.
    #[error("line {line} has a NUL character; save the file as UTF-8")]
    Nul { line: usize },
    #[error("line {line} is not valid UTF-8; save the file as UTF-8")]
    InvalidUtf8 { line: usize },
    #[error("line {line} is not valid UTF-16; save the file as UTF-8")]
    InvalidUtf16 { line: usize },
}

/// Returns the text of a file, without its byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let (text, error) = decode_lossy(bytes);
    error.map_or(Ok(text), Err)
}

/// Reads and decodes a file. A [`DecodeError`] has the kind [`io::ErrorKind::InvalidInput`].
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    let text =
        decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    Ok(text.into_owned())
}

/// Like [`decode`], but also returns the text if there is an error, with U+FFFD for invalid bytes.
pub fn decode_lossy(bytes: &[u8]) -> (Cow<'_, str>, Option<DecodeError>) {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    let line_of = |c: char| Some(text.split_once(c)?.0.split('\n').count());
    let invalid_line = has_errors.then_some(char::REPLACEMENT_CHARACTER).and_then(line_of);
    let error = match (line_of('\0'), invalid_line) {
        (Some(line), _) => Some(DecodeError::Nul { line }),
        (None, Some(line)) if encoding == UTF_8 => Some(DecodeError::InvalidUtf8 { line }),
        (None, Some(line)) => Some(DecodeError::InvalidUtf16 { line }),
        (None, None) => None,
    };
    (text, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    fn utf32(text: &str, to_bytes: fn(u32) -> [u8; 4]) -> Vec<u8> {
        text.chars().map(u32::from).flat_map(to_bytes).collect()
    }

    #[test]
    fn utf8_and_marked_utf16_are_decoded() {
        for text in ["", "name: ü\r\n# 🦀 \u{fffd}\n"] {
            let marked = format!("{BYTE_ORDER_MARK}{text}");
            for bytes in [
                text.as_bytes().to_vec(),
                marked.as_bytes().to_vec(),
                utf16(&marked, u16::to_le_bytes),
                utf16(&marked, u16::to_be_bytes),
            ] {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_advice() {
        use DecodeError::{InvalidUtf8, InvalidUtf16, Nul};
        for (bytes, expected) in [
            (utf16("é: 1", u16::to_le_bytes), Nul { line: 1 }),
            (utf16("a: 1", u16::to_be_bytes), Nul { line: 1 }),
            (utf32("a: 1", u32::to_le_bytes), Nul { line: 1 }),
            (utf32("\u{feff}a: 1", u32::to_le_bytes), Nul { line: 1 }),
            (utf32("\u{feff}a: 1", u32::to_be_bytes), Nul { line: 1 }),
            (b"a: 1\n\0".to_vec(), Nul { line: 2 }),
            (b"a: 1\n# caf\xe9\n".to_vec(), InvalidUtf8 { line: 2 }),
            (b"\xff\xfea\0\n\0b".to_vec(), InvalidUtf16 { line: 2 }),
            (b"\xff\xfe\0\xd8a\0".to_vec(), InvalidUtf16 { line: 1 }),
        ] {
            assert_eq!(decode(&bytes), Err(expected), "{bytes:?}");
            assert!(expected.to_string().ends_with("; save the file as UTF-8"), "{expected}");
        }
    }
}
