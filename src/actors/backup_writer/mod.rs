//! BackupWriter backs up the state and the log to a destination outside the cluster while this
//! member is the leader. On a follower, it checks that the member could continue that backup.
//!
//! [`engine`] decides what to do and tracks the lag and the problems. It hands all access to the
//! destination to two worker threads as [`jobs`]: one lane for the log and for checks, and one for
//! full backups, which take minutes for a large store. The engine therefore keeps collecting
//! entries and reporting while the destination hangs. No other actor waits for any of this.
//!
//! Log entries come from RaftNode, which keeps a limited number in memory; the files waiting for
//! upload are bounded too. If the destination is unavailable for longer than these buffers cover,
//! the archive has a gap, and a new full backup is taken after it.

pub(crate) mod actor;
pub mod driver;
pub mod engine;
pub mod jobs;
#[cfg(test)]
mod tests;

use crossbeam_channel::Sender;

pub use self::engine::contract::FullBackupError;
use crate::{actors::mailbox::ReplySender, storage::wal::Entry, types::Index};

/// Requests an immediate full backup. Sent by the backup RPC, which fails if the channel is full.
/// The response is the name of the file, once it is verified.
#[derive(Debug)]
pub struct TakeFullBackup(pub ReplySender<Result<String, FullBackupError>>);

/// Requests that all applied changes be uploaded now. Sent once, at shutdown. The response says
/// whether they are stored.
#[derive(Debug)]
pub struct FlushBackup(pub ReplySender<bool>);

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
    pub response: Sender<Option<Vec<Entry>>>,
}
