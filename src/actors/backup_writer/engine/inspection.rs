//! Schedules the surveys and checks of the destination, and acts on what they find.

use std::sync::Arc;

use super::{
    BackupEngine, CHECK_INTERVAL_MIN, LogJob, Phase,
    contract::{BackupEffect, Finding, Job, Observation, Problem},
    session::Session,
};
use crate::{
    storage::backup::{BackupError, FileName, Listing, lineage::Lineage},
    types::Index,
};

/// The average number of files that are listed per check. A longer history is listed less often,
/// and the checks in between probe only the first and last file of the latest chain.
const FILES_PER_CHECK: usize = 24;

impl BackupEngine {
    pub(super) fn due_check(&self, now: &Observation) -> Option<Job> {
        let is_due = now.uptime >= self.check_at;
        match &self.phase {
            Phase::Following(observer) => {
                let is_urgent = observer.unchecked_file().is_some()
                    || observer.deadline(self.tolerance()).is_some_and(|at| now.uptime >= at);
                let is_urgent = is_urgent && !self.problems.has(Problem::Destination);
                (is_due || is_urgent).then(|| observer.next_job())
            }
            _ if !is_due => None,
            // The survey must see this member's own files.
            Phase::Surveying => self.pending.is_empty().then_some(Job::Survey),
            Phase::Comparing(_) => None,
            Phase::Blocked(end) => Some(Job::Probe(vec![*end])),
            Phase::Writing(session) => Some(match session.chain_ends() {
                ends if ends.is_empty() => Job::List(session.collected()),
                _ if now.uptime >= self.list_at => Job::List(Index(0)),
                ends => Job::Probe(ends),
            }),
        }
    }

    pub(super) fn fail_inspection(&mut self, now: &Observation, error: &BackupError) {
        match &mut self.phase {
            Phase::Comparing(_) => self.phase = Phase::Surveying,
            Phase::Following(observer) => observer.forget(),
            _ => {}
        }
        self.check_at = now.uptime + self.retry_delay();
        self.fail(now, Problem::Destination, error.to_string());
    }

    pub(super) fn apply_finding(&mut self, now: &Observation, job: &LogJob, finding: Finding) {
        if let Finding::Surveyed(Some(listing)) | Finding::Listed(Index(0), listing) = &finding {
            self.file_count = listing.catalog.files.len();
            let checks = (self.file_count / FILES_PER_CHECK) as u32;
            self.list_at = now.uptime + self.check_interval().saturating_mul(checks);
        }
        let tolerance = self.tolerance();
        match (&mut self.phase, finding) {
            (Phase::Following(observer), Finding::Listed(_, listing)) => {
                observer.listed(&listing, job.started, tolerance);
            }
            (Phase::Following(observer), Finding::Probed(false)) => observer.forget(),
            (Phase::Following(observer), Finding::KeyChecked(file, mismatch)) => {
                observer.checked_key(file);
                match mismatch {
                    Some(error) => self.fail(now, Problem::KeyMismatch, error),
                    None => self.problems.resolve(Problem::KeyMismatch),
                }
            }
            (Phase::Surveying, Finding::Surveyed(None)) => {
                self.check_at = now.uptime + self.retry_delay().min(CHECK_INTERVAL_MIN);
            }
            (Phase::Surveying, Finding::Surveyed(Some(listing))) => {
                let Some(end) = listing.catalog.files.last().map(|file| file.last) else {
                    return self.adopt(now, &listing, Lineage::Continues);
                };
                self.phase = Phase::Comparing(Arc::new(listing));
                if end <= now.state.applied_index {
                    self.effects.push(BackupEffect::ReadLog { from: end, to: end });
                } else {
                    self.add_entries(now, None);
                }
            }
            (Phase::Comparing(_), Finding::Compared(listing, lineage)) => {
                self.adopt(now, &listing, lineage);
            }
            (Phase::Blocked(_), Finding::Probed(false)) => self.start_over(),
            (Phase::Writing(session), finding) => {
                // A newer full backup makes the old files expire, possibly during the check.
                let full_of =
                    |restorable: Option<(FileName, Index)>| restorable.map(|(full, _)| full);
                let is_current = full_of(job.restorable) == full_of(session.restorable());
                let is_intact = match (finding, job.restorable.filter(|_| is_current)) {
                    (Finding::Probed(exist), Some(_)) => exist,
                    (Finding::Listed(_, listing), Some(expected)) => {
                        session.is_intact(&listing.catalog, expected)
                    }
                    _ => true,
                };
                if !is_intact {
                    tracing::warn!("backup files are missing or superseded; repairing the backup");
                    self.failures += 1;
                    self.start_over();
                }
            }
            _ => {}
        }
    }

    /// Starts writing to the surveyed destination, unless it belongs to another cluster.
    fn adopt(&mut self, now: &Observation, listing: &Listing, lineage: Lineage) {
        let applied = now.state.applied_index;
        // A copy of this cluster that is also running would otherwise alternate with it forever.
        let is_contested =
            self.diverged_at.is_some_and(|at| now.uptime < at + self.options.backoff_max);
        let next_generation = |end: &FileName| {
            Session::after(self.options, end.generation.saturating_add(1), applied)
        };
        let end = listing.catalog.files.last();
        // A generation that another writer started during this term is not this member's history.
        let is_superseded = self.generation.zip(end).is_some_and(|(own, end)| end.generation > own);
        let corrupt = self.corrupt.take().filter(|it| Some(it.0) == end.map(|end| end.generation));
        let lineage = match (lineage, corrupt) {
            (Lineage::Continues | Lineage::Unreadable(_) | Lineage::Raised, _) if is_superseded => {
                Lineage::RolledBack
            }
            (Lineage::Continues, Some((_, error))) => Lineage::Unreadable(error),
            (lineage, _) => lineage,
        };
        let session = match (lineage, end) {
            (Lineage::Continues, _) | (_, None) => Session::resume(self.options, listing, now),
            (Lineage::Unreadable(error), Some(end)) => {
                tracing::warn!(
                    error,
                    "the existing backup is corrupt, or cannot be read with this member's \
                     backup-key-file setting; starting a new full backup"
                );
                next_generation(end)
            }
            (Lineage::Raised, Some(end)) => {
                tracing::info!(
                    file = %end,
                    "the revision has been raised since the backup's last file; starting a new \
                     full backup"
                );
                self.diverged_at = Some(now.uptime);
                next_generation(end)
            }
            (Lineage::RolledBack, Some(end)) if !is_contested => {
                tracing::warn!(
                    file = %end,
                    "backup does not match this member's log (was it started from older data?); \
                     starting a new full backup"
                );
                self.diverged_at = Some(now.uptime);
                next_generation(end)
            }
            (Lineage::RolledBack | Lineage::Unrelated, Some(end)) => {
                self.phase = Phase::Blocked(*end);
                let error = format!(
                    "the destination holds the backup of another cluster with the same ID, up to \
                     revision {}; nothing is written there. If this cluster has lost its data, \
                     restore that backup. Otherwise, change backup-to or move the directory {:016x} \
                     out of the destination",
                    end.revision, end.cluster.0
                );
                return self.fail(now, Problem::Unrelated, error);
            }
        };
        self.problems.resolve(Problem::Unrelated);
        if session.completed_full().is_some() {
            self.problems.resolve(Problem::FullBackup);
            self.problems.resolve(Problem::Verification);
        }
        self.generation = Some(session.generation());
        self.phase = Phase::Writing(Box::new(session));
    }
}
