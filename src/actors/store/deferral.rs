//! Defers the compactions of `--auto-compaction-mode=revision` to etcd's schedule.
//!
//! etcd compacts every five minutes, so its deployments get by with a retention of ten revisions.
//! The history beyond the retention is a courtesy, and gives way as soon as space is short.

use super::{TICKS_PER_SECOND, compactor::HistorySize};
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
}

impl Deferral {
    pub fn new(quota: Option<u64>) -> Deferral {
        Deferral { quota, space: Space::default(), scheduled: None }
    }

    /// Returns the revision to which this member should compact at the tick `now`, if the retention
    /// allows a compaction to `allowed`. A follower acts only on a shortage, which the leader may
    /// not have.
    pub(super) fn target(
        &mut self,
        now: u64,
        size: HistorySize,
        allowed: Option<Revision>,
        is_leader: bool,
    ) -> Option<Revision> {
        if now.is_multiple_of(INTERVAL_TICKS) {
            self.scheduled = allowed;
        }
        if self.space.is_short || (is_leader && size.bytes >= self.bytes_max(size.live_bytes)) {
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

#[cfg(test)]
mod tests {
    use std::iter::empty;

    use super::*;
    use crate::actors::store::compactor::{Compactor, Retention};

    fn compactor(quota: Option<u64>) -> Compactor {
        Compactor::new(Retention::Revisions(10), 0).deferred(Deferral::new(quota))
    }

    #[test]
    fn revisions_are_compacted_every_five_minutes() {
        let (mut compactor, mut compactions) = (compactor(None), Vec::new());
        for tick in 1..=1000 * TICKS_PER_SECOND {
            let compacted = compactions.last().map_or(Revision(0), |&(_, to)| Revision(to));
            let size = HistorySize { revision: Revision(tick), compacted, bytes: 1, live_bytes: 1 };
            let target = compactor.tick(size, empty(), true);
            compactions.extend(target.map(|to| (tick / TICKS_PER_SECOND, to.0)));
        }
        assert_eq!(compactions, [(300, 2990), (600, 5990), (900, 8990)]);
    }

    #[test]
    fn only_the_history_beyond_the_retention_gives_way() {
        for row @ (quota, capacity, live_bytes, is_short, is_leader, compacts) in [
            (Some(1000), None, 0, false, true, false),
            (Some(1000), None, 200, false, true, true),
            (Some(9000), Some(1000), 200, false, true, true),
            (None, Some(1000), 2000, false, true, true),
            (Some(1000), None, 200, false, false, false),
            (None, None, 0, true, false, true),
        ] {
            let mut compactor = compactor(quota);
            compactor.set_space(None, Space { capacity, is_short });
            let (revision, compacted) = (Revision(100), Revision(0));
            let size = HistorySize { revision, compacted, bytes: 300, live_bytes };
            let target = compactor.tick(size, empty(), is_leader);
            assert_eq!(target, compacts.then_some(Revision(90)), "{row:?}");
            assert!(!compactor.has_shortened(), "{row:?}");
        }
    }
}
