//! Takes full backups of the state, verifies them, and deletes expired files.
//!
//! Each step performs whatever work is due and returns an error if the target fails; the next step
//! resumes from what the target contains. Stored files are never modified, so an interruption
//! cannot leave a partial file that looks complete.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use super::{
    ArchivedLog, LeaderState,
    files::{list, name_of, put},
    lag::BackupStatus,
};
use crate::{
    actors::background,
    metrics::Metrics,
    storage::{
        backup::{
            BackupError, BackupTarget, FileName, FileReader, archive::encode_full,
            retention::Retention,
        },
        disk::Disk,
        mvcc::State,
        state_file,
    },
    types::{ClusterId, Index, MemberId, UnixNanos},
};

/// Archives the log up to an index, unless it is archived already, and returns the archived range.
/// Returns `None` if this member is not the leader or the target fails.
pub type FlushLog = Box<dyn FnMut(Index) -> Option<ArchivedLog> + Send>;

/// Verifies a full backup by rebuilding its state from the preceding files, if there are any, and
/// comparing the two.
pub type Verifier = Box<dyn FnMut(&FileName) -> Result<(), VerifyError> + Send>;

/// The reason that a full backup could not be verified.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The verifier's process could not be run.
    #[error(transparent)]
    Spawn(#[from] io::Error),
    /// The verifier failed, with this message.
    #[error("{0}")]
    Failed(String),
}

/// The dependencies of a [`FullBackupWriter`].
pub struct FullBackupDeps {
    /// Cluster ID; prefixes backup file names.
    pub cluster: ClusterId,
    /// This member's ID.
    pub member: MemberId,
    /// The backup destination.
    pub target: Box<dyn BackupTarget>,
    /// Provides this member's state.
    pub state: LeaderState,
    /// Flushes the log archive.
    pub flush_log: FlushLog,
    /// Verifies a full backup.
    pub verify: Verifier,
    /// The disk for temporary files.
    pub disk: Arc<dyn Disk>,
    /// An existing directory for temporary files.
    pub scratch: PathBuf,
    /// The interval between full backups.
    pub full_interval: Duration,
    /// How long files are kept.
    pub retention: Retention,
    /// Updated with the latest verified full backup.
    pub status: BackupStatus,
    /// Counts uploaded bytes and failures.
    pub metrics: Arc<Metrics>,
}

/// Takes full backups; see the module documentation.
pub struct FullBackupWriter {
    deps: FullBackupDeps,
    /// The latest full backup. `None` if there is none, this member is not the leader, or it has
    /// not listed the target yet.
    newest: Option<FullBackup>,
    /// The number of consecutive full backups that failed.
    failed_backups: u32,
}

#[derive(Clone, Copy, Debug)]
struct FullBackup {
    name: FileName,
    next: NextStep,
}

/// The work that remains after a full backup has been uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    Verify,
    /// Verification failed at this time. The backup is replaced after [`RETRY_AFTER`].
    Replace(UnixNanos),
    DeleteExpired,
    Nothing,
}

/// The delay before a full backup that failed verification is replaced.
const RETRY_AFTER: Duration = Duration::from_mins(10);

impl FullBackupWriter {
    /// Creates a writer. The target is not accessed until the first [`Self::step`].
    pub fn new(deps: FullBackupDeps) -> FullBackupWriter {
        FullBackupWriter { deps, newest: None, failed_backups: 0 }
    }

    /// Returns the delay before the next step: `interval`, doubled for each consecutive failed
    /// backup. It backs off because every attempt writes the whole state to this member's disk.
    pub fn delay(&self, interval: Duration) -> Duration {
        let doubled = interval.saturating_mul(2_u32.saturating_pow(self.failed_backups));
        doubled.min(RETRY_AFTER).max(interval)
    }

    /// Performs the work that is due, and returns the latest full backup once it is verified. With
    /// `is_forced`, it always takes a new one. Returns `None` while this member is not the leader.
    pub fn step(
        &mut self,
        clock: impl Fn() -> UnixNanos,
        is_forced: bool,
    ) -> Result<Option<FileName>, BackupError> {
        if (self.deps.state)().is_none() {
            (self.newest, self.failed_backups) = (None, 0);
            self.deps.status.set_verified(None);
            return Ok(None);
        }
        self.work(clock, is_forced).inspect_err(|_| self.deps.metrics.backup.failures.inc())
    }

    fn work(
        &mut self,
        clock: impl Fn() -> UnixNanos,
        is_forced: bool,
    ) -> Result<Option<FileName>, BackupError> {
        let stored = self.flush_log(Index(0))?;
        // Read the state second, so that it is not older than the start of the archived range.
        let Some(state) = (self.deps.state)() else { return Ok(None) };
        let now = clock(); // read only now, because flushing the log may have taken a long time
        if self.newest.is_none() {
            self.newest = self.find_newest()?;
        }
        // After a clock jump, a timestamp can be far in the future.
        let age = |time: UnixNanos| Duration::from_nanos(now.0.abs_diff(time.0));
        let is_current = |backup: &FullBackup| {
            let has_failed =
                matches!(backup.next, NextStep::Replace(time) if age(time) >= RETRY_AFTER);
            let is_recent = age(backup.name.time) < self.deps.full_interval;
            stored.follows(&backup.name) && is_recent && !has_failed && !is_forced
        };
        let mut backup = if let Some(backup) = self.newest.filter(is_current) {
            backup
        } else {
            let name = name_of(&state, self.deps.cluster, stored.generation, now);
            self.upload(&state, &name).inspect_err(|_| self.failed_backups += 1)?;
            self.failed_backups = 0;
            FullBackup { name, next: NextStep::Verify }
        };
        drop(state); // holding it would pin every version overwritten during verification
        self.newest = Some(backup);
        if backup.next == NextStep::Verify {
            // Verification replays the preceding files, so they must reach this backup.
            self.flush_log(backup.name.last)?;
            self.newest = Some(FullBackup { next: NextStep::Replace(now), ..backup });
            let verified = (self.deps.verify)(&backup.name);
            self.deps.status.set_verified(verified.is_ok().then_some(backup.name));
            verified.map_err(|error| {
                BackupError::Corrupt(backup.name.to_string(), error.to_string())
            })?;
            backup.next = NextStep::DeleteExpired;
            self.newest = Some(backup);
        }
        if backup.next == NextStep::DeleteExpired {
            let marker = backup.name.verified_marker();
            self.deps.target.put(&marker, &mut io::empty()).map_err(BackupError::of(&marker))?;
            self.delete_expired(now)?;
            self.newest = Some(FullBackup { next: NextStep::Nothing, ..backup });
        }
        if let NextStep::Replace(_) = backup.next {
            return Err(BackupError::Corrupt(
                backup.name.to_string(),
                "verification failed".into(),
            ));
        }
        Ok(Some(backup.name))
    }

    /// Finds the latest full backup in the target. The previous leader may not have verified it.
    fn find_newest(&mut self) -> Result<Option<FullBackup>, BackupError> {
        let names = self.deps.target.list().map_err(BackupError::of("listing backup files"))?;
        let files = names.iter().filter_map(|name| FileName::parse(name));
        let newest = files.filter(|name| name.cluster == self.deps.cluster && name.is_full()).max();
        let verified = newest.filter(|name| names.contains(&name.verified_marker()));
        self.deps.status.set_verified(verified);
        let next = if verified.is_some() { NextStep::Nothing } else { NextStep::Verify };
        Ok(newest.map(|name| FullBackup { name, next }))
    }

    /// Archives the log at least up to `up_to`.
    fn flush_log(&mut self, up_to: Index) -> Result<ArchivedLog, BackupError> {
        let stored = (self.deps.flush_log)(up_to);
        stored.filter(|stored| stored.last >= up_to).ok_or(BackupError::LogNotArchived)
    }

    /// Writes `state` to a temporary file and uploads it as a full backup.
    fn upload(&mut self, state: &State, name: &FileName) -> Result<(), BackupError> {
        let FullBackupDeps { disk, scratch, cluster, member, target, metrics, .. } = &mut self.deps;
        let path = name.snapshot().path(scratch);
        let meta = state_file::meta_of(state, *cluster, *member);
        state_file::save_with(disk, scratch, &meta, state, &mut background::pauses())?;
        let file = disk.open_read_only(&path)?;
        let content = encode_full(FileReader::new(file));
        let stored = put(&mut **target, name, content, &metrics.backup.bytes);
        disk.remove(&path)?;
        stored?;
        tracing::info!(revision = %name.revision, "stored a full backup");
        Ok(())
    }

    fn delete_expired(&mut self, now: UnixNanos) -> Result<(), BackupError> {
        let catalog = list(&mut *self.deps.target, self.deps.cluster)?;
        // A forward clock jump must not expire everything, so assume that at most two intervals
        // have passed since the previous full backup.
        let Some(before) = catalog.chains.iter().nth_back(1) else { return Ok(()) };
        let intervals = (self.deps.full_interval.as_nanos() as u64).saturating_mul(2);
        let now = now.min(UnixNanos(before.full.time.0.saturating_add(intervals)));
        for name in self.deps.retention.expired(&catalog, now) {
            let marker = name.is_full().then(|| name.verified_marker());
            for file in marker.into_iter().chain([name.to_string()]) {
                self.deps.target.delete(&file).map_err(BackupError::of(&file))?;
            }
        }
        Ok(())
    }
}
