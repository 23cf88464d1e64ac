//! Measures the backup lag: how much data would be lost if all members were lost. It runs
//! separately from the upload threads, which can hang in a call to the target.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::ArchivedLog;
use crate::{storage::backup::FileName, types::Index};

/// The maximum number of samples. Further samples are merged into the last one, which can overstate
/// the lag but never understates it.
const SAMPLES_MAX: usize = 3600;
/// How far the lag may exceed `backup-interval` before the first warning.
const TOLERATED_SECONDS: u64 = 60;

/// The upload progress of both threads. Clones share the same status.
#[derive(Clone, Debug, Default)]
pub struct BackupStatus(Arc<Mutex<StoredFiles>>);

#[derive(Debug, Default)]
struct StoredFiles {
    log: Option<ArchivedLog>,
    verified: Option<FileName>,
}

impl BackupStatus {
    /// Returns the last restorable entry, or `None` if the archived log does not continue a
    /// verified full backup.
    pub fn restorable(&self) -> Option<Index> {
        let files = self.lock();
        let (log, backup) = files.log.zip(files.verified)?;
        log.follows(&backup).then_some(log.last)
    }

    pub(super) fn set_log(&self, log: Option<ArchivedLog>) {
        self.lock().log = log;
    }

    pub(super) fn set_verified(&self, backup: Option<FileName>) {
        self.lock().verified = backup;
    }

    fn lock(&self) -> MutexGuard<'_, StoredFiles> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tracks the age of the oldest change that is not restorable yet.
#[derive(Debug)]
pub struct LagTimer {
    now_seconds: u64,
    /// Applied indexes that are not restorable yet, each with the second it was first seen.
    samples: VecDeque<(Index, u64)>,
    tolerated_seconds: u64,
    warn_at_seconds: u64,
}

impl LagTimer {
    /// Creates a timer for a backup that uploads the log once per `interval`.
    pub fn new(interval: Duration) -> LagTimer {
        let tolerated_seconds = interval.as_secs() + TOLERATED_SECONDS;
        LagTimer {
            now_seconds: 0,
            samples: VecDeque::new(),
            tolerated_seconds,
            warn_at_seconds: tolerated_seconds,
        }
    }

    /// Advances the timer by one second and returns the lag in seconds. Logs a warning when the lag
    /// exceeds the tolerance, and again each time it doubles. `applied` is `None` while this member
    /// is not the leader.
    pub fn tick(&mut self, applied: Option<Index>, restorable: Option<Index>) -> u64 {
        self.now_seconds += 1;
        match applied {
            None => self.samples.clear(),
            Some(applied) if self.samples.len() == SAMPLES_MAX => {
                self.samples[SAMPLES_MAX - 1].0 = applied;
            }
            Some(applied) => self.samples.push_back((applied, self.now_seconds)),
        }
        self.samples.retain(|(index, _)| Some(*index) > restorable);
        let lag_seconds = self.samples.front().map_or(0, |(_, seen)| self.now_seconds - seen);
        if lag_seconds >= self.warn_at_seconds {
            tracing::warn!(
                lag_seconds,
                "backup is lagging; the latest changes cannot be restored from it"
            );
            self.warn_at_seconds = 2 * lag_seconds;
        } else if lag_seconds < self.tolerated_seconds {
            self.warn_at_seconds = self.tolerated_seconds;
        }
        lag_seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_unarchived_entry() {
        let mut timer = LagTimer::new(Duration::from_secs(10));
        for (applied, restorable, expected) in [
            (Some(5), None, 0),
            (Some(5), None, 1),
            (Some(7), Some(4), 2),
            (Some(9), Some(5), 1),
            (Some(9), Some(9), 0),
            (Some(10), Some(9), 0),
            (Some(10), Some(9), 1),
            (None, Some(9), 0),
        ] {
            assert_eq!(timer.tick(applied.map(Index), restorable.map(Index)), expected);
        }
        for second in 0..SAMPLES_MAX as u64 + 10 {
            assert_eq!(timer.tick(Some(Index(second)), None), second);
        }
        assert_eq!(timer.samples.len(), SAMPLES_MAX);
    }
}
