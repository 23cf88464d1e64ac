//! Logs that the size limit discards the versions of tracked keys.

use callboard_common::activity::encode_key;

use super::TICKS_PER_SECOND;
use crate::storage::mvcc::{State, kept::KeptVersions};

/// The minimum time between two warnings.
const QUIET_TICKS: u64 = 600 * TICKS_PER_SECOND;

/// Limits the warnings, because every write to a full set of versions discards some.
pub(super) struct DiscardLog {
    reported: u64,
    quiet_ticks: u64,
}

impl DiscardLog {
    /// Creates a log that ignores what `state` has discarded so far.
    pub(super) fn new(state: &State) -> DiscardLog {
        DiscardLog { reported: state.kept().map_or(0, KeptVersions::discarded), quiet_ticks: 0 }
    }

    pub(super) fn skip_ticks(&mut self, count: u64) {
        self.quiet_ticks = self.quiet_ticks.saturating_sub(count);
    }

    pub(super) fn tick(&mut self, state: &State) {
        self.quiet_ticks = self.quiet_ticks.saturating_sub(1);
        let Some(kept) = state.kept().filter(|_| self.quiet_ticks == 0) else { return };
        // The count starts again in a peer's snapshot.
        let versions = kept.discarded().saturating_sub(self.reported);
        self.reported = kept.discarded();
        if versions > 0 {
            self.quiet_ticks = QUIET_TICKS;
            tracing::warn!(
                versions,
                largest_prefix =
                    kept.largest_prefix().map(|at| encode_key(&kept.prefixes()[at].prefix)),
                "the size limit has discarded versions of tracked keys; see `callboard track`"
            );
        }
    }
}
