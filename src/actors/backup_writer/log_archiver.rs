//! Archives the Raft log as it grows.
//!
//! [`LogArchiver::collect`] fetches and compresses new entries several times a second, so that
//! RaftNode does not have to keep them. [`LogArchiver::flush`] uploads the resulting files. Files
//! whose upload failed are retried first by the next call, in their original order.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use super::{
    ArchivedLog, LeaderState,
    files::{list, name_of, put},
    lag::BackupStatus,
};
use crate::{
    metrics::Metrics,
    storage::{
        backup::{
            BackupError, BackupTarget, Chain, FileName,
            archive::{LogEncoder, decode_log},
            check_key,
        },
        mvcc::State,
        wal::Entry,
    },
    types::{ClusterId, Index, UnixNanos},
};

/// Reads an inclusive range of committed log entries. Returns `None` if some of them are no longer
/// in this member's memory.
pub type LogReader = Box<dyn FnMut(Index, Index) -> Option<Vec<Entry>> + Send>;

/// The limit on compressed bytes waiting for upload. Beyond it, the pending log is discarded and a
/// new full backup is taken.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// A file that reaches this size is uploaded without waiting for the next interval.
const FILE_BYTES: usize = 8 << 20;

/// How often the target is listed to detect missing files.
const CHECK_INTERVAL: Duration = Duration::from_mins(5);

/// The dependencies of a [`LogArchiver`].
pub struct LogArchiverDeps {
    /// Cluster ID; prefixes backup file names.
    pub cluster: ClusterId,
    /// The backup destination.
    pub target: Box<dyn BackupTarget>,
    /// Provides this member's state.
    pub state: LeaderState,
    /// Reads this member's log.
    pub log: LogReader,
    /// Updated with the archived range.
    pub status: BackupStatus,
    /// Counts uploaded bytes and failures.
    pub metrics: Arc<Metrics>,
}

/// Archives the log; see the module documentation.
pub struct LogArchiver {
    deps: LogArchiverDeps,
    /// `None` if this member is not the leader and has uploaded everything, or has not listed the
    /// target yet.
    progress: Option<Progress>,
    /// When the target was last listed.
    checked_at: UnixNanos,
}

struct Progress {
    stored: ArchivedLog,
    /// Finished files that have not been uploaded yet.
    pending: VecDeque<(FileName, Vec<u8>)>,
    /// The file being written, with its provisional name.
    open: Option<(FileName, LogEncoder)>,
}

impl Progress {
    fn new(stored: ArchivedLog) -> Progress {
        Progress { stored, pending: VecDeque::new(), open: None }
    }

    /// Starts an empty range that begins right after `state`.
    fn after(state: &State, generation: u64) -> Progress {
        let (first, last) = (state.applied_index.next(), state.applied_index);
        Progress::new(ArchivedLog { generation, first, last })
    }

    /// Returns the index of the last collected entry.
    fn last(&self) -> Index {
        let open = self.open.as_ref().map(|(name, _)| name.last);
        open.or(self.pending.back().map(|(name, _)| name.last)).unwrap_or(self.stored.last)
    }

    fn pending_bytes(&self) -> usize {
        let open = self.open.as_ref().map_or(0, |(_, encoder)| encoder.size());
        open + self.pending.iter().map(|(_, file)| file.len()).sum::<usize>()
    }
}

impl LogArchiver {
    /// Creates an archiver. The target is not accessed until the first [`Self::flush`].
    pub fn new(deps: LogArchiverDeps) -> LogArchiver {
        LogArchiver { deps, progress: None, checked_at: UnixNanos(0) }
    }

    /// Returns the archived range, or `None` while this member is not the leader.
    pub fn stored(&self) -> Option<ArchivedLog> {
        self.progress.as_ref().map(|progress| progress.stored)
    }

    /// Returns whether the open file is large enough to be uploaded now.
    pub fn is_file_full(&self) -> bool {
        let open = self.progress.as_ref().and_then(|progress| progress.open.as_ref());
        open.is_some_and(|(_, encoder)| encoder.size() >= FILE_BYTES)
    }

    /// Collects the entries committed since the last call. Does nothing before the first
    /// [`Self::flush`].
    pub fn collect(&mut self, now: UnixNanos) {
        if let Some(state) = (self.deps.state)() {
            self.collect_until(&state, now);
        }
    }

    /// Uploads everything committed so far. A member that has lost leadership still uploads what it
    /// has collected, because RaftNode may no longer have those entries if it is elected again.
    pub fn flush(&mut self, now: UnixNanos) -> Result<(), BackupError> {
        let result = self.try_flush(now);
        self.deps.status.set_log(self.stored());
        let metrics = &self.deps.metrics.backup;
        if result.is_err() {
            metrics.failures.inc();
        } else if self.deps.status.restorable().is_some() {
            metrics.last_success.set((now.0 / 1_000_000_000) as i64);
        }
        result
    }

    fn try_flush(&mut self, now: UnixNanos) -> Result<(), BackupError> {
        if (self.deps.state)().is_none() {
            self.put_files()?;
            self.progress = None;
            return Ok(());
        }
        if self.progress.is_none() {
            self.progress = self.find_end()?;
            self.checked_at = now;
        }
        self.collect(now);
        self.put_files()?;
        if Duration::from_nanos(now.0.abs_diff(self.checked_at.0)) >= CHECK_INTERVAL {
            self.check_files()?;
            self.checked_at = now;
        }
        Ok(())
    }

    fn collect_until(&mut self, state: &State, now: UnixNanos) {
        let Some(progress) = &mut self.progress else { return };
        let first = progress.last().next();
        if state.applied_index < first {
            return;
        }
        let is_full = progress.pending_bytes() > PENDING_BYTES_MAX;
        let entries = if is_full { None } else { (self.deps.log)(first, state.applied_index) };
        let Some(entries) = entries else {
            tracing::warn!(
                since = %progress.stored.last,
                "too many changes since the last backup upload; starting a new full backup, and \
                 points in time between the two will not be restorable"
            );
            *progress = Progress::after(state, progress.stored.generation);
            return;
        };
        let open = progress.open.take();
        let (first, mut encoder) = match open {
            Some((name, encoder)) => (name.first, encoder),
            None => (Some(first), LogEncoder::default()),
        };
        for entry in &entries {
            encoder.add(entry);
        }
        let name = name_of(state, self.deps.cluster, progress.stored.generation, now);
        progress.open = Some((FileName { first, ..name }, encoder));
    }

    /// Finishes the open file and uploads all pending files.
    fn put_files(&mut self) -> Result<(), BackupError> {
        let Some(progress) = &mut self.progress else { return Ok(()) };
        if let Some((name, encoder)) = progress.open.take() {
            progress.pending.push_back((name, encoder.finish()));
        }
        while let Some((name, file)) = progress.pending.front() {
            put(&mut *self.deps.target, name, &file[..], &self.deps.metrics.backup.bytes)?;
            progress.stored.last = name.last;
            progress.pending.pop_front();
        }
        Ok(())
    }

    /// Finds where the previous leader stopped. Returns `None` if this member is no longer the
    /// leader.
    fn find_end(&mut self) -> Result<Option<Progress>, BackupError> {
        let catalog = list(&mut *self.deps.target, self.deps.cluster)?;
        // Read the state after listing: a leader's state then includes every entry that other
        // leaders have archived.
        let Some(state) = (self.deps.state)() else { return Ok(None) };
        let Some(end) = catalog.files.last() else { return Ok(Some(Progress::after(&state, 0))) };
        let generation = end.generation;
        // A chain can only be restored if all of its files have the same key.
        let full = catalog.chains.last().map(|chain| &chain.full);
        for file in full.into_iter().chain([end]) {
            match check_key(&mut *self.deps.target, file) {
                Err(error @ BackupError::Corrupt(..)) => {
                    tracing::warn!(
                        %error,
                        "cannot read the existing backup with this member's backup-key-file \
                         setting; starting a new full backup (all members need the same key)"
                    );
                    return Ok(Some(Progress::after(&state, generation.saturating_add(1))));
                }
                checked => checked?,
            }
        }
        if !self.matches_log(end, &state)? {
            tracing::warn!(
                file = %end,
                "backup does not match this member's log (was it started from older data?); \
                 starting a new full backup"
            );
            return Ok(Some(Progress::after(&state, generation.saturating_add(1))));
        }
        Ok(Some(match catalog.chains.last().filter(|chain| chain.full.generation == generation) {
            Some(chain) => {
                let (first, last) = (chain.full.last.next(), chain.end().last);
                Progress::new(ArchivedLog { generation, first, last })
            }
            None => Progress::after(&state, generation),
        }))
    }

    /// Returns whether a file's last entry matches this member's log, as far as the entries still
    /// in memory can tell.
    fn matches_log(&mut self, file: &FileName, state: &State) -> Result<bool, BackupError> {
        if file.last > state.applied_index
            || file.term > state.applied_term
            || file.revision > state.revision
        {
            return Ok(false);
        }
        let own = (self.deps.log)(file.last, file.last).and_then(|mut entries| entries.pop());
        let Some(own) = own else { return Ok(true) };
        if file.is_full() {
            return Ok(own.term == file.term);
        }
        let (name, mut stored) = (file.to_string(), None);
        let read = self.deps.target.get(&name).and_then(|content| {
            decode_log(content, |entry| {
                stored = Some(entry);
                Ok(())
            })
        });
        match read.map_err(BackupError::of(&name)) {
            Err(BackupError::Corrupt(..)) => Ok(false),
            read => read.map(|()| stored == Some(own)),
        }
    }

    /// Starts a new generation if the files in the target no longer cover the archived range.
    fn check_files(&mut self) -> Result<(), BackupError> {
        self.deps.status.set_log(self.stored());
        let Some((stored, last)) = self.stored().zip(self.deps.status.restorable()) else {
            return Ok(()); // a full backup is due anyway
        };
        let catalog = list(&mut *self.deps.target, self.deps.cluster)?;
        let end = catalog.chains.last().map(Chain::end);
        let is_intact =
            end.is_some_and(|end| end.generation == stored.generation && end.last >= last);
        if !is_intact && let Some(state) = (self.deps.state)() {
            tracing::warn!("backup files are missing; starting a new full backup");
            let newest = catalog.files.last().map_or(0, |name| name.generation);
            let generation = newest.max(stored.generation).saturating_add(1);
            self.progress = Some(Progress::after(&state, generation));
        }
        Ok(())
    }
}
