//! Snapshotter owns the snapshot directory. It saves the published state when the log has grown,
//! and removes old snapshots.
//!
//! It then tells WalWriter which part of the log is no longer needed. It saves an immutable view of
//! the state, so it never blocks the Store. Between snapshots, it scrubs the member's files
//! ([`engine::scrub`]).
//!
//! It runs on a dedicated thread. A second thread ([`receiver`]) receives snapshots from peers, so
//! that neither blocks the other. They share only the directory.
//!
//! [`engine`] makes the decisions, [`driver`] executes them, and [`actor`] owns the thread.

pub(crate) mod actor;
pub mod driver;
pub mod engine;
pub mod receiver;
pub mod upload;

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender};
use raft::eraftpb::{self, SnapshotMetadata};

use crate::{
    actors::mailbox::{MailboxLimiter, MailboxPermit},
    published::RewritePoint,
    storage::mvcc::State,
    types::Index,
};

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
    /// Perform the next step in replacing the files from before this point. Repeated until
    /// [`DiskStatus::rewritten`](crate::published::DiskStatus::rewritten) shows the point.
    Rewrite(RewritePoint),
    Stop,
}

/// A command in the mailbox.
#[derive(Debug)]
pub struct QueuedCommand {
    pub command: SnapshotterCommand,
    pub permit: MailboxPermit,
}

/// Sends commands to Snapshotter.
#[derive(Clone)]
pub struct SnapshotterHandle {
    commands: Sender<QueuedCommand>,
    limiter: Arc<MailboxLimiter>,
}

impl SnapshotterHandle {
    /// Creates a handle and the mailbox that it sends to, which `limiter` bounds.
    pub fn channel(limiter: Arc<MailboxLimiter>) -> (SnapshotterHandle, Receiver<QueuedCommand>) {
        let (commands, inbox) = crossbeam_channel::unbounded();
        (SnapshotterHandle { commands, limiter }, inbox)
    }

    /// Sends a command without blocking. Returns false if the mailbox is full. After Snapshotter
    /// has stopped, commands are ignored.
    pub fn try_send(&self, command: SnapshotterCommand) -> bool {
        let Ok(permit) = self.limiter.try_acquire() else { return false };
        _ = self.commands.try_send(QueuedCommand { command, permit });
        true
    }

    /// Sends [`SnapshotterCommand::TakeForPeer`], unless more than the periodic check is queued.
    /// RaftNode repeats it on every tick, which would fill the mailbox during a long snapshot.
    pub fn request_for_peer(&self, index: Index) {
        if self.limiter.depth() <= 1 {
            self.try_send(SnapshotterCommand::TakeForPeer(index));
        }
    }

    /// Returns whether no command is queued.
    pub fn is_idle(&self) -> bool {
        self.limiter.depth() == 0
    }
}

/// Tells RaftNode which snapshot can be sent to peers: the newest at startup, then each new one.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct SnapshotTaken(pub SnapshotMetadata);

/// Tells RaftNode that a snapshot from the leader has been persisted and loaded.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct SnapshotArrived {
    /// The leader's message, which contains only metadata.
    pub message: eraftpb::Message,
    /// The state in the file. Its index and term are those of the metadata.
    pub state: State,
}
