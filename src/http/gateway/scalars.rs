//! Parses the JSON representations of bytes and integers as leniently as etcd's gateway does.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};

use super::reader::{JsonReader, Value};

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// Decodes base64 and appends the result to `out`. On error, returns the offset of the first
/// invalid byte.
pub fn decode_base64(text: &[u8], out: &mut Vec<u8>) -> Result<(), usize> {
    let begin = out.len();
    if STANDARD.decode_vec(text, out).is_ok() {
        return Ok(());
    }
    out.truncate(begin);
    // MIME adds line breaks; the URL-safe variant has its own alphabet.
    let is_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let is_url_safe = text.iter().any(|byte| matches!(byte, b'-' | b'_'));
    let engine = if is_url_safe { URL_SAFE } else { STANDARD };
    let without_breaks: Vec<u8> = text.iter().copied().filter(|byte| !is_break(byte)).collect();
    engine.decode_vec(without_breaks, out).map_err(|_| {
        let is_valid = |byte: &u8| match byte {
            b'-' | b'_' => is_url_safe,
            b'+' | b'/' => !is_url_safe,
            byte => byte.is_ascii_alphanumeric() || is_break(byte),
        };
        text.iter().position(|byte| !is_valid(byte)).unwrap_or(text.len())
    })
}

/// Converts the content of a JSON string to an integer.
pub fn quoted_number(text: &[u8]) -> Option<i128> {
    let text = text.trim_ascii();
    let mut reader = JsonReader::new(text);
    match reader.value() {
        Ok(Value::Number(number)) if reader.position() == text.len() => whole_number(number),
        _ => None,
    }
}

/// Converts a JSON number to an integer, or returns `None` if it has a fractional part. `1e3` and
/// `1.0` count as integers.
pub fn whole_number(text: &str) -> Option<i128> {
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (is_negative, whole) = match whole.strip_prefix('-') {
        Some(whole) => (true, whole),
        None => (false, whole),
    };
    let digits = [whole, fraction].concat();
    let significant = digits.trim_start_matches('0').trim_end_matches('0');
    if significant.is_empty() {
        return Some(0);
    }
    let zeros = digits.len() - digits.trim_end_matches('0').len();
    let shift = i64::from(exponent) - fraction.len() as i64 + zeros as i64;
    let shift = u32::try_from(shift).ok().filter(|shift| *shift <= 20)?;
    if significant.len() > 20 {
        return None; // exceeds 64 bits
    }
    let number = significant.parse::<i128>().ok()?.checked_mul(10_i128.pow(shift))?;
    Some(if is_negative { -number } else { number })
}
