//! Decodes text files in the Unicode encodings that editors and shells write.

use std::borrow::Cow;

/// Why a file is not text.
#[derive(Debug, thiserror::Error)]
pub enum EncodingError {
    /// The file is neither UTF-8 nor another Unicode encoding.
    #[error(
        "line {line}, column {column}: byte 0x{byte:02X} is not valid UTF-8; convert the file to UTF-8"
    )]
    Utf8 {
        /// The line number, starting at 1.
        line: usize,
        /// The column in characters, starting at 1.
        column: usize,
        /// The first invalid byte.
        byte: u8,
    },
    /// The file begins like UTF-16 or UTF-32, but is truncated or continues in another encoding.
    #[error("invalid UTF-{0}")]
    Wide(usize),
}

/// Decodes UTF-8, UTF-16 or UTF-32, and removes the byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, EncodingError> {
    // Without a byte order mark, the zero bytes of the first characters reveal the encoding.
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [1..=0x7f, 0, 0, 0, ..] => utf32(bytes, u32::from_le_bytes),
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 1..=0x7f, ..] => utf32(bytes, u32::from_be_bytes),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, _, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, ..] => utf16(bytes, u16::from_be_bytes),
        _ => return utf8(bytes).map(|text| text.trim_start_matches('\u{feff}').into()),
    };
    Ok(text?.trim_start_matches('\u{feff}').to_owned().into())
}

fn utf8(bytes: &[u8]) -> Result<&str, EncodingError> {
    str::from_utf8(bytes).map_err(|error| {
        let valid = String::from_utf8_lossy(&bytes[..error.valid_up_to()]);
        let column = valid.chars().rev().take_while(|&c| c != '\n').count() + 1;
        let line = valid.split('\n').count();
        EncodingError::Utf8 { line, column, byte: bytes[error.valid_up_to()] }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (units, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(units.iter().copied().map(unit)).collect();
    text.ok().filter(|_| rest.is_empty()).ok_or(EncodingError::Wide(16))
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<String, EncodingError> {
    let (units, rest) = bytes.as_chunks();
    let text: Option<String> = units.iter().copied().map(unit).map(char::from_u32).collect();
    text.filter(|_| rest.is_empty()).ok_or(EncodingError::Wide(32))
}
