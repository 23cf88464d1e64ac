//! Store metrics: how long batches take to apply and what they change.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{clock::unix_seconds, metrics::Metrics, storage::mvcc::State, types::MemberId};

/// Measures how long batches take, and logs slow ones.
pub struct ApplyTimer {
    /// The metrics to update.
    pub metrics: Arc<Metrics>,
    /// `--warning-apply-duration`.
    pub warn_after: Duration,
}

impl ApplyTimer {
    /// Starts a measurement.
    #[allow(clippy::disallowed_methods, reason = "measures work; no decision depends on it")]
    pub(super) fn start() -> Instant {
        Instant::now()
    }

    /// Records the duration and entry count of a batch.
    pub(super) fn batch_applied(&self, started: Instant, entries: usize) {
        let took = ApplyTimer::start().saturating_duration_since(started);
        self.metrics.apply_seconds.observe(took.as_secs_f64());
        if took > self.warn_after {
            self.metrics.slow_applies.inc();
            tracing::warn!(?took, entries, "apply request took too long");
        }
    }

    /// Records that `after` was published in place of `before`.
    pub(super) fn state_published(&self, started: Instant, before: &State, after: &State) {
        let took = ApplyTimer::start().saturating_duration_since(started);
        self.metrics.backend_commit_seconds.observe(took.as_secs_f64());
        let (mut puts, mut put_bytes, mut deletes, mut revisions) = (0, 0, 0, 0);
        for record in after.history_from(before.revision.next()) {
            let written = record.changes.iter().filter_map(|change| change.after.as_ref());
            let (put, bytes) = written.fold((0, 0), |(n, bytes), key| (n + 1, bytes + key.len()));
            puts += put;
            put_bytes += bytes;
            deletes += record.changes.len() - put;
            revisions += 1;
        }
        let freed = (before.history_len() + revisions).saturating_sub(after.history_len());
        self.metrics.mvcc_puts.inc_by(puts as u64);
        self.metrics.mvcc_put_bytes.add(put_bytes as i64);
        self.metrics.mvcc_deletes.inc_by(deletes as u64);
        self.metrics.compacted_revisions.inc_by(freed as u64);
        if before.compacted != after.compacted {
            self.metrics.compactions.begin(unix_seconds());
        }
        if self.metrics.compactions.is_running() && !after.has_revisions_to_free() {
            self.metrics.compactions.end();
        }
    }

    /// Counts the learners in `before` that are voters in `after`.
    pub(super) fn count_promotions(&self, before: &State, after: &State) {
        let votes = |id: &MemberId| after.membership().voters().any(|voter| voter == *id);
        let promoted = before.membership().learners().filter(votes).count();
        self.metrics.learners_promoted.inc_by(promoted as u64);
    }
}
