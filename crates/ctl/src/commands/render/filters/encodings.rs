//! The filters for base64 and for shell quoting.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use callboard_common::quoting::{shell_quoted, single_quoted};
use minijinja::{
    Environment, Error, State, Value,
    value::{Kwargs, Rest},
};

use super::arguments::{Binary, bind, failed, is_set, text_of};

pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("b64encode", b64encode);
    environment.add_filter("b64decode", b64decode);
    environment.add_filter("quote", quote);
}

/// The encoding of the text inside base64.
enum Encoding {
    Utf8,
    /// What Windows programs use.
    Utf16Le,
}

/// Interprets the arguments that both base64 filters have.
fn options(
    state: &State,
    rest: &[Value],
    named: &Kwargs,
) -> Result<(Encoding, GeneralPurpose), Error> {
    let [encoding, urlsafe] = bind(state, ["encoding", "urlsafe"], rest, named)?;
    let name = encoding.map_or("utf-8".to_owned(), |name| name.to_string());
    let encoding = match name.to_lowercase().replace(['-', '_'], "").as_str() {
        "utf8" => Encoding::Utf8,
        "utf16le" => Encoding::Utf16Le,
        _ => return Err(failed(format!("the encoding must be utf-8 or utf-16-le, not {name:?}"))),
    };
    let alphabet = if is_set(urlsafe) { &alphabet::URL_SAFE } else { &alphabet::STANDARD };
    let config = GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true);
    Ok((encoding, GeneralPurpose::new(alphabet, config)))
}

fn b64encode(
    state: &State,
    value: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<String, Error> {
    let (encoding, base64) = options(state, &rest, &named)?;
    let bytes = match (value.downcast_object_ref::<Binary>(), encoding) {
        (Some(binary), _) => binary.bytes.clone(),
        (_, Encoding::Utf8) => text_of(state, value)?.into_bytes(),
        (_, Encoding::Utf16Le) => {
            text_of(state, value)?.encode_utf16().flat_map(u16::to_le_bytes).collect()
        }
    };
    Ok(base64.encode(bytes))
}

/// Decodes base64, ignoring whitespace. Errors do not quote the value, which is often a secret.
fn b64decode(
    state: &State,
    value: &Value,
    rest: Rest<Value>,
    named: Kwargs,
) -> Result<String, Error> {
    let (encoding, base64) = options(state, &rest, &named)?;
    let encoded: String = text_of(state, value)?.split_whitespace().collect();
    let bytes = base64.decode(&encoded).map_err(|_| {
        let hint = if encoded.contains(['-', '_']) { "; - and _ need urlsafe=true" } else { "" };
        failed(format!("b64decode: the value is not base64{hint}"))
    })?;
    let text = match encoding {
        Encoding::Utf8 => String::from_utf8(bytes).ok(),
        Encoding::Utf16Le => match bytes.as_chunks() {
            (pairs, []) => {
                let units = pairs.iter().copied().map(u16::from_le_bytes);
                char::decode_utf16(units).map(Result::ok).collect()
            }
            _ => None,
        },
    };
    text.ok_or_else(|| failed("b64decode: the result is binary data, not text".to_owned()))
}

/// Quotes a value as one word of a POSIX shell, as Python's `shlex.quote` does. A value without an
/// apostrophe stays in one pair of quotes, which YAML, systemd and dotenv can read too.
fn quote(state: &State, value: &Value) -> Result<String, Error> {
    let text = if value.is_none() { String::new() } else { text_of(state, value)? };
    if text.contains('\0') {
        return Err(failed("quote: a shell cannot pass a nul byte".to_owned()));
    }
    Ok(if text.is_ascii() { shell_quoted(&text) } else { single_quoted(&text) })
}

/// Returns whether YAML rejects a character, or reads it as a line break, unless it is escaped.
pub fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
