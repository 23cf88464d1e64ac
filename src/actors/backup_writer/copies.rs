//! Stores full copies of the state, verifies them, and removes files that are no longer needed.
//!
//! Each step does what is due and returns an error if the target fails; the next step then starts from what is there. What was
//! stored is never changed, so an interruption leaves nothing that looks complete and is not.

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

/// Stores the log up to an entry if it is not stored yet, and returns what is. `None` if this member does not lead, or if the
/// target fails.
pub type LogStorer = Box<dyn FnMut(Index) -> Option<StoredLog> + Send>;

/// Restores a full copy from the files before it, if there are any, and compares both.
pub type CopyVerifier = Box<dyn FnMut(&FileName) -> Result<(), String> + Send>;

/// What [`CopyWriter`] uses.
pub struct CopyDeps {
    /// The cluster, the name of whose backup begins with its id.
    pub cluster: ClusterId,
    /// This member.
    pub member: MemberId,
    /// Where backups are stored.
    pub target: Box<dyn BackupTarget>,
    /// The state of this member.
    pub state: LeadingState,
    /// Stores the log.
    pub store_log: LogStorer,
    /// Verifies a copy.
    pub verify: CopyVerifier,
    /// The disk for temporary files.
    pub disk: Arc<dyn Disk>,
    /// An existing folder for them.
    pub scratch: PathBuf,
    /// The time between full copies.
    pub copy_interval: Duration,
    /// How long files are kept.
    pub retention: Retention,
    /// Receives the newest verified copy.
    pub status: BackupStatus,
    /// Counts bytes and failures.
    pub metrics: Arc<Metrics>,
}

/// Stores full copies; see the head of the module.
pub struct CopyWriter {
    deps: CopyDeps,
    /// The newest full copy. `None`: this member does not lead, has not read the names of the files yet, or there is none.
    newest: Option<Copy>,
    /// Copies in a row that could not be stored.
    failed_copies: u32,
}

#[derive(Clone, Copy, Debug)]
struct Copy {
    name: FileName,
    next: NextStep,
}

/// What is to be done after a copy was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    Verify,
    /// It could not be verified at this time, and is replaced after [`RETRY_AFTER`].
    Replace(UnixNanos),
    RemoveOutdated,
    Nothing,
}

/// The time after which a copy that could not be verified is replaced by a new one.
const RETRY_AFTER: Duration = Duration::from_mins(10);

impl CopyWriter {
    /// Creates it.
    pub fn new(deps: CopyDeps) -> CopyWriter {
        CopyWriter { deps, newest: None, failed_copies: 0 }
    }

    /// Returns the time until the next step: `interval`, doubled for each copy in a row that could not be stored, because
    /// each attempt writes the whole state to this member's disk.
    pub fn pause(&self, interval: Duration) -> Duration {
        let doubled = interval.saturating_mul(2_u32.saturating_pow(self.failed_copies));
        doubled.min(RETRY_AFTER).max(interval)
    }

    /// Does what is due. Returns the newest copy if it is verified; with `wants_copy` that is a new one. `None` while this member
    /// does not lead.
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
        // Read after the stored log, the state is not older than its beginning.
        let Some(state) = (self.deps.state)() else { return Ok(None) };
        let now = clock(); // the time of this state: the wait for the log may have been long
        if self.newest.is_none() {
            self.newest = self.find_newest()?;
        }
        // After a jump of the clock a time can be far in the future.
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
        drop(state); // it would keep all that is overwritten during the verification in memory
        self.newest = Some(copy);
        if copy.next == NextStep::Verify {
            // It is compared with the files before it, so these must lead up to it.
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
            return Err(BackupError::Damaged(
                copy.name.to_string(),
                "its verification has failed".into(),
            ));
        }
        Ok(Some(copy.name))
    }

    /// Finds the copy that the last leader has stored, and perhaps not verified.
    fn find_newest(&mut self) -> Result<Option<Copy>, BackupError> {
        let names = self.deps.target.list().map_err(BackupError::of("the list of files"))?;
        let files = names.iter().filter_map(|name| FileName::parse(name));
        let newest = files.filter(|name| name.cluster == self.deps.cluster && name.is_full()).max();
        let verified = newest.filter(|name| names.contains(&name.verified_mark()));
        self.deps.status.set_verified_copy(verified);
        let next = if verified.is_some() { NextStep::Nothing } else { NextStep::Verify };
        Ok(newest.map(|name| Copy { name, next }))
    }

    /// Stores the log up to an entry at least.
    fn store_log(&mut self, up_to: Index) -> Result<StoredLog, BackupError> {
        let stored = (self.deps.store_log)(up_to);
        stored.filter(|stored| stored.last >= up_to).ok_or(BackupError::LogNotStored)
    }

    /// Stores a full copy.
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
        tracing::info!(revision = %name.revision, "stored a full copy in the backup");
        Ok(())
    }

    fn remove_outdated(&mut self, now: UnixNanos) -> Result<(), BackupError> {
        let catalog = list(&mut *self.deps.target, self.deps.cluster)?;
        // A clock that jumps ahead must not outdate everything: at most two intervals have passed since the copy before.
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
