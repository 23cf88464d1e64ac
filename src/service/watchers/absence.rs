//! Decides whether a watcher that has left one member has continued on another.

use serde::{Deserialize, Serialize};

/// How far apart the moments may be at which two members compute their parts of a report.
pub(super) const SKEW_SECONDS: f64 = 0.2;

/// A watcher that may continue an [`Absence`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Arrival {
    /// The time since it arrived.
    pub seconds: f64,
    /// The revision that it has been sent.
    pub sent: u64,
    pub is_open: bool,
}

/// A watcher without an open request. Its client may have continued on another member.
#[derive(Debug, Serialize, Deserialize)]
pub struct Absence {
    /// The watcher's ID.
    pub id: u64,
    /// The hash of its client and its keys.
    #[serde(rename = "fingerprint")]
    pub identity_hash: u64,
    /// The time since its request ended.
    pub seconds: f64,
    /// The revision that it has been sent.
    pub sent: u64,
    pub is_long_poll: bool,
    pub is_behind: bool,
}

impl Absence {
    /// Whether `arrival` is the same client's next request.
    pub fn is_continued_by(&self, arrival: &Arrival) -> bool {
        let is_further = arrival.sent > self.sent || arrival.is_open;
        let skew = if is_further { SKEW_SECONDS } else { 0.0 };
        arrival.sent >= self.sent && arrival.seconds < self.seconds + skew
    }
}
