//! Defers the compactions of `--auto-compaction-mode=revision` to etcd's schedule.
//!
//! etcd compacts every five minutes, so its deployments get by with a retention of ten revisions.
//! The history beyond the retention is a courtesy, and gives way as soon as space is short.

use super::TICKS_PER_SECOND;
use crate::types::Revision;

/// The time between two scheduled compactions.
const INTERVAL_TICKS: u64 = 300 * TICKS_PER_SECOND;

/// The space that the members have.
#[derive(Clone, Copy, Debug, Default)]
pub struct Space {
    /// The size at which the store fills the smallest voter.
    pub capacity: Option<u64>,
    /// Whether a write waits for space, or this member is near its memory limit.
    pub is_short: bool,
}

/// Decides when the history is cut to its retention.
#[derive(Debug)]
pub struct Deferral {
    quota: Option<u64>,
    pub(super) space: Space,
    /// The target of the last scheduled compaction. It stays, in case its proposal is lost.
    scheduled: Option<Revision>,
    /// The number of intervals that had passed at the last tick.
    intervals: u64,
}

impl Deferral {
    pub fn new(quota: Option<u64>) -> Deferral {
        Deferral { quota, space: Space::default(), scheduled: None, intervals: 0 }
    }

    /// Returns the revision to which this member should compact at the tick `now`, if the retention
    /// allows a compaction to `allowed`. A follower acts only on a shortage, which the leader may
    /// not have.
    pub(super) fn target(
        &mut self,
        now: u64,
        (history_bytes, live_bytes): (u64, u64),
        allowed: Option<Revision>,
        is_leader: bool,
    ) -> Option<Revision> {
        if now / INTERVAL_TICKS > self.intervals {
            self.intervals = now / INTERVAL_TICKS;
            self.scheduled = allowed;
        }
        if self.space.is_short || (is_leader && history_bytes >= self.bytes_max(live_bytes)) {
            return allowed;
        }
        self.scheduled.filter(|_| is_leader)
    }

    /// Returns half of the room below the levels at which the quota and the memory cause warnings.
    fn bytes_max(&self, live_bytes: u64) -> u64 {
        let size = self.quota.into_iter().chain(self.space.capacity).min().unwrap_or(u64::MAX);
        (size / 4 * 3).saturating_sub(live_bytes) / 2
    }
}
