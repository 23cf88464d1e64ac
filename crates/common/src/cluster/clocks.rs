//! Estimates the clock skew between members and this machine from the `Date` response header.

use http::{HeaderMap, header};
use jiff::fmt::rfc2822::DateTimeParser;

/// The maximum age of a `Date` header, in seconds. Servers only refresh it periodically.
const DATE_AGE_MAX: f64 = 2.0;

/// How far a member's clock is ahead of the local clock, in seconds. This is a range, because the
/// header has one-second resolution and the request itself takes time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClockOffset {
    /// The lower bound.
    pub at_least: f64,
    /// The upper bound.
    pub at_most: f64,
}

impl ClockOffset {
    /// The offset of the local clock, which is zero by definition.
    pub const HERE: ClockOffset = ClockOffset { at_least: 0.0, at_most: 0.0 };

    /// Computes the offset from the response headers. `sent` and `received` are the Unix times at
    /// which the request was sent and the response arrived.
    pub fn from_response(headers: &HeaderMap, sent: f64, received: f64) -> Option<ClockOffset> {
        let date = headers.get(header::DATE)?.to_str().ok()?;
        let date = DateTimeParser::new().parse_timestamp(date).ok()?.as_second() as f64;
        Some(ClockOffset { at_least: date - received, at_most: date + DATE_AGE_MAX - sent })
    }

    /// Returns the smallest possible difference between two clocks.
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
