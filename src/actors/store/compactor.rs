//! Schedules automatic history compaction, based on etcd's `--auto-compaction-*` options and a size
//! limit.
//!
//! The leader makes the decision; the compaction itself is a command in the log. A follower
//! proposes one only if the history outgrows a memory limit, which the leader may not know.

use std::collections::VecDeque;

use super::{
    TICKS_PER_SECOND,
    deferral::{Deferral, Space},
};
use crate::{storage::mvcc::State, types::Revision};

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Everything that fits within the size limit.
    Off,
    /// This many revisions.
    Revisions(u64),
    /// The revisions within a window of this many seconds.
    Seconds(u64),
    /// Both this many revisions and this many seconds.
    AtLeast(u64, u64),
}

/// The size at which history is compacted regardless of its retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryLimit {
    /// The maximum size in bytes, or 0 for none.
    pub bytes_max: u64,
    /// Set if the history must also leave room under this quota.
    pub quota: Option<u64>,
    /// Set for the default history: the size of the store beyond which it shrinks to save memory.
    pub memory: Option<u64>,
    /// The size at which the store fills the smallest voter. The default history gives way to keys.
    pub capacity: Option<u64>,
}

impl HistoryLimit {
    /// Returns whether a history of `bytes` is too large next to `live_bytes` of other data.
    pub fn is_exceeded(self, bytes: u64, live_bytes: u64) -> bool {
        bytes > self.bytes(live_bytes)
    }

    /// Returns whether a history of `bytes` is well above what fits in memory, so that waiting for
    /// the leader's compaction is not enough.
    pub fn outgrows_memory(self, bytes: u64, live_bytes: u64) -> bool {
        bytes / 5 * 4 > self.memory_bytes(live_bytes)
    }

    fn bytes(self, live_bytes: u64) -> u64 {
        let fixed = if self.bytes_max == 0 { u64::MAX } else { self.bytes_max };
        let under_quota = self.quota.map_or(u64::MAX, |quota| room(quota, live_bytes));
        fixed
            .min(under_quota)
            .min(self.memory_bytes(live_bytes))
            .min(self.capacity_bytes(live_bytes))
    }

    /// The history takes half of the remaining capacity, which leaves the other half for bursts.
    fn capacity_bytes(self, live_bytes: u64) -> u64 {
        let room = |size: u64| (size.saturating_sub(live_bytes) / 2).max(size / 1024);
        self.memory.and(self.capacity).map_or(u64::MAX, room)
    }

    /// Keys can exceed that size, so some history remains while the capacity allows it. Paged
    /// lists and watches could not continue without it.
    fn memory_bytes(self, live_bytes: u64) -> u64 {
        self.memory.map_or(u64::MAX, |size| room(size, live_bytes).clamp(size / 8, size / 2))
    }
}

/// Returns the room for history in a store of `size`. It stays below the quota's warning level if
/// possible, and leaves room for bursts in any case.
fn room(size: u64, live_bytes: u64) -> u64 {
    (size / 4 * 3).saturating_sub(live_bytes).max(size.saturating_sub(live_bytes) / 4)
}

/// Decides when and up to which revision history is compacted.
#[derive(Debug)]
pub struct Compactor {
    retention: Retention,
    limit: HistoryLimit,
    /// Unset if the history is cut to the retention continuously.
    deferral: Option<Deferral>,
    now: u64,
    /// When the limit last cut the history shorter than the retention.
    shortened_at: Option<u64>,
    /// Revisions with the tick at which each was current, for [`Retention::Seconds`].
    samples: VecDeque<(u64, Revision)>,
    /// The last proposed revision, and when it was proposed.
    proposed: Option<(Revision, u64)>,
}

#[derive(Clone, Copy, Debug)]
pub struct HistorySize {
    pub revision: Revision,
    /// The last compacted revision.
    pub compacted: Revision,
    /// Bytes used only by history.
    pub bytes: u64,
    /// Bytes used by everything else.
    pub live_bytes: u64,
}

/// A compaction is proposed again after this time, in case the proposal was lost.
const RETRY_TICKS: u64 = 5 * TICKS_PER_SECOND;
/// The number of revisions whose sizes are added up in one tick, which takes a few milliseconds.
const MEASURED_MAX: usize = 65_536;
/// The same for the changes in those revisions. One deletion can have millions.
pub(super) const MEASURED_CHANGES_MAX: usize = 2 * MEASURED_MAX;
/// How many times the current revision is sampled per [`Retention::Seconds`] period.
const SAMPLES: u64 = 20;
/// How long the history counts as shortened after a compaction for its size.
const SHORTENED_TICKS: u64 = 600 * TICKS_PER_SECOND;

/// Yields the revisions of the history with their sizes, for [`Compactor::tick`]. After `changes_max`
/// changes, a revision counts as infinitely large, so that a compaction ends with that revision.
pub(super) fn revision_sizes(
    state: &State,
    changes_max: usize,
) -> impl Iterator<Item = (Revision, u64)> {
    let mut changes = 0;
    state.history_from(Revision(0)).map(move |record| {
        changes += record.changes.len();
        let bytes = if changes > changes_max { u64::MAX } else { record.superseded_bytes() as u64 };
        (record.revision, bytes)
    })
}

impl Compactor {
    /// Creates a compactor that keeps `retention`, and at most about `bytes_max` bytes (0: no
    /// limit).
    pub fn new(retention: Retention, bytes_max: u64) -> Self {
        Compactor::with_limit(retention, HistoryLimit { bytes_max, ..HistoryLimit::default() })
    }

    /// Creates a compactor that keeps `retention` within `limit`.
    pub fn with_limit(retention: Retention, limit: HistoryLimit) -> Self {
        let (samples, shortened_at, proposed) = (VecDeque::new(), None, None);
        Compactor { retention, limit, deferral: None, now: 0, shortened_at, samples, proposed }
    }

    /// Lets the history exceed the retention for as long as `deferral` allows.
    #[must_use]
    pub fn deferred(self, deferral: Deferral) -> Self {
        Compactor { deferral: Some(deferral), ..self }
    }

    /// Sets [`HistoryLimit::memory`], and the space that the members have. Neither shortens a
    /// configured retention.
    pub fn set_space(&mut self, store_limit: Option<u64>, space: Space) {
        self.limit.capacity = space.capacity;
        self.limit.memory = self.limit.memory.map(|own| store_limit.unwrap_or(own));
        if let Some(deferral) = &mut self.deferral {
            deferral.space = space;
        }
    }

    /// Returns whether the limit has recently cut the history shorter than the retention.
    pub fn has_shortened(&self) -> bool {
        self.shortened_at.is_some_and(|at| self.now - at < SHORTENED_TICKS)
    }

    /// Lets the history age by ticks that were not sent.
    pub fn skip_ticks(&mut self, count: u64) {
        self.now += count;
    }

    /// Handles a tick. Returns the revision to compact to, if this member should propose that.
    /// `oldest` yields the revisions of the history in order, each with the bytes that it holds.
    pub fn tick(
        &mut self,
        size: HistorySize,
        oldest: impl Iterator<Item = (Revision, u64)>,
        is_leader: bool,
    ) -> Option<Revision> {
        self.now += 1;
        let (by_mode, by_bytes) = (self.by_mode(size), self.by_bytes(size, oldest));
        if by_bytes > by_mode {
            self.shortened_at = Some(self.now);
        }
        let by_mode = match &mut self.deferral {
            Some(deferral) => {
                deferral.target(self.now, (size.bytes, size.live_bytes), by_mode, is_leader)
            }
            None => by_mode.filter(|_| is_leader),
        };
        let by_bytes = if is_leader {
            by_bytes
        } else {
            let fills_capacity = size.bytes / 3 * 2 > self.limit.capacity_bytes(size.live_bytes);
            by_bytes.filter(|_| {
                fills_capacity || self.limit.outgrows_memory(size.bytes, size.live_bytes)
            })
        };
        let target = by_mode.max(by_bytes).filter(|&to| to > size.compacted)?;
        let is_proposed =
            self.proposed.is_some_and(|(to, at)| to >= target && self.now - at < RETRY_TICKS);
        if is_proposed {
            return None;
        }
        self.proposed = Some((target, self.now));
        Some(target)
    }

    fn by_mode(&mut self, size: HistorySize) -> Option<Revision> {
        match self.retention {
            Retention::Off => None,
            Retention::Revisions(keep) => by_revisions(size.revision, size.compacted, keep),
            Retention::Seconds(keep) => self.by_seconds(size, keep),
            Retention::AtLeast(revisions, seconds) => self
                .by_seconds(size, seconds)
                .min(by_revisions(size.revision, size.compacted, revisions)),
        }
    }

    fn by_seconds(&mut self, size: HistorySize, keep: u64) -> Option<Revision> {
        let keep_ticks = keep.saturating_mul(TICKS_PER_SECOND);
        let step = (keep_ticks / SAMPLES).max(1);
        if self.samples.back().is_none_or(|&(at, _)| self.now - at >= step) {
            self.samples.push_back((self.now, size.revision));
        }
        let is_old = |&(at, _): &(u64, Revision)| self.now - at >= keep_ticks;
        // The newest old sample stays, in case its compaction is not applied.
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
        self.samples.front().filter(|sample| is_old(sample)).map(|&(_, revision)| revision)
    }

    /// Returns the revision that reduces history to 7/8 of the limit. Beyond the first
    /// [`MEASURED_MAX`] revisions, it assumes that all have the same size.
    fn by_bytes(
        &self,
        size: HistorySize,
        oldest: impl Iterator<Item = (Revision, u64)>,
    ) -> Option<Revision> {
        if !self.limit.is_exceeded(size.bytes, size.live_bytes) {
            return None;
        }
        let goal = self.limit.bytes(size.live_bytes) / 8 * 7;
        let (mut reached, mut remaining) = (size.compacted, size.bytes);
        for (revision, bytes) in oldest.take(MEASURED_MAX) {
            (reached, remaining) = (revision, remaining.saturating_sub(bytes));
            if remaining <= goal {
                return Some(reached);
            }
        }
        let keep =
            u128::from(size.revision.0 - reached.0) * u128::from(goal) / u128::from(remaining);
        Some(Revision(size.revision.0 - keep as u64))
    }
}

/// Returns the compaction that keeps `keep` revisions. It moves in steps of 10%, to avoid a log entry
/// per revision.
pub fn by_revisions(revision: Revision, compacted: Revision, keep: u64) -> Option<Revision> {
    let target = revision.0.checked_sub(keep)?;
    (target >= compacted.0 + (keep / 10).max(1)).then_some(Revision(target))
}

#[cfg(test)]
mod tests {
    use std::iter::empty;

    use super::*;
    use crate::storage::test_store::TestStore;

    #[test]
    fn a_tick_measures_a_limited_number_of_changes() {
        let mut store = TestStore::new();
        for _ in 0..10 {
            store.put("a", "value");
        }
        let size = size(11, 0, store.state.history_bytes());
        for (changes_max, expected) in [(3, 5), (100, 11)] {
            let oldest = revision_sizes(&store.state, changes_max);
            let target = Compactor::new(Retention::Off, 1).tick(size, oldest, true);
            assert_eq!(target, Some(Revision(expected)));
        }
    }

    fn size(revision: u64, compacted: u64, bytes: u64) -> HistorySize {
        HistorySize {
            revision: Revision(revision),
            compacted: Revision(compacted),
            bytes,
            live_bytes: 0,
        }
    }

    #[test]
    fn revisions_are_compacted_in_steps() {
        let mut compactor = Compactor::new(Retention::Revisions(100), 0);
        for (revision, compacted, expected) in [
            (100, 0, None),
            (105, 0, None),
            (110, 0, Some(10)),
            (115, 10, None),
            (120, 10, Some(20)),
        ] {
            let found = compactor.tick(size(revision, compacted, 0), empty(), true);
            assert_eq!(found, expected.map(Revision), "at {revision}, compacted {compacted}");
        }
    }

    #[test]
    fn recent_revisions_are_kept() {
        let mut compactor = Compactor::new(Retention::Seconds(10), 0);
        let mut compacted = 0;
        let ticks = 60 * TICKS_PER_SECOND;
        for tick in 1..=ticks {
            let revision = 1 + tick; // one revision per tick
            if let Some(to) = compactor.tick(size(revision, compacted, 0), empty(), true) {
                assert!(
                    to.0 <= revision - 10 * TICKS_PER_SECOND,
                    "{to} at {revision} is too recent"
                );
                compacted = to.0;
            }
        }
        let kept = 1 + ticks - compacted;
        assert!(kept < 12 * TICKS_PER_SECOND, "{kept} revisions are kept");
    }

    #[test]
    fn the_limit_on_bytes_overrides_the_retention() {
        let mut compactor = Compactor::new(Retention::Off, 1000);
        assert_eq!(compactor.tick(size(1001, 1, 1000), empty(), true), None);
        assert!(!compactor.has_shortened());
        assert_eq!(compactor.tick(size(1001, 1, 2000), empty(), true), Some(Revision(1001 - 437)));
        assert!(compactor.has_shortened());
    }

    #[test]
    fn the_longer_of_two_retentions_applies() {
        for (per_tick, expected) in [(1, 500..=550), (100, 10_000..=10_600)] {
            let mut compactor = Compactor::new(Retention::AtLeast(500, 10), 0);
            let mut compacted = 0;
            for revision in (1..=2000).map(|tick| tick * per_tick) {
                let target = compactor.tick(size(revision, compacted, 0), empty(), true);
                compacted = target.map_or(compacted, |to| to.0);
                assert!(compacted == 0 || expected.contains(&(revision - compacted)), "{revision}");
            }
            assert!(compacted > 0 && compactor.samples.len() <= SAMPLES as usize + 1);
        }
    }

    #[test]
    fn history_leaves_room_under_the_quota() {
        let limit =
            HistoryLimit { bytes_max: 500, quota: Some(1000), memory: None, capacity: None };
        let limits = [0, 250, 500, 800, 1000, 2000].map(|live| limit.bytes(live));
        assert_eq!(limits, [500, 500, 250, 50, 0, 0]);
    }

    #[test]
    fn history_fits_in_memory_but_does_not_vanish() {
        let limit = HistoryLimit {
            bytes_max: 5000,
            quota: Some(10_000),
            memory: Some(1000),
            capacity: None,
        };
        assert_eq!([0, 500, 1000, 2000].map(|live| limit.bytes(live)), [500, 250, 125, 125]);
    }

    #[test]
    fn only_the_default_history_gives_way_near_the_capacity() {
        let configured = HistoryLimit { capacity: Some(2048), ..HistoryLimit::default() };
        let default = HistoryLimit { memory: Some(1000), ..configured };
        assert_eq!([1000, 2000, 3000].map(|live| default.bytes(live)), [125, 24, 2]);
        assert_eq!(configured.bytes(2000), u64::MAX);
    }

    #[test]
    fn a_follower_compacts_only_for_its_own_memory() {
        for (memory, bytes, expected) in
            [(None, 9000, None), (Some(2000), 1200, None), (Some(2000), 1750, Some(51))]
        {
            let limit = HistoryLimit { bytes_max: 1000, quota: None, memory, capacity: None };
            let mut compactor = Compactor::with_limit(Retention::Revisions(10), limit);
            let found = compactor.tick(size(101, 1, bytes), empty(), false);
            assert_eq!(found, expected.map(Revision), "{bytes}");
        }
    }

    #[test]
    fn one_compaction_is_enough_for_any_mix_of_sizes() {
        // Ten revisions of 200 bytes precede or follow a thousand of one byte.
        for (large, expected) in [(1..=10, 10 + 125), (1001..=1010, 1006)] {
            let bytes = |revision| if large.contains(&revision) { 200 } else { 1 };
            let oldest = (1..=1010).map(|revision| (Revision(revision), bytes(revision)));
            let found =
                Compactor::new(Retention::Off, 1000).tick(size(1010, 0, 3000), oldest, true);
            assert_eq!(found, Some(Revision(expected)));
        }
    }

    #[test]
    fn the_leader_proposes_again_and_followers_never() {
        let mut compactor = Compactor::new(Retention::Revisions(10), 0);
        assert_eq!(compactor.tick(size(100, 1, 0), empty(), false), None);
        assert_eq!(compactor.tick(size(100, 1, 0), empty(), true), Some(Revision(90)));
        assert_eq!(compactor.tick(size(100, 1, 0), empty(), true), None, "it is proposed already");
        let again = (0..RETRY_TICKS).find_map(|_| compactor.tick(size(100, 1, 0), empty(), true));
        assert_eq!(again, Some(Revision(90)));
    }

    fn deferring(quota: Option<u64>) -> Compactor {
        Compactor::new(Retention::Revisions(10), 0).deferred(Deferral::new(quota))
    }

    #[test]
    fn revisions_are_compacted_every_five_minutes() {
        let (mut compactor, mut compactions) = (deferring(None), Vec::new());
        for tick in 1..=1000 * TICKS_PER_SECOND {
            let compacted = compactions.last().map_or(Revision(0), |&(_, to)| Revision(to));
            let size = HistorySize { revision: Revision(tick), compacted, bytes: 1, live_bytes: 1 };
            let target = compactor.tick(size, empty(), true);
            compactions.extend(target.map(|to| (tick / TICKS_PER_SECOND, to.0)));
        }
        assert_eq!(compactions, [(300, 2990), (600, 5990), (900, 8990)]);
    }

    #[test]
    fn skipped_ticks_count_toward_the_retention_and_the_schedule() {
        for (mut compactor, expected) in
            [(Compactor::new(Retention::Seconds(20), 0), 21), (deferring(None), 301)]
        {
            compactor.skip_ticks(1); // so that no tick falls on the end of an interval
            let second = (1..1000).find(|_| {
                let target = compactor.tick(size(100, 1, 0), empty(), true);
                compactor.skip_ticks(TICKS_PER_SECOND - 1);
                target.is_some()
            });
            assert_eq!(second, Some(expected));
        }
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
            let mut compactor = deferring(quota);
            compactor.set_space(None, Space { capacity, is_short });
            let (revision, compacted) = (Revision(100), Revision(0));
            let size = HistorySize { revision, compacted, bytes: 300, live_bytes };
            let target = compactor.tick(size, empty(), is_leader);
            assert_eq!(target, compacts.then_some(Revision(90)), "{row:?}");
            assert!(!compactor.has_shortened(), "{row:?}");
        }
    }
}
