//! The interface through which RaftNode's driver reaches the log, the Store, the peers and the wall
//! clock.

use super::engine::{Notice, Transfer};
#[cfg(doc)]
use super::engine::{RaftEffect, RaftInput};
use crate::{
    actors::{
        peer::OutboundMessage, proposal::ProposeError, store::ApplyBatch, wal_writer::Append,
    },
    command::ProposalId,
    storage::{
        mvcc::{Membership, State},
        wal::EntryRange,
    },
    types::{Index, MemberId, UnixNanos},
};

/// Executes the driver's side effects. No method may block.
pub trait RaftOutput {
    /// Returns the time for new proposals.
    fn wall_clock(&self) -> UnixNanos;

    /// Returns the time of a clock that never jumps.
    fn steady_clock(&self) -> UnixNanos;

    /// Calls `RaftDriver::end_turn` once the mailbox is empty, so that a burst of messages shares
    /// one batch.
    fn schedule_end_turn(&mut self);

    /// Sends a batch to WalWriter. [`RaftInput::Persisted`] follows.
    fn append(&mut self, batch: Append);

    /// Sends committed entries to the Store, which publishes its progress.
    fn apply(&mut self, batch: ApplyBatch);

    /// Reports a failed proposal to the Store, which holds its caller.
    fn fail_proposal(&mut self, id: ProposalId, error: ProposeError);

    /// Replaces the Store's state with that of a peer's snapshot. [`RaftInput::Applied`] follows.
    fn install(&mut self, state: State);

    /// Frees the state of a snapshot that is not needed, which can take seconds.
    fn discard(&mut self, state: State);

    /// Asks the Store for the remaining TTLs. `RaftDriver::hand_over` follows.
    fn checkpoint_leases(&mut self, transfer: Transfer);

    /// Sends a message to a peer, or drops it.
    fn send(&mut self, to: MemberId, message: OutboundMessage);

    /// Connects to new members and disconnects from removed ones.
    fn set_members(&mut self, membership: &Membership);

    /// Requests a snapshot at or after this index, for a peer. [`RaftInput::SnapshotTaken`]
    /// follows.
    fn request_snapshot(&mut self, index: Index);

    /// Requests verification of the snapshot at this index.
    fn verify_snapshot(&mut self, index: Index);

    /// Reads the beginning of `range` from the WAL for a peer. [`RaftInput::WalRead`] follows.
    fn read_wal(&mut self, peer: MemberId, range: EntryRange);

    /// Reports [`RaftEffect::StoppedWaitingFor`] to the operator.
    fn stopped_waiting_for(&mut self, voter: MemberId);

    /// Reports a recovery action to the operator.
    fn notice(&mut self, notice: Notice);

    /// Stops the process: this member was removed from the cluster.
    fn removed(&mut self);

    /// Reports [`RaftEffect::LacksCommitted`] to the operator.
    fn lacks_committed(&mut self, last: Index, committed: Index);

    /// Reports [`RaftEffect::Contradicts`] to the operator.
    fn contradicts(&mut self, leader: MemberId, committed: Index);
}
