//! Stores the log as it grows.
//!
//! [`ChangeWriter::collect`] takes new entries and compresses them, many times a second: then RaftNode need not keep them.
//! [`ChangeWriter::store`] stores the files that this makes. Those that the target has not taken are stored first the next time, in
//! the same order.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use super::{
    LeadingState,
    files::{list, name_of, put},
    lag::BackupStatus,
};
use crate::{
    metrics::Metrics,
    storage::{
        backup::{
            BackupError, BackupTarget, Chain, FileName,
            archive::{LogEncoder, decode_log},
        },
        mvcc::State,
        wal::Entry,
    },
    types::{ClusterId, Index, UnixNanos},
};

/// Reads committed entries of the log, from the first to the last. `None` if this member no longer has all of them at hand.
pub type LogReader = Box<dyn FnMut(Index, Index) -> Option<Vec<Entry>> + Send>;

/// Compressed bytes that wait for a target. With more the log is given up, and a new full copy follows.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// A file of this size is stored without waiting for the next interval.
const FILE_BYTES: usize = 8 << 20;

/// How often the files are listed, to notice that some have disappeared.
const CHECK_INTERVAL: Duration = Duration::from_mins(5);

/// The part of the log that is stored without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLog {
    /// The generation of its files.
    pub generation: u64,
    /// The first entry. Earlier ones may be stored, too.
    pub first: Index,
    /// The last entry; the one before `first` if there is none.
    pub last: Index,
}

impl StoredLog {
    /// Whether it continues a full copy without a gap.
    pub fn follows(&self, copy: &FileName) -> bool {
        self.generation == copy.generation && self.first <= copy.last.next()
    }
}

/// What [`ChangeWriter`] uses.
pub struct ChangeDeps {
    /// The cluster, the name of whose backup begins with its id.
    pub cluster: ClusterId,
    /// Where backups are stored.
    pub target: Box<dyn BackupTarget>,
    /// The state of this member.
    pub state: LeadingState,
    /// The log of this member.
    pub log: LogReader,
    /// Receives what is stored.
    pub status: BackupStatus,
    /// Counts bytes and failures.
    pub metrics: Arc<Metrics>,
}

/// Stores the log; see the head of the module.
pub struct ChangeWriter {
    deps: ChangeDeps,
    /// `None`: this member does not lead and has stored all, or it has not read the names of the files yet.
    progress: Option<Progress>,
    /// When the files were last listed.
    checked_at: UnixNanos,
}

struct Progress {
    stored: StoredLog,
    /// Complete files that are not stored.
    waiting: VecDeque<(FileName, Vec<u8>)>,
    /// The next file, with its name so far.
    open: Option<(FileName, LogEncoder)>,
}

impl Progress {
    fn new(stored: StoredLog) -> Progress {
        Progress { stored, waiting: VecDeque::new(), open: None }
    }

    /// Begins after this state, of whose log nothing is stored.
    fn after(state: &State, generation: u64) -> Progress {
        let (first, last) = (state.applied_index.next(), state.applied_index);
        Progress::new(StoredLog { generation, first, last })
    }

    /// Returns the last entry that was collected.
    fn last(&self) -> Index {
        let open = self.open.as_ref().map(|(name, _)| name.last);
        open.or(self.waiting.back().map(|(name, _)| name.last)).unwrap_or(self.stored.last)
    }

    fn waiting_bytes(&self) -> usize {
        let open = self.open.as_ref().map_or(0, |(_, encoder)| encoder.size());
        open + self.waiting.iter().map(|(_, file)| file.len()).sum::<usize>()
    }
}

impl ChangeWriter {
    /// Creates it.
    pub fn new(deps: ChangeDeps) -> ChangeWriter {
        ChangeWriter { deps, progress: None, checked_at: UnixNanos(0) }
    }

    /// Returns what is stored. `None` while this member does not lead.
    pub fn stored(&self) -> Option<StoredLog> {
        self.progress.as_ref().map(|progress| progress.stored)
    }

    /// Whether so much has changed that it should be stored now.
    pub fn is_file_full(&self) -> bool {
        let open = self.progress.as_ref().and_then(|progress| progress.open.as_ref());
        open.is_some_and(|(_, encoder)| encoder.size() >= FILE_BYTES)
    }

    /// Takes what was committed since the last call. Does nothing before the first [`Self::store`].
    pub fn collect(&mut self, now: UnixNanos) {
        if let Some(state) = (self.deps.state)() {
            self.collect_until(&state, now);
        }
    }

    /// Stores all that was committed until now. A member that no longer leads stores what it has collected, because RaftNode
    /// need not have that any more if it leads again.
    pub fn store(&mut self, now: UnixNanos) -> Result<(), BackupError> {
        let result = self.try_store(now);
        self.deps.status.set_log(self.stored());
        let metrics = &self.deps.metrics.backup;
        if result.is_err() {
            metrics.failures.inc();
        } else if self.deps.status.restorable().is_some() {
            metrics.last_success.set((now.0 / 1_000_000_000) as i64);
        }
        result
    }

    fn try_store(&mut self, now: UnixNanos) -> Result<(), BackupError> {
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
        let is_full = progress.waiting_bytes() > WAITING_BYTES_MAX;
        let entries = if is_full { None } else { (self.deps.log)(first, state.applied_index) };
        let Some(entries) = entries else {
            tracing::warn!(
                since = %progress.stored.last,
                "too much was changed since the last backup: a new full copy begins, and moments between the two cannot be \
                 restored"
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

    /// Stores the files that wait, and the open one.
    fn put_files(&mut self) -> Result<(), BackupError> {
        let Some(progress) = &mut self.progress else { return Ok(()) };
        if let Some((name, encoder)) = progress.open.take() {
            progress.waiting.push_back((name, encoder.finish()));
        }
        while let Some((name, file)) = progress.waiting.front() {
            put(&mut *self.deps.target, name, &file[..], &self.deps.metrics.backup.bytes)?;
            progress.stored.last = name.last;
            progress.waiting.pop_front();
        }
        Ok(())
    }

    /// Finds where the last leader has stopped. `None` if this member no longer leads.
    fn find_end(&mut self) -> Result<Option<Progress>, BackupError> {
        let catalog = list(&mut *self.deps.target, self.deps.cluster)?;
        // Read after the list, the state of a leader has all entries that other leaders have stored.
        let Some(state) = (self.deps.state)() else { return Ok(None) };
        let Some(end) = catalog.files.last() else { return Ok(Some(Progress::after(&state, 0))) };
        let generation = end.generation;
        if !self.matches_log(end, &state)? {
            tracing::warn!(
                file = %end,
                "the backup does not match this member's log, as after a start from older data: a new full copy begins"
            );
            return Ok(Some(Progress::after(&state, generation.saturating_add(1))));
        }
        Ok(Some(match catalog.chains.last().filter(|chain| chain.full.generation == generation) {
            Some(chain) => {
                let (first, last) = (chain.full.last.next(), chain.end().last);
                Progress::new(StoredLog { generation, first, last })
            }
            None => Progress::after(&state, generation),
        }))
    }

    /// Whether a file ends with an entry of this member's log, as far as that is in memory.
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
            Err(BackupError::Damaged(..)) => Ok(false),
            read => read.map(|()| stored == Some(own)),
        }
    }

    /// Begins a new generation if the files no longer lead to what was stored.
    fn check_files(&mut self) -> Result<(), BackupError> {
        self.deps.status.set_log(self.stored());
        let Some((stored, last)) = self.stored().zip(self.deps.status.restorable()) else {
            return Ok(()); // a full copy is due anyway
        };
        let catalog = list(&mut *self.deps.target, self.deps.cluster)?;
        let end = catalog.chains.last().map(Chain::end);
        let is_whole =
            end.is_some_and(|end| end.generation == stored.generation && end.last >= last);
        if !is_whole && let Some(state) = (self.deps.state)() {
            tracing::warn!("files of the backup have disappeared: a new full copy begins");
            let newest = catalog.files.last().map_or(0, |name| name.generation);
            let generation = newest.max(stored.generation).saturating_add(1);
            self.progress = Some(Progress::after(&state, generation));
        }
        Ok(())
    }
}
