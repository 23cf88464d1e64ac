//! Snapshotter owns the snapshot directory. It saves the published state when the log has grown,
//! and removes old snapshots.
//!
//! It then tells WalWriter which part of the log is no longer needed. It saves an immutable view of
//! the state, so it never blocks the Store. Between snapshots, it scrubs the member's files
//! ([`engine::scrub`]).
//!
//! It runs on a dedicated thread. A second thread ([`receiver`]) receives snapshots from peers, so
//! that neither blocks the other. They share only the directory.

pub mod actor;
pub mod driver;
pub mod engine;
pub mod receiver;
pub mod upload;

use std::sync::Arc;

use crossbeam_channel::Sender;

use crate::{
    actors::mailbox::{MailboxLimiter, MailboxPermit},
    types::Index,
};

/// A command to Snapshotter.
#[derive(Debug)]
pub enum SnapshotterCommand {
    /// Take a snapshot if one is due, and continue scrubbing. Sent with every tick; may be dropped
    /// when the mailbox is full.
    CheckDue,
    /// Take a snapshot now.
    Take,
    /// Take a snapshot for a peer, unless there is one at or after this index, and notify RaftNode.
    /// May be dropped when the mailbox is full, because RaftNode resends it.
    TakeForPeer(Index),
    /// Verify the snapshot at this index, and take a new one if it is corrupt. May be dropped when
    /// the mailbox is full: the next failed upload sends it again.
    Verify(Index),
    /// Stop the thread.
    Stop,
}

/// A command in the mailbox.
#[derive(Debug)]
pub struct QueuedCommand {
    /// The command.
    pub command: SnapshotterCommand,
    /// Its permit.
    pub permit: MailboxPermit,
}

/// Returns a function that sends `command`. It never blocks, and does nothing if the mailbox is
/// full.
pub fn sender_of(
    command: fn(Index) -> SnapshotterCommand,
    commands: Sender<QueuedCommand>,
    limiter: Arc<MailboxLimiter>,
) -> Box<dyn Fn(Index) + Send> {
    Box::new(move |index| {
        if let Ok(permit) = limiter.try_acquire() {
            let command = command(index);
            _ = commands.try_send(QueuedCommand { command, permit }); // the member may be stopping
        }
    })
}
