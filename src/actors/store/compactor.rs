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
}

/// Decides when and up to which revision history is compacted.
#[derive(Debug)]
pub struct Compactor {
    retention: Retention,
    bytes_max: u64,
    now: u64,
    /// Revisions with the tick at which each was current, for [`Retention::Seconds`].
    samples: VecDeque<(u64, Revision)>,
    /// The last proposed revision, and when it was proposed.
    proposed: Option<(Revision, u64)>,
}

/// The size of the history.
#[derive(Clone, Copy, Debug)]
pub struct HistorySize {
    /// The current revision.
    pub revision: Revision,
    /// The last compacted revision.
    pub compacted: Revision,
    /// Bytes used only by history.
    pub bytes: u64,
}

/// A compaction is proposed again after this time, in case the proposal was lost.
const RETRY_TICKS: u64 = 5 * TICKS_PER_SECOND;
/// How many times the current revision is sampled per [`Retention::Seconds`] period.
const SAMPLES: u64 = 20;

impl Compactor {
    /// Creates a compactor that keeps `retention`, and at most about `bytes_max` bytes (0: no
    /// limit).
    pub fn new(retention: Retention, bytes_max: u64) -> Self {
        Compactor { retention, bytes_max, now: 0, samples: VecDeque::new(), proposed: None }
    }

    /// Handles a tick. Returns the revision to compact to, if compaction is due and this member is
    /// the leader.
    pub fn tick(&mut self, size: HistorySize, is_leader: bool) -> Option<Revision> {
        self.now += 1;
        let by_mode = self.by_mode(size);
        let target = by_mode.max(self.by_bytes(size)).filter(|&to| to > size.compacted)?;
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
            Retention::Revisions(keep) => {
                // Compact in steps of 10%, to avoid a log entry per revision.
                let target = size.revision.0.checked_sub(keep)?;
                (target >= size.compacted.0 + (keep / 10).max(1)).then_some(Revision(target))
            }
            Retention::Seconds(keep) => {
                let keep_ticks = keep.saturating_mul(TICKS_PER_SECOND);
                let step = (keep_ticks / SAMPLES).max(1);
                if self.samples.back().is_none_or(|&(at, _)| self.now - at >= step) {
                    self.samples.push_back((self.now, size.revision));
                }
                let mut target = None;
                while let Some(&(at, revision)) = self.samples.front()
                    && self.now - at >= keep_ticks
                {
                    target = Some(revision);
                    if self.samples.len() == 1 || revision > size.compacted {
                        break; // it is needed until the compaction is applied
                    }
                    self.samples.pop_front();
                }
                target
            }
        }
    }

    /// Returns the revision that reduces history to 75% of the limit, assuming all revisions have
    /// the same size.
    fn by_bytes(&self, size: HistorySize) -> Option<Revision> {
        if self.bytes_max == 0 || size.bytes <= self.bytes_max {
            return None;
        }
        let revisions = size.revision.0 - size.compacted.0;
        let keep =
            u128::from(revisions) * u128::from(self.bytes_max) * 3 / 4 / u128::from(size.bytes);
        Some(Revision(size.revision.0 - keep as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(revision: u64, compacted: u64, bytes: u64) -> HistorySize {
        HistorySize { revision: Revision(revision), compacted: Revision(compacted), bytes }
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
        assert_eq!(compactor.tick(size(1001, 1, 2000), true), Some(Revision(1001 - 375)));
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
