//! The units of numeric options. A value with a unit of its own, such as `2s` or `8GiB`, is
//! converted to the plain number that etcd expects.

use std::time::Duration;

use callboard_common::go_values::{parse_duration, parse_i64};

/// The suffixes of sizes, in lower case. `k`, `m` and `g` are missing, because systemd reads them as
/// powers of 1024 and Kubernetes as powers of 1000.
const BYTES_OF_SUFFIX: [(&[&str], u64); 9] = [
    (&["b"], 1),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
    (&["kib", "ki"], 1 << 10),
    (&["mib", "mi"], 1 << 20),
    (&["gib", "gi"], 1 << 30),
    (&["tib", "ti"], 1 << 40),
];

/// What a plain number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Milliseconds,
    Seconds,
}

impl Unit {
    /// Converts a value that has a unit. Returns `None` for any other text, and for a duration that
    /// is not a whole number of this unit.
    pub(super) fn convert(self, text: &str) -> Option<u64> {
        let count = |unit: Duration| {
            let (nanos, unit) = (parse_duration(text)?.as_nanos(), unit.as_nanos());
            nanos.is_multiple_of(unit).then_some((nanos / unit) as u64)
        };
        match self {
            _ if parse_i64(text).is_some() => None, // 0x1b is not a number of bytes
            Unit::Bytes => parse_size(text),
            Unit::Milliseconds => count(Duration::from_millis(1)),
            Unit::Seconds => count(Duration::from_secs(1)),
        }
    }

    /// Completes the description of an option's valid numbers.
    pub(super) fn description(self) -> &'static str {
        match self {
            Unit::Bytes => "in bytes, or a size with a unit, such as 64MiB, 8GiB or 8GB",
            Unit::Milliseconds => "in milliseconds, or a duration such as 100ms or 2s",
            Unit::Seconds => "in seconds, or a duration such as 30s or 5m",
        }
    }
}

/// Parses a size such as `8GB` or `1.5 MiB`, and rounds it up to whole bytes.
fn parse_size(text: &str) -> Option<u64> {
    let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let suffix = suffix.trim_start().to_ascii_lowercase();
    let (_, scale) = BYTES_OF_SUFFIX.iter().find(|(names, _)| names.contains(&suffix.as_str()))?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len() as u32)?;
    digits.checked_mul(u128::from(*scale))?.div_ceil(divisor).try_into().ok()
}
