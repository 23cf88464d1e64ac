//! Decides where a point in time lies in the log.
//!
//! An entry has the time of the member that proposed it, and a file that of the leader, so the times
//! are only as monotonic as the members' clocks are right. A point in time is the position before
//! the first later time. It is ambiguous if the times around it contradict each other.

use crate::types::{Index, UnixNanos};

/// The largest step back in time that is taken for ordinary skew and delay, in nanoseconds.
const SKEW_MAX: u64 = 1_000_000_000;

/// Follows the times in a log, in order.
pub(super) struct Timeline {
    wanted: UnixNanos,
    /// The latest time so far.
    latest: UnixNanos,
    /// The last entry whose time is consistent with those before it, and not later than `wanted`.
    certain: Index,
    /// The last entry that only a contradicted time places before `wanted`.
    doubtful: Option<Index>,
    is_past: bool,
}

impl Timeline {
    /// Starts with a state that is not later than `wanted`.
    pub fn new(wanted: UnixNanos, start: Index) -> Timeline {
        Timeline { wanted, latest: UnixNanos(0), certain: start, doubtful: None, is_past: false }
    }

    /// Records that the entries up to `index` existed at `time`, according to some clock.
    pub fn observe(&mut self, index: Index, time: UnixNanos) {
        let is_contradicted = time.0.saturating_add(SKEW_MAX) < self.latest.0;
        self.latest = self.latest.max(time);
        if time > self.wanted {
            self.is_past = true;
        } else if is_contradicted && index > self.certain {
            self.doubtful = Some(index);
        } else if !self.is_past {
            (self.certain, self.doubtful) = (index, None);
        }
    }

    /// Returns whether a later time than the wanted one has been observed.
    pub fn is_past(&self) -> bool {
        self.is_past
    }

    /// Returns the first and the last entry that the wanted time could mean, if they differ.
    pub fn ambiguity(&self) -> Option<[Index; 2]> {
        self.doubtful.filter(|_| self.is_past).map(|last| [self.certain, last])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_contradictions_around_the_wanted_time_make_it_ambiguous() {
        // The times of the entries from index 1 on, in tenths of a second. 500 is wanted.
        for (times, expected) in [
            (&[100, 200, 600][..], None),
            (&[100, 503, 498, 600], None),
            (&[100, 9000, 200, 300, 600], Some([1, 4])), // a clock was ahead
            (&[100, 9000, 499], Some([1, 3])),
            (&[400, 100, 600], Some([1, 2])), // a clock was behind
            (&[400, 600, 100, 700], Some([1, 3])),
            (&[400, 100, 450, 600], None),
            (&[100, 600, 9000, 700], None),
            (&[400, 100], None),
        ] {
            let time = |tenths: u64| UnixNanos(tenths * 100_000_000);
            let mut timeline = Timeline::new(time(500), Index(0));
            for (index, tenths) in (1..).zip(times) {
                timeline.observe(Index(index), time(*tenths));
            }
            assert_eq!(timeline.ambiguity(), expected.map(|it| it.map(Index)), "{times:?}");
        }
    }
}
