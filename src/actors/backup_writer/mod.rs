//! BackupWriter backs up the state and the log to a destination outside the cluster while this
//! member is the leader.
//!
//! It has two threads, and no other actor waits for them. [`log_archiver`] archives the log as it
//! grows. [`full_backup`] takes full backups, verifies them and deletes expired files. That takes
//! minutes for a large store, and the log archive must not fall behind in the meantime.
//!
//! Log entries come from RaftNode, which keeps a limited number in memory; the files waiting for
//! upload are bounded too. If the destination is unavailable for longer than these buffers cover,
//! the archive has a gap, and a new full backup is taken after it.
//!
//! Both parts are tested against a disk that fails at every step. [`actor`] has the threads and the
//! clock, and [`lag`] measures how far the backup is behind.

pub mod actor;
mod files;
pub mod full_backup;
pub mod lag;
pub mod log_archiver;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crossbeam_channel::Sender;

use crate::{
    actors::mailbox::ReplySender,
    storage::{
        backup::{BackupError, FileName},
        mvcc::State,
        wal::Entry,
    },
    types::Index,
};

/// Requests an immediate full backup. The response is the name of its file.
#[derive(Debug)]
pub struct TakeFullBackup(pub ReplySender<Result<String, BackupError>>);

/// Requests that the log be archived up to an entry, unless it is already.
#[derive(Debug)]
pub struct ArchiveLog {
    /// The index of the last entry to archive.
    pub up_to: Index,
    /// Receives the archived range, or `None` while this member is not the leader.
    pub response: Sender<Option<ArchivedLog>>,
}

/// Requests committed log entries from RaftNode, at most a few megabytes at a time. The response is
/// `None` if they are no longer in memory. It also tells RaftNode that BackupWriter no longer needs
/// the entries before `from`.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct ReadLog {
    /// The index of the first entry.
    pub from: Index,
    /// The index of the last entry.
    pub to: Index,
    /// Receives the entries.
    pub response: Sender<Option<Vec<Entry>>>,
}

/// Returns this member's applied state, or `None` while it is not the leader.
pub type LeaderState = Box<dyn Fn() -> Option<Arc<State>> + Send>;

/// A contiguous range of log entries that has been archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivedLog {
    /// The generation of the files that hold the range.
    pub generation: u64,
    /// The first entry. Earlier entries may be archived too.
    pub first: Index,
    /// The last entry, or the one before `first` if the range is empty.
    pub last: Index,
}

impl ArchivedLog {
    /// Returns whether the range continues a full backup without a gap.
    pub fn follows(&self, backup: &FileName) -> bool {
        self.generation == backup.generation && self.first <= backup.last.next()
    }
}
