//! The units of numeric options. A value with a unit of its own, such as `2s` or `8GiB`, is
//! converted to the plain number that etcd expects.

use std::time::Duration;

use callboard_common::{
    go_values::{parse_duration, parse_i64},
    sizes::parse_size,
};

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
