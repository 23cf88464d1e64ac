//! Writes groups of batches to a [`Wal`], and holds them while the disk is full. The disk may be
//! simulated.

use std::collections::VecDeque;

use super::Append;
use crate::{
    storage::wal::{SnapshotMark, Wal, WalBatch, WalError},
    types::Index,
};

/// The result of writing a group of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The number of the last batch that is on disk, if any was written.
    pub persisted: Option<u64>,
    /// The number of entries that were written.
    pub entries: usize,
    /// Whether the log was synced.
    pub synced: bool,
    /// Whether the disk was too full for the rest of the group, which must be retried later.
    pub no_space: bool,
}

/// The log and the batches that have yet to be written.
pub struct WalWriterEngine {
    wal: Wal,
    waiting: VecDeque<Append>,
    snapshot: Index,
    /// No retained snapshot needs the entries up to this index.
    releasable: Index,
    /// Followers need the entries from this one on.
    retained_from: Option<Index>,
}

impl WalWriterEngine {
    /// Creates an engine for an open WAL. `snapshot` is the index of the newest snapshot.
    pub fn new(wal: Wal, snapshot: Index) -> Self {
        let (releasable, retained_from) = (Index(0), None);
        WalWriterEngine { wal, waiting: VecDeque::new(), snapshot, releasable, retained_from }
    }

    /// Adds a batch to the next group.
    pub fn add(&mut self, append: Append) {
        self.waiting.push_back(append);
    }

    /// Writes all queued batches as one group with one sync. The process must stop after an error,
    /// because the contents of the disk are unknown after a failed sync.
    pub fn write(&mut self) -> Result<Written, WalError> {
        let mut written = Written { persisted: None, entries: 0, synced: false, no_space: false };
        let mut must_sync = false;
        while let Some(append) = self.waiting.front() {
            let batch = WalBatch {
                snapshot_mark: append.installed,
                entries: &append.entries,
                hard_state: append.hard_state,
            };
            match self.wal.append(&batch) {
                Ok(()) => {}
                Err(WalError::NoSpace(_)) => {
                    written.no_space = true; // the batch was not written and stays first
                    break;
                }
                Err(error) => return Err(error),
            }
            if let Some(mark) = append.installed {
                self.snapshot = mark.index;
            }
            written.persisted = Some(append.number);
            written.entries += append.entries.len();
            must_sync |= append.must_sync;
            self.waiting.pop_front();
        }
        if must_sync {
            self.wal.sync()?;
            written.synced = true;
        } else {
            self.wal.write()?;
        }
        Ok(written)
    }

    /// Returns whether [`Self::prefill_segment`] has work to do.
    pub fn has_unfilled_space(&self) -> bool {
        self.wal.has_unfilled_space()
    }

    /// Prefills part of the segment's unused space, which makes later syncs cheaper.
    pub fn prefill_segment(&mut self) -> Result<(), WalError> {
        self.wal.fill()
    }

    /// Marks the log as synced, so that later corruption is not mistaken for a torn tail.
    pub fn mark_synced(&mut self) -> Result<(), WalError> {
        match self.wal.mark_synced() {
            Err(WalError::NoSpace(_)) => Ok(()), // it is only a precaution
            result => result,
        }
    }

    /// Marks a durable snapshot in the log, and removes the segments that only snapshots before
    /// `release` need.
    pub fn snapshotted(&mut self, mark: SnapshotMark, release: Index) -> Result<(), WalError> {
        if mark.index > self.wal.last_index() {
            // The state came from a peer, and the batch that installs it has not been written yet.
            // The current log is needed until then. That batch carries its own mark.
            return Ok(());
        }
        if mark.index < self.snapshot {
            return Ok(()); // a newer snapshot was installed meanwhile
        }
        self.snapshot = mark.index;
        let batch = WalBatch { snapshot_mark: Some(mark), ..WalBatch::default() };
        match self.wal.append(&batch) {
            Err(WalError::NoSpace(_)) => {} // recovery needs no mark; removing segments frees space
            result => result?,
        }
        self.releasable = release;
        self.release()
    }

    /// Gets rid of the segments up to `sequence`, as far as the newest snapshot allows.
    pub fn discard_through(&mut self, sequence: u64) -> Result<(), WalError> {
        match self.wal.discard_through(sequence, self.snapshot) {
            Err(WalError::NoSpace(_)) => Ok(()), // the command is repeated
            result => result,
        }
    }

    /// Continues in a new file after the entry at `index`.
    pub fn seal(&mut self, index: Index) -> Result<(), WalError> {
        match self.wal.seal(index) {
            Err(WalError::NoSpace(_)) => Ok(()), // the command is repeated
            result => result,
        }
    }

    /// Keeps the segments with entries from `first` on, and releases those that were kept for an
    /// earlier call.
    pub fn retain_from(&mut self, first: Option<Index>) -> Result<(), WalError> {
        let before = std::mem::replace(&mut self.retained_from, first);
        let was_withheld = before.is_some_and(|before| before <= self.releasable);
        if was_withheld && before != first { self.release() } else { Ok(()) }
    }

    fn release(&mut self) -> Result<(), WalError> {
        let unneeded = self.retained_from.map_or(u64::MAX, |first| first.0.saturating_sub(1));
        self.wal.release(self.releasable.min(Index(unneeded)))
    }

    /// Returns whether batches are pending because the disk was full.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the index of the newest snapshot, whether taken locally or installed.
    pub fn snapshot(&self) -> Index {
        self.snapshot
    }

    /// Returns the bytes of log after the newest snapshot.
    pub fn bytes_since_snapshot(&self) -> u64 {
        self.wal.bytes_since(self.snapshot)
    }

    /// Returns the log.
    pub fn wal(&self) -> &Wal {
        &self.wal
    }
}

#[cfg(test)]
mod tests;
