//! Detects long-poll clients that can hide each other.
//!
//! Polls belong together if they have the same identity hash. If several clients share one and move
//! between members, as behind a proxy that does not set `X-Forwarded-For`, the poll of one passes
//! for the return of another that is stuck. One client has at most one poll open, so such clients
//! show in the total time for which the polls with that hash were open on all members.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The time constant with which past seconds lose their weight. An overlap is then noticed for
/// about as long as a watcher is remembered.
const DECAY_SECONDS: f64 = 45.0;
/// The overlap that one client can cause by giving up on a member.
const OVERLAP_SECONDS_MAX: f64 = 1.0;

/// The time for which polls were open, with exponentially less weight for earlier ones.
#[derive(Clone, Copy, Debug)]
pub struct OpenTime {
    seconds: f64,
    as_of: Instant,
}

impl OpenTime {
    pub fn none(now: Instant) -> OpenTime {
        OpenTime { seconds: 0.0, as_of: now }
    }

    /// Adds a later poll.
    pub fn with(self, start: Instant, end: Instant) -> OpenTime {
        OpenTime { seconds: self.seconds_at(end) + weighted(end - start), as_of: end }
    }

    pub fn seconds_at(self, now: Instant) -> f64 {
        self.seconds * (-(now - self.as_of).as_secs_f64() / DECAY_SECONDS).exp()
    }
}

/// Returns the weighted seconds of a period that ends now.
fn weighted(period: Duration) -> f64 {
    DECAY_SECONDS * -(-period.as_secs_f64() / DECAY_SECONDS).exp_m1()
}

/// The long polls with one identity hash.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Polls {
    /// Their weighted open time.
    open_seconds: f64,
    /// The open time of a single client that has polled since the first of them began.
    single_seconds: f64,
    /// Whether a poll has been taken to continue one that it did not directly follow.
    pub has_gap: bool,
}

impl Polls {
    /// Describes the polls of one entry in the table of watchers.
    pub fn new(open_seconds: f64, age: Duration, has_gap: bool) -> Polls {
        Polls { open_seconds, single_seconds: weighted(age), has_gap }
    }

    pub fn add(&mut self, other: Polls) {
        self.open_seconds += other.open_seconds;
        self.single_seconds = self.single_seconds.max(other.single_seconds);
        self.has_gap |= other.has_gap;
    }

    /// Whether the polls cannot have come from one client.
    pub fn are_of_several_clients(&self) -> bool {
        self.open_seconds > self.single_seconds + OVERLAP_SECONDS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_client_shows_for_minutes_after_it_has_stopped() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // Polls of three seconds go to three members in turn. A fourth entry has the second client.
        let are_several = |second_until: u64, now: u64| {
            let mut entries = [OpenTime::none(start); 4];
            for poll in 0..now / 3 {
                let entry = &mut entries[poll as usize % 3];
                *entry = entry.with(at(3 * poll), at(3 * poll + 3));
            }
            entries[3] = entries[3].with(start, at(second_until));
            let mut polls = Polls::default();
            for entry in entries {
                polls.add(Polls::new(entry.seconds_at(at(now)), at(now) - start, true));
            }
            polls.are_of_several_clients()
        };
        assert!(!are_several(0, 3) && !are_several(0, 600));
        assert!(are_several(3, 6) && are_several(300, 450) && !are_several(300, 480));
    }
}
