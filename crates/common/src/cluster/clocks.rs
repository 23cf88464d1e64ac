//! Compares the clocks of members with the one of this machine, by the `Date` of their responses.

use http::{HeaderMap, header};
use jiff::fmt::rfc2822::DateTimeParser;

/// How old the `Date` of a response can be, in seconds. Servers write it anew only now and then.
const DATE_AGE_MAX: f64 = 2.0;

/// How far a member's clock is ahead of the one of this machine, in seconds. It lies between two bounds, because the
/// time in a response has only seconds and the response takes some time itself.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClockOffset {
    /// The lower bound.
    pub at_least: f64,
    /// The upper bound.
    pub at_most: f64,
}

impl ClockOffset {
    /// The clock of this machine.
    pub const HERE: ClockOffset = ClockOffset { at_least: 0.0, at_most: 0.0 };

    /// Reads the time from the headers of a response. The request was sent, and the response received, at these Unix
    /// times.
    pub fn from_response(headers: &HeaderMap, sent: f64, received: f64) -> Option<ClockOffset> {
        let date = headers.get(header::DATE)?.to_str().ok()?;
        let date = DateTimeParser::new().parse_timestamp(date).ok()?.as_second() as f64;
        Some(ClockOffset { at_least: date - received, at_most: date + DATE_AGE_MAX - sent })
    }

    /// Returns the smallest difference that two clocks can have.
    pub fn difference(self, other: ClockOffset) -> f64 {
        (self.at_least - other.at_most).max(other.at_least - self.at_most).max(0.0)
    }

    /// Returns the most likely offset.
    pub fn estimate(self) -> f64 {
        f64::midpoint(self.at_least, self.at_most)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn clocks_differ_if_no_delay_explains_it() {
        let date = HeaderValue::from_static("Wed, 23 Dec 2026 01:37:24 GMT");
        let headers = HeaderMap::from_iter([(header::DATE, date)]);
        let now = 1_797_989_844.0;
        let difference = |sent, received| {
            let offset = ClockOffset::from_response(&headers, sent, received).unwrap();
            offset.difference(ClockOffset::HERE).round() as i64
        };
        assert_eq!(difference(now + 0.9, now + 1.1), 0);
        assert_eq!(difference(now, now + 30.0), 0, "a slow response");
        assert_eq!(difference(now + 12.0, now + 12.5), 10);
        assert_eq!(difference(now - 12.0, now - 12.0), 12);
    }
}
