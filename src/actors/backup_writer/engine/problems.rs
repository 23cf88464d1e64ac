//! The current problems of the backup. Each is logged when it begins and then periodically, rather
//! than on every attempt.

use std::{collections::BTreeMap, time::Duration};

use super::contract::Problem;

/// How often a persistent problem is logged again, with its current cause.
const REPEAT_INTERVAL: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(super) struct Problems {
    /// Each problem with the time when it was last logged.
    logged_at: BTreeMap<Problem, Duration>,
}

impl Problems {
    pub(super) fn has(&self, problem: Problem) -> bool {
        self.logged_at.contains_key(&problem)
    }

    pub(super) fn has_any(&self, problems: &[Problem]) -> bool {
        problems.iter().any(|problem| self.has(*problem))
    }

    /// Records a problem and its cause.
    pub(super) fn raise(&mut self, problem: Problem, error: &str, now: Duration) {
        if !self.is_due(problem, now) {
            return;
        }
        match problem {
            Problem::LocalDisk if self.has(problem) => {}
            Problem::LocalDisk => tracing::warn!(
                "the backup directory is on a local disk and will be lost with this host; if it \
                 should be on another file system, mount that"
            ),
            Problem::NotShared => tracing::warn!(
                "the latest changes are missing from this member's backup destination; either \
                 backup-to is not the same storage on all members, or the leader's backup is failing"
            ),
            Problem::KeyMismatch => tracing::warn!(
                error,
                "cannot read the leader's backup; all members need the same backup-key-file"
            ),
            Problem::Retention => tracing::warn!(error, "cannot delete expired backup files"),
            _ => tracing::error!(error, "backup failed; retrying"),
        }
        self.logged_at.insert(problem, now);
    }

    /// Records that the backup is lagging.
    pub(super) fn raise_lag(&mut self, lag_seconds: u64, now: Duration) {
        if self.is_due(Problem::Lagging, now) {
            tracing::warn!(
                lag_seconds,
                "backup is lagging; the latest changes cannot be restored from it"
            );
            self.logged_at.insert(Problem::Lagging, now);
        }
    }

    /// Records that a problem is solved.
    pub(super) fn resolve(&mut self, problem: Problem) {
        let was_present = self.logged_at.remove(&problem).is_some();
        let is_healthy = self.logged_at.keys().all(|other| *other == Problem::LocalDisk);
        if was_present && is_healthy && problem != Problem::LocalDisk {
            tracing::info!("backup recovered");
        }
    }

    /// Forgets the problems that only applied to this member's previous role.
    pub(super) fn change_role(&mut self) {
        self.logged_at.retain(|problem, _| {
            matches!(
                problem,
                Problem::Destination | Problem::Upload | Problem::KeyFile | Problem::LocalDisk
            )
        });
    }

    fn is_due(&self, problem: Problem, now: Duration) -> bool {
        self.logged_at.get(&problem).is_none_or(|logged| now >= *logged + REPEAT_INTERVAL)
    }
}
