//! Parses arguments common to several commands: numbers, lease IDs and keys.

use std::{ffi::OsString, num::IntErrorKind, os::unix::ffi::OsStrExt as _};

use bytes::Bytes;
use callboard_common::{go_values, quoting::go_quoted};

use crate::{
    error::{CommandError, ExitStatus},
    settings::Program,
};

/// Returns the arguments if there are exactly `N`; otherwise fails with `message`.
pub fn exactly<T, const N: usize>(args: Vec<T>, message: &str) -> Result<[T; N], CommandError> {
    args.try_into().map_err(|_| CommandError::arguments(message))
}

/// Rejects extra arguments. They are ignored when invoked as `etcdctl`.
pub fn reject_extra(program: Program, args: &[String], hint: &str) -> Result<(), CommandError> {
    match args.first() {
        Some(argument) if program == Program::Callboard => {
            let message = format!("unexpected argument {argument:?}");
            Err(CommandError::arguments(message).with_hint(hint))
        }
        _ => Ok(()),
    }
}

/// Why an argument is not a valid number.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumberError {
    /// The text is not a number. The message is that of Go's `strconv.ParseInt`.
    #[error("strconv.ParseInt: parsing {}: invalid syntax", go_quoted(.0.as_bytes()))]
    Syntax(String),
    /// The number does not fit in 64 bits. The message is that of Go's `strconv.ParseInt`.
    #[error("strconv.ParseInt: parsing {}: value out of range", go_quoted(.0.as_bytes()))]
    OutOfRange(String),
    /// The value of an option is not a number.
    #[error("expected a number")]
    NotANumber,
    /// The text is neither a number nor a duration.
    #[error("expected a number of seconds, or a duration such as 10m")]
    NotSeconds,
}

/// Parses a number as Go's `strconv.ParseInt` does.
pub fn parse_number(text: &str, radix: u32) -> Result<i64, NumberError> {
    i64::from_str_radix(text, radix).map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => {
            NumberError::OutOfRange(text.to_owned())
        }
        _ => NumberError::Syntax(text.to_owned()),
    })
}

/// Parses a hexadecimal lease ID. Tolerates a `0x` prefix and whitespace from copy and paste. With
/// `accepts_decimal`, a number that is too large to be hexadecimal is read as decimal. `name` is
/// etcdctl's name for the argument in its error.
pub fn parse_lease_id(name: &str, text: &str, accepts_decimal: bool) -> Result<i64, CommandError> {
    let digits = text.trim();
    let digits = digits.strip_prefix("0x").or(digits.strip_prefix("0X")).unwrap_or(digits);
    parse_number(digits, 16).or_else(|error| {
        parse_decimal_lease_id(text).filter(|_| accepts_decimal).ok_or_else(|| CommandError {
            explanation: Some(format!(
                "invalid lease ID {text:?}: expected a hexadecimal or decimal number\n\
                 `callboard lease list` prints all lease IDs"
            )),
            ..CommandError::arguments(format!("bad {name} ({error}), expecting ID in Hex"))
        })
    })
}

/// Parses a lease ID as `/kv` and JSON output show it: in decimal, without leading zeros.
pub fn parse_decimal_lease_id(text: &str) -> Option<i64> {
    Some(text.trim()).filter(|digits| !digits.starts_with('0'))?.parse().ok()
}

/// Parses the value of `--consistency`.
pub fn is_serializable(consistency: &str) -> Result<bool, CommandError> {
    match consistency.to_lowercase().as_str() {
        "l" | "linearizable" => Ok(false),
        "s" | "serializable" => Ok(true),
        _ => {
            let message = format!("unknown consistency flag {}", go_quoted(consistency.as_bytes()));
            Err(CommandError::new(ExitStatus::BadFeature, message))
        }
    }
}

/// Returns an argument as the bytes of a key or value.
pub fn to_bytes(argument: &OsString) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}

/// Parses a numeric option value in any notation that Go accepts.
pub fn parse_option_number(text: &str) -> Result<i64, NumberError> {
    go_values::parse_i64(text.trim()).ok_or(NumberError::NotANumber)
}

/// Parses a number of seconds, or a duration like `10m`.
pub fn parse_seconds(text: &str) -> Result<i64, NumberError> {
    if let Some(seconds) = go_values::parse_i64(text.trim()) {
        return Ok(seconds);
    }
    let duration = go_values::parse_duration(text.trim());
    let duration = duration.ok_or(NumberError::NotSeconds)?;
    Ok(duration.as_secs_f64().ceil() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_errors_match_go() {
        assert_eq!(parse_number("-7", 10), Ok(-7));
        let rejected = |text| parse_number(text, 10).unwrap_err().to_string();
        assert_eq!(rejected("x\n"), r#"strconv.ParseInt: parsing "x\n": invalid syntax"#);
        assert_eq!(
            rejected("9223372036854775808"),
            r#"strconv.ParseInt: parsing "9223372036854775808": value out of range"#
        );
    }

    #[test]
    fn lease_ids_are_hexadecimal() {
        for text in ["694d5765fc71500b", " 0x694D5765FC71500B\r\n"] {
            assert_eq!(parse_lease_id("lease ID", text, false).unwrap(), 0x694d_5765_fc71_500b);
        }
        let rejected = parse_lease_id("lease ID", "lease", true).unwrap_err().message;
        assert_eq!(
            rejected,
            r#"bad lease ID (strconv.ParseInt: parsing "lease": invalid syntax), expecting ID in Hex"#
        );
    }
}
