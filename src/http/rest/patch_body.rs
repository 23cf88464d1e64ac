//! Parses the body of `PATCH`: a JSON object with one member for each key to change.

use std::{collections::BTreeSet, iter};

use actix_http::StatusCode;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard_common::text::BYTE_ORDER_MARK;
use serde::de::IgnoredAny;

use super::RestError;

/// How many characters of a name an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// The change to one key.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyPatch {
    /// The key, relative to the request's folder.
    pub name: String,
    /// `None` deletes the key.
    pub value: Option<Vec<u8>>,
    /// The mod revision that the key must have; 0 if it must not exist.
    pub mod_revision: Option<i64>,
}

/// Returns the number of keys in a body, without copying them. Fails if there are more than `keys_max`.
pub fn count_keys(body: &[u8], keys_max: usize) -> Result<usize, RestError> {
    let count = members(text_of(body)?).take(keys_max.saturating_add(1)).count();
    if count > keys_max {
        let text = format!("a change can have at most {keys_max} keys (max-batch-keys)");
        return Err(RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    Ok(count)
}

fn text_of(body: &[u8]) -> Result<&str, RestError> {
    let text = str::from_utf8(body).map_err(|_| RestError::bad("the body is not UTF-8"))?;
    Ok(text.trim_start_matches(BYTE_ORDER_MARK))
}

/// Parses a body that [`count_keys`] has accepted.
pub fn parse(body: &[u8]) -> Result<Vec<KeyPatch>, RestError> {
    let text = text_of(body)?;
    serde_json::from_str::<IgnoredAny>(text)
        .map_err(|error| RestError::bad(format!("the body is not valid JSON: {error}")))?;
    let (mut patches, mut names) = (Vec::new(), BTreeSet::new());
    for (name, json) in members(text) {
        let name = string(name).map_err(RestError::bad)?;
        if !names.insert(name.clone()) {
            return Err(invalid(&name, "the name is repeated"));
        }
        patches.push(key_patch(&name, json).map_err(|cause| invalid(&name, cause))?);
    }
    if patches.is_empty() {
        let text = r#"the body must be a JSON object with at least one key, such as {"port": 80}"#;
        return Err(RestError::bad(text));
    }
    Ok(patches)
}

/// Returns the error for one member of the body.
pub(super) fn invalid(name: &str, cause: &str) -> RestError {
    let name: String = name.chars().take(QUOTED_CHARS_MAX).collect();
    RestError::bad(format!("{name:?}: {cause}"))
}

fn key_patch(name: &str, json: &str) -> Result<KeyPatch, &'static str> {
    if name.is_empty() {
        return Err("the name is empty");
    }
    let name = name.to_owned();
    if !json.starts_with('{') {
        return Ok(KeyPatch { name, value: scalar(json)?, mod_revision: None });
    }
    let (mut value, mut mod_revision) = (None, None);
    for (field, json) in members(json) {
        match &*string(field)? {
            "value" | "value_base64" if value.is_some() => return Err("it has two values"),
            "value" => value = Some(scalar(json)?),
            "value_base64" => {
                let bytes = string(json).ok().and_then(|text| STANDARD.decode(text).ok());
                value = Some(Some(bytes.ok_or("value_base64 must be a string in padded base64")?));
            }
            "mod_revision" if mod_revision.is_some() => return Err("mod_revision is repeated"),
            "mod_revision" => {
                // An entity tag and the JSON gateway both put a revision in quotes.
                let number = json.trim_matches('"').parse().ok().filter(|it: &i64| *it >= 0);
                mod_revision =
                    Some(number.ok_or("mod_revision must be a whole number, at least 0")?);
            }
            _ => {
                return Err("an object can have only value, value_base64 and mod_revision; name \
                            a nested key as \"a/b\", and store a document as a string");
            }
        }
    }
    let value = value.ok_or("an object must have value or value_base64")?;
    Ok(KeyPatch { name, value, mod_revision })
}

/// Returns the bytes to store for a JSON value, or `None` for `null`.
fn scalar(json: &str) -> Result<Option<Vec<u8>>, &'static str> {
    match json.as_bytes() {
        b"null" => Ok(None),
        [b'"', ..] => Ok(Some(string(json)?.into_bytes())),
        [b'[' | b'{', ..] => Err("a value cannot be an array or an object; store it as a string"),
        written => Ok(Some(written.to_vec())),
    }
}

fn string(json: &str) -> Result<String, &'static str> {
    serde_json::from_str(json).map_err(|_| "a string has an unpaired surrogate")
}

/// Returns the source text of each name and value in valid JSON, or nothing if it is not an object.
/// A parsed value would lose repeated names, and turn `1.10` into `1.1`.
fn members(json: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = json;
    let mut next_after = move |separators: &[char]| {
        let text = rest.trim_start().strip_prefix(separators)?.trim_start();
        let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let (value, after) = text.split_at(values.byte_offset());
        rest = after;
        Some(value)
    };
    iter::from_fn(move || Some((next_after(&['{', ','])?, next_after(&[':'])?)))
}
