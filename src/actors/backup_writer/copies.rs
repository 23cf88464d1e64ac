//! Takes full backups of the state, verifies them, and deletes expired files.
//!
//! Each step performs whatever work is due and returns an error if the target fails; the next step
//! resumes from what the target contains. Stored files are never modified, so an interruption
//! cannot leave a partial file that looks complete.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use super::{
    LeadingState,
    changes::StoredLog,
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
pub type LogStorer = Box<dyn FnMut(Index) -> Option<StoredLog> + Send>;

/// Verifies a full backup by rebuilding its state from the preceding files, if there are any, and
/// comparing the two.
pub type CopyVerifier = Box<dyn FnMut(&FileName) -> Result<(), String> + Send>;

/// The dependencies of a [`FullBackupWriter`].
pub struct CopyDeps {
    /// Cluster ID; prefixes backup file names.
    pub cluster: ClusterId,
    /// This member's ID.
    pub member: MemberId,
    /// The backup destination.
    pub target: Box<dyn BackupTarget>,
    /// Provides this member's state.
    pub state: LeadingState,
    /// Flushes the log archive.
    pub store_log: LogStorer,
    /// Verifies a full backup.
    pub verify: CopyVerifier,
    /// The disk for temporary files.
    pub disk: Arc<dyn Disk>,
    /// An existing directory for temporary files.
    pub scratch: PathBuf,
    /// The interval between full backups.
    pub copy_interval: Duration,
    /// How long files are kept.
    pub retention: Retention,
    /// Updated with the latest verified full backup.
    pub status: BackupStatus,
    /// Counts uploaded bytes and failures.
    pub metrics: Arc<Metrics>,
}

/// Takes full backups; see the module documentation.
pub struct CopyWriter {
    deps: CopyDeps,
    /// The latest full backup. `None` if there is none, this member is not the leader, or it has
    /// not listed the target yet.
    newest: Option<Copy>,
    /// The number of consecutive full backups that failed.
    failed_copies: u32,
}

#[derive(Clone, Copy, Debug)]
struct Copy {
    name: FileName,
    next: NextStep,
}

/// The work that remains after a full backup has been uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    Verify,
    /// Verification failed at this time. The backup is replaced after [`RETRY_AFTER`].
    Replace(UnixNanos),
    RemoveOutdated,
    Nothing,
}

/// The delay before a full backup that failed verification is replaced.
const RETRY_AFTER: Duration = Duration::from_mins(10);

impl CopyWriter {
    /// Creates a writer. The target is not accessed until the first [`Self::step`].
    pub fn new(deps: CopyDeps) -> CopyWriter {
        CopyWriter { deps, newest: None, failed_copies: 0 }
    }

    /// Returns the delay before the next step: `interval`, doubled for each consecutive failed
    /// backup. It backs off because every attempt writes the whole state to this member's disk.
    pub fn pause(&self, interval: Duration) -> Duration {
        let doubled = interval.saturating_mul(2_u32.saturating_pow(self.failed_copies));
        doubled.min(RETRY_AFTER).max(interval)
    }

    /// Performs the work that is due, and returns the latest full backup once it is verified. With
    /// `is_forced`, it always takes a new one. Returns `None` while this member is not the leader.
    pub fn step(
        &mut self,
        clock: impl Fn() -> UnixNanos,
        wants_copy: bool,
    ) -> Result<Option<FileName>, BackupError> {
        if (self.deps.state)().is_none() {
            (self.newest, self.failed_copies) = (None, 0);
            self.deps.status.set_verified_copy(None);
            return Ok(None);
        }
        self.work(clock, wants_copy).inspect_err(|_| self.deps.metrics.backup.failures.inc())
    }

    fn work(
        &mut self,
        clock: impl Fn() -> UnixNanos,
        wants_copy: bool,
    ) -> Result<Option<FileName>, BackupError> {
        let stored = self.store_log(Index(0))?;
        // Read the state second, so that it is not older than the start of the archived range.
        let Some(state) = (self.deps.state)() else { return Ok(None) };
        let now = clock(); // read only now, because flushing the log may have taken a long time
        if self.newest.is_none() {
            self.newest = self.find_newest()?;
        }
        // After a clock jump, a timestamp can be far in the future.
        let age = |time: UnixNanos| Duration::from_nanos(now.0.abs_diff(time.0));
        let is_current = |copy: &Copy| {
            let has_failed =
                matches!(copy.next, NextStep::Replace(time) if age(time) >= RETRY_AFTER);
            let is_recent = age(copy.name.time) < self.deps.copy_interval;
            stored.follows(&copy.name) && is_recent && !has_failed && !wants_copy
        };
        let mut copy = if let Some(copy) = self.newest.filter(is_current) {
            copy
        } else {
            let name = name_of(&state, self.deps.cluster, stored.generation, now);
            self.copy_state(&state, &name).inspect_err(|_| self.failed_copies += 1)?;
            self.failed_copies = 0;
            Copy { name, next: NextStep::Verify }
        };
        drop(state); // holding it would pin every version overwritten during verification
        self.newest = Some(copy);
        if copy.next == NextStep::Verify {
            // Verification replays the preceding files, so they must reach this backup.
            self.store_log(copy.name.last)?;
            self.newest = Some(Copy { next: NextStep::Replace(now), ..copy });
            let verified = (self.deps.verify)(&copy.name);
            self.deps.status.set_verified_copy(verified.is_ok().then_some(copy.name));
            verified.map_err(|reason| BackupError::Damaged(copy.name.to_string(), reason))?;
            copy.next = NextStep::RemoveOutdated;
            self.newest = Some(copy);
        }
        if copy.next == NextStep::RemoveOutdated {
            let mark = copy.name.verified_mark();
            self.deps.target.put(&mark, &mut io::empty()).map_err(BackupError::of(&mark))?;
            self.remove_outdated(now)?;
            self.newest = Some(Copy { next: NextStep::Nothing, ..copy });
        }
        if let NextStep::Replace(_) = copy.next {
            return Err(BackupError::Damaged(copy.name.to_string(), "verification failed".into()));
        }
        Ok(Some(copy.name))
    }

    /// Finds the latest full backup in the target. The previous leader may not have verified it.
    fn find_newest(&mut self) -> Result<Option<Copy>, BackupError> {
        let names = self.deps.target.list().map_err(BackupError::of("listing backup files"))?;
        let files = names.iter().filter_map(|name| FileName::parse(name));
        let newest = files.filter(|name| name.cluster == self.deps.cluster && name.is_full()).max();
        let verified = newest.filter(|name| names.contains(&name.verified_mark()));
        self.deps.status.set_verified_copy(verified);
        let next = if verified.is_some() { NextStep::Nothing } else { NextStep::Verify };
        Ok(newest.map(|name| Copy { name, next }))
    }

    /// Archives the log at least up to `up_to`.
    fn store_log(&mut self, up_to: Index) -> Result<StoredLog, BackupError> {
        let stored = (self.deps.store_log)(up_to);
        stored.filter(|stored| stored.last >= up_to).ok_or(BackupError::LogNotStored)
    }

    /// Writes `state` to a temporary file and uploads it as a full backup.
    fn copy_state(&mut self, state: &State, name: &FileName) -> Result<(), BackupError> {
        let CopyDeps { disk, scratch, cluster, member, target, metrics, .. } = &mut self.deps;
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

    fn remove_outdated(&mut self, now: UnixNanos) -> Result<(), BackupError> {
        let catalog = list(&mut *self.deps.target, self.deps.cluster)?;
        // A forward clock jump must not expire everything, so assume that at most two intervals
        // have passed since the previous full backup.
        let Some(before) = catalog.chains.iter().nth_back(1) else { return Ok(()) };
        let intervals = (self.deps.copy_interval.as_nanos() as u64).saturating_mul(2);
        let now = now.min(UnixNanos(before.full.time.0.saturating_add(intervals)));
        for name in self.deps.retention.outdated(&catalog, now) {
            let mark = name.is_full().then(|| name.verified_mark());
            for file in mark.into_iter().chain([name.to_string()]) {
                self.deps.target.delete(&file).map_err(BackupError::of(&file))?;
            }
        }
        Ok(())
    }
}
