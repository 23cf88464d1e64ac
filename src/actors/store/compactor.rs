//! Schedules automatic history compaction, based on etcd's `--auto-compaction-*` options and a size
//! limit.
//!
//! The leader makes the decision; the compaction itself is a command in the log.

use std::collections::VecDeque;

use super::TICKS_PER_SECOND;
use crate::types::Revision;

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
}

impl HistoryLimit {
    /// Returns whether a history of `bytes` is too large next to `live_bytes` of other data.
    pub fn is_exceeded(self, bytes: u64, live_bytes: u64) -> bool {
        bytes > self.bytes(live_bytes)
    }

    fn bytes(self, live_bytes: u64) -> u64 {
        let fixed = if self.bytes_max == 0 { u64::MAX } else { self.bytes_max };
        // Stay below the quota's warning level if possible, and leave room for bursts in any case.
        let room = |quota: u64| {
            (quota / 4 * 3).saturating_sub(live_bytes).max(quota.saturating_sub(live_bytes) / 4)
        };
        fixed.min(self.quota.map_or(u64::MAX, room))
    }
}

/// Decides when and up to which revision history is compacted.
#[derive(Debug)]
pub struct Compactor {
    retention: Retention,
    limit: HistoryLimit,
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
/// How many times the current revision is sampled per [`Retention::Seconds`] period.
const SAMPLES: u64 = 20;
/// How long the history counts as shortened after a compaction for its size.
const SHORTENED_TICKS: u64 = 600 * TICKS_PER_SECOND;

impl Compactor {
    /// Creates a compactor that keeps `retention`, and at most about `bytes_max` bytes (0: no
    /// limit).
    pub fn new(retention: Retention, bytes_max: u64) -> Self {
        Compactor::with_limit(retention, HistoryLimit { bytes_max, quota: None })
    }

    /// Creates a compactor that keeps `retention` within `limit`.
    pub fn with_limit(retention: Retention, limit: HistoryLimit) -> Self {
        let (samples, shortened_at, proposed) = (VecDeque::new(), None, None);
        Compactor { retention, limit, now: 0, shortened_at, samples, proposed }
    }

    /// Returns whether the limit has recently cut the history shorter than the retention.
    pub fn has_shortened(&self) -> bool {
        self.shortened_at.is_some_and(|at| self.now - at < SHORTENED_TICKS)
    }

    /// Handles a tick. Returns the revision to compact to, if compaction is due and this member is
    /// the leader.
    pub fn tick(&mut self, size: HistorySize, is_leader: bool) -> Option<Revision> {
        self.now += 1;
        let (by_mode, by_bytes) = (self.by_mode(size), self.by_bytes(size));
        if by_bytes > by_mode {
            self.shortened_at = Some(self.now);
        }
        let target = by_mode.max(by_bytes).filter(|&to| to > size.compacted)?;
        let is_proposed =
            self.proposed.is_some_and(|(to, at)| to >= target && self.now - at < RETRY_TICKS);
        if !is_leader || is_proposed {
            return None;
        }
        self.proposed = Some((target, self.now));
        Some(target)
    }

    fn by_mode(&mut self, size: HistorySize) -> Option<Revision> {
        match self.retention {
            Retention::Off => None,
            Retention::Revisions(keep) => by_revisions(size, keep),
            Retention::Seconds(keep) => self.by_seconds(size, keep),
            Retention::AtLeast(revisions, seconds) => {
                self.by_seconds(size, seconds).min(by_revisions(size, revisions))
            }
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

    /// Returns the revision that reduces history to 7/8 of the limit, assuming all revisions have
    /// the same size.
    fn by_bytes(&self, size: HistorySize) -> Option<Revision> {
        if !self.limit.is_exceeded(size.bytes, size.live_bytes) {
            return None;
        }
        let revisions = u128::from(size.revision.0 - size.compacted.0);
        let keep = revisions * u128::from(self.limit.bytes(size.live_bytes) / 8 * 7)
            / u128::from(size.bytes);
        Some(Revision(size.revision.0 - keep as u64))
    }
}

/// Compacts in steps of 10%, to avoid a log entry per revision.
fn by_revisions(size: HistorySize, keep: u64) -> Option<Revision> {
    let target = size.revision.0.checked_sub(keep)?;
    (target >= size.compacted.0 + (keep / 10).max(1)).then_some(Revision(target))
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let found = compactor.tick(size(revision, compacted, 0), true);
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
            if let Some(to) = compactor.tick(size(revision, compacted, 0), true) {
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
        assert_eq!(compactor.tick(size(1001, 1, 1000), true), None);
        assert!(!compactor.has_shortened());
        assert_eq!(compactor.tick(size(1001, 1, 2000), true), Some(Revision(1001 - 437)));
        assert!(compactor.has_shortened());
    }

    #[test]
    fn the_longer_of_two_retentions_applies() {
        for (per_tick, expected) in [(1, 500..=550), (100, 10_000..=10_600)] {
            let mut compactor = Compactor::new(Retention::AtLeast(500, 10), 0);
            let mut compacted = 0;
            for revision in (1..=2000).map(|tick| tick * per_tick) {
                let target = compactor.tick(size(revision, compacted, 0), true);
                compacted = target.map_or(compacted, |to| to.0);
                assert!(compacted == 0 || expected.contains(&(revision - compacted)), "{revision}");
            }
            assert!(compacted > 0 && compactor.samples.len() <= SAMPLES as usize + 1);
        }
    }

    #[test]
    fn history_leaves_room_under_the_quota() {
        let limit = HistoryLimit { bytes_max: 500, quota: Some(1000) };
        let limits = [0, 250, 500, 800, 1000, 2000].map(|live| limit.bytes(live));
        assert_eq!(limits, [500, 500, 250, 50, 0, 0]);
    }

    #[test]
    fn the_leader_proposes_again_and_followers_never() {
        let mut compactor = Compactor::new(Retention::Revisions(10), 0);
        assert_eq!(compactor.tick(size(100, 1, 0), false), None);
        assert_eq!(compactor.tick(size(100, 1, 0), true), Some(Revision(90)));
        assert_eq!(compactor.tick(size(100, 1, 0), true), None, "it is proposed already");
        let again = (0..RETRY_TICKS).find_map(|_| compactor.tick(size(100, 1, 0), true));
        assert_eq!(again, Some(Revision(90)));
    }
}
