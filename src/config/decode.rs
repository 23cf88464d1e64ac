//! Decodes the bytes of a configuration file into text.
//!
//! Windows editors and shells write byte order marks, UTF-16 and `\r\n`. UTF-8 is accepted, as is
//! UTF-16 with a byte order mark. Any other encoding is rejected rather than guessed.

const ADVICE: &str = "expected UTF-8, or UTF-16 with a byte order mark. Save the file as UTF-8";

/// Why a file is not text in a supported encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("the file is UTF-32; {ADVICE}")]
    Utf32,
    #[error("the file starts as UTF-16 but ends in the middle of a character; {ADVICE}")]
    TruncatedUtf16,
    #[error("the file starts as UTF-16 but has invalid characters; {ADVICE}")]
    InvalidUtf16,
    #[error("the file appears to be UTF-16 without a byte order mark; {ADVICE}")]
    UnmarkedUtf16,
    #[error("line {line} has a zero byte, so this is not a text file; expected TOML, YAML or JSON")]
    Binary { line: usize },
    #[error(
        "line {line} has the byte 0x{byte:02x}, which is not UTF-8 (the file may be in Latin-1 or \
         Windows-1252); {ADVICE}"
    )]
    InvalidUtf8 { line: usize, byte: u8 },
}

/// Returns the text without byte order marks, with `\n` as the line ending.
pub(super) fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(DecodeError::Utf32),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    // Concatenated files can have a byte order mark in the middle.
    let text = text.replace('\u{feff}', "");
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(DecodeError::TruncatedUtf16);
    }
    char::decode_utf16(pairs.iter().map(|pair| unit(*pair)))
        .collect::<Result<String, _>>()
        .map_err(|_| DecodeError::InvalidUtf16)
}

fn utf8(bytes: &[u8]) -> Result<String, DecodeError> {
    let line_number = |at: usize| bytes[..at].split(|byte| *byte == b'\n').count();
    if let Some(at) = bytes.iter().position(|byte| *byte == 0) {
        // In UTF-16 every other byte of Latin letters is zero.
        let is_utf16 = matches!(bytes, [1..=255, 0, 1..=255, 0, ..] | [0, 1..=255, 0, 1..=255, ..]);
        return Err(if is_utf16 {
            DecodeError::UnmarkedUtf16
        } else {
            DecodeError::Binary { line: line_number(at) }
        });
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(error) => {
            let at = error.valid_up_to();
            Err(DecodeError::InvalidUtf8 { line: line_number(at), byte: bytes[at] })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `text` in UTF-16 with a byte order mark: little-endian (PowerShell) and big-endian.
    fn utf16_of(text: &str) -> [Vec<u8>; 2] {
        let marked = || std::iter::once(0xfeff).chain(text.encode_utf16());
        [
            marked().flat_map(u16::to_le_bytes).collect(),
            marked().flat_map(u16::to_be_bytes).collect(),
        ]
    }

    #[test]
    fn text_is_decoded_with_any_line_ending() {
        let expected = "name: ü\n\n# 🦀\npre-vote: true\n";
        for line_ending in ["\n", "\r\n", "\r"] {
            let text = expected.replace('\n', line_ending);
            let [little, big] = utf16_of(&text);
            for bytes in [text.clone().into_bytes(), format!("\u{feff}{text}").into(), little, big]
            {
                assert_eq!(decode(&bytes).as_deref(), Ok(expected), "{bytes:?}");
            }
        }
        assert_eq!(decode(b""), Ok(String::new()));
        assert_eq!(decode("a: 1\n\u{feff}b: 2\n".as_bytes()).unwrap(), "a: 1\nb: 2\n", "appended");
    }

    #[test]
    fn other_encodings_are_rejected_with_the_reason() {
        let [little, big] = utf16_of("name: x\n");
        for (bytes, part) in [
            (&little[2..], "UTF-16 without a byte order mark"),
            (&big[2..], "UTF-16 without a byte order mark"),
            (&little[..5], "ends in the middle of a character"),
            (&[0xff, 0xfe, 0, 0xd8, b'a', 0][..], "has invalid characters"),
            (b"\xff\xfe\0\0n\0\0\0", "is UTF-32"),
            (b"\0\0\xfe\xff\0\0\0n", "is UTF-32"),
            (b"name: a\n# caf\xe9\n", "line 2 has the byte 0xe9, which is not UTF-8"),
            (b"\x7fELF\x02\x01\x01\0", "line 1 has a zero byte, so this is not a text file"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(part) && error.contains("expected "), "{error}");
            assert_eq!(error.lines().count(), 1, "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_give_clean_text_or_a_one_line_error(
            mark in proptest::sample::select(vec![&b""[..], b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf"]),
            bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..40),
        ) {
            match decode(&[mark, &bytes].concat()) {
                Ok(text) => assert!(!text.contains(['\r', '\u{feff}']), "{text:?}"),
                Err(error) => assert_eq!(error.to_string().lines().count(), 1, "{error}"),
            }
        }
    }
}
