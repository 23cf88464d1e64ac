//! The inputs, effects and initial state of RaftNode's engine.

use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState, Message, SnapshotMetadata};

use super::ReadError;
use crate::{
    actors::{
        peer::{LinkEvent, UploadOutcome},
        proposal::ProposeError,
    },
    command::ProposalId,
    storage::{
        mvcc::Membership,
        wal::{EntryRange, SnapshotMark},
    },
    types::{Index, MemberId, Term, Version},
    wire::{CheckedForward, Forward, ForwardRejected},
};

/// An event that the engine handles.
#[derive(Debug)]
pub enum RaftInput {
    /// Commit a proposal, locally or through the leader. It is queued while there is no leader.
    Propose {
        /// Greater than all of this member's earlier IDs. [`RaftEffect::Reject`] refers to it.
        id: ProposalId,
        /// An encoded [`crate::command::Proposal`] with this id and this member.
        data: Bytes,
        /// Whether its command is [`crate::command::Command::Members`], which needs a
        /// configuration-change entry.
        members: bool,
    },
    /// Obtain a read index.
    Read {
        /// [`RaftEffect::ReadReady`] and [`RaftEffect::ReadFailed`] refer to this ID.
        id: ReadId,
    },
    /// A peer message that passed [`crate::wire::check`]. Snapshots arrive as
    /// [`RaftInput::Snapshot`] instead.
    Step(Message),
    /// A [`raft::eraftpb::MessageType::MsgSnapshot`] from a peer, after the snapshot file has been
    /// persisted and loaded.
    Snapshot {
        /// The message, which contains only metadata.
        message: Message,
        /// The membership in the snapshot's state.
        membership: Arc<Membership>,
    },
    /// Proposals from a peer that believes this member is the leader.
    Forwarded(CheckedForward),
    /// The leader has rejected proposals that this member forwarded.
    Rejected(ForwardRejected),
    /// A peer could not be reached, or messages to it were dropped.
    Unreachable(MemberId),
    /// A connection with a peer has opened, closed or been refused.
    Link(MemberId, LinkEvent),
    /// A local snapshot is on disk and may be sent to peers.
    SnapshotTaken(SnapshotMetadata),
    /// A snapshot upload has finished. Occurs once for each
    /// [`raft::eraftpb::MessageType::MsgSnapshot`] in [`RaftEffect::Send`].
    SnapshotSent {
        /// The peer.
        to: MemberId,
        /// Whether the peer has the snapshot.
        outcome: UploadOutcome,
    },
    /// The result of a [`RaftEffect::ReadWal`].
    WalRead {
        /// The follower that needs the entries.
        peer: MemberId,
        /// The first entries of the range. Empty if they cannot be read.
        entries: Vec<Entry>,
    },
    /// A peer has advertised its version.
    PeerVersion(MemberId, Version),
    /// Transfer leadership to this voter, or to the most up-to-date one. Does nothing if this
    /// member is not the leader or no other member is eligible.
    Transfer(Option<MemberId>),
    /// The result of a [`RaftEffect::CheckpointLeases`].
    HandOver {
        transfer: Transfer,
        /// Encoded proposals that are valid at the current end of the log.
        checkpoints: Vec<Bytes>,
    },
    /// A heartbeat interval has passed.
    Tick,
    /// A batch and all earlier ones are on disk.
    Persisted {
        /// The number of the [`RaftEffect::Append`].
        number: u64,
    },
    /// Entries are applied and published.
    Applied {
        /// The last of them.
        index: Index,
    },
}

/// A leadership transfer that is being prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The term in which this member is the leader.
    pub term: Term,
    /// The successor.
    pub to: MemberId,
}

/// Identifies a read until it succeeds or fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// An action for the driver to execute. Effects must be executed in order.
#[derive(Debug, PartialEq)]
pub enum RaftEffect {
    /// Send messages to their recipients. Any of them may be lost. A
    /// [`raft::eraftpb::MessageType::MsgSnapshot`] carries only metadata, so the snapshot file must
    /// be uploaded first.
    Send(Vec<Message>),
    /// Send proposals to the leader. They may be lost.
    Forward {
        /// The leader.
        to: MemberId,
        /// The proposals.
        forward: Forward,
    },
    /// Tell a peer that its proposals are rejected. The message may be lost.
    RejectForward {
        /// The peer.
        to: MemberId,
        /// The proposals.
        rejection: ForwardRejected,
    },
    /// Replace the state with that of a received snapshot, before the next [`RaftEffect::Append`]
    /// is written and before anything else is applied. [`RaftInput::Applied`] follows.
    Install(SnapshotMetadata),
    /// Write one batch to the WAL. [`RaftInput::Persisted`] follows.
    Append {
        /// Ascending without gaps.
        number: u64,
        /// The installed snapshot, if there was one. The log begins after it.
        installed: Option<SnapshotMark>,
        /// Empty when only the hard state changes.
        entries: Vec<Entry>,
        /// The hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether the batch must be synced.
        must_sync: bool,
    },
    /// Apply committed entries. [`RaftInput::Applied`] follows.
    Apply(Vec<Entry>),
    /// Report a failed proposal to its caller. After [`ProposeError::TimedOut`] it may still be
    /// applied; after any other error it never will be.
    Reject(ProposalId, ProposeError),
    /// Tell the callers that the published state is fresh enough for their reads.
    ReadReady(Vec<ReadId>, Index),
    /// Tell the callers that no read index could be obtained.
    ReadFailed(Vec<ReadId>, ReadError),
    /// Take a snapshot at or after this index, which a peer needs. [`RaftInput::SnapshotTaken`]
    /// follows. Repeated until then.
    TakeSnapshot(Index),
    /// Verify the snapshot at this index, which could not be uploaded intact, and replace it if it
    /// is corrupt.
    VerifySnapshot(Index),
    /// Read a chunk of entries back from the WAL. [`RaftInput::WalRead`] follows.
    ReadWal {
        /// The follower that needs the entries.
        peer: MemberId,
        /// The requested entries. The chunk is a prefix of this range.
        range: EntryRange,
    },
    /// Report that this member now participates in elections without knowing, or having caught up
    /// with, this voter's log. This is unsafe only if its own disk was rolled back.
    StoppedWaitingFor(MemberId),
    /// Connect to the members as of the last committed entry. Emitted on every change.
    Membership(Arc<Membership>),
    /// Obtain the remaining TTLs from the Store. [`RaftInput::HandOver`] follows.
    CheckpointLeases(Transfer),
    /// Propose to promote a learner that has caught up. Repeated until it is promoted.
    Promote(MemberId),
    /// Report that there is no leader and this member cannot become one, because its log lacks an
    /// entry known to be committed. Emitted once, after several election timeouts.
    LacksCommitted {
        /// The end of the log.
        last: Index,
        /// The last entry that is known to be committed.
        committed: Index,
    },
    /// Report that this member cannot follow the leader, whose log conflicts with locally committed
    /// entries. Emitted once.
    Contradicts {
        leader: MemberId,
        /// The last entry that is committed here.
        committed: Index,
    },
    /// Report a recovery action to the operator.
    Notice(Notice),
    /// Stop the process: this member was removed from the cluster, and the change is committed.
    Removed,
}

/// An action that a member takes on its own to keep the cluster available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This leader appears to have exited, so an election may begin before the timeout.
    LeaderDown(MemberId),
    /// This member transfers leadership because of its disk.
    SteppingAside {
        /// The successor.
        to: MemberId,
        fault: DiskFault,
    },
    /// This member transfers leadership, because its Store makes no progress.
    StoreStalled {
        /// The voter whose Store is furthest ahead.
        to: MemberId,
    },
}

/// Why a member cannot write to its WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskFault {
    /// WalWriter is waiting for space, or the snapshot that the member needs does not fit.
    #[error("the disk is full")]
    Full,
    /// A write or sync has not returned.
    #[error("a write to the disk has stalled")]
    Stalled,
    /// The data or WAL directory is no longer at its path, so a restart would not find new writes.
    #[error("the data or WAL directory has been deleted, moved or mounted over")]
    Detached,
}

/// The engine's initial state and configuration.
#[derive(Debug)]
pub struct RaftStartState {
    pub id: MemberId,
    /// `--election-timeout` in ticks of `--heartbeat-interval`.
    pub election_ticks: usize,
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// Whether a leader promotes learners that have caught up.
    pub promote_learners: bool,
    /// The number of ticks after which an unapplied proposal fails.
    pub proposal_ticks: u64,
    /// The maximum bytes of uncommitted proposals in the log.
    pub uncommitted_bytes_max: u64,
    /// The number of applied entries kept in memory for slow peers.
    pub catch_up_entries: u64,
    /// Whether to keep as many applied entries as memory allows, for BackupWriter.
    pub keeps_log: bool,
    /// Seeds the election timeouts. Must differ across restarts, so that read rounds are unique.
    pub seed: u64,
    /// The last applied entry.
    pub applied: Index,
    /// Index and term of the entry before the first of `entries`. At most `applied`.
    pub before: (Index, Term),
    /// The hard state on disk.
    pub hard_state: HardState,
    /// The membership as of `applied`. Empty for a member that joins.
    pub membership: Arc<Membership>,
    /// The log after `before`. The applied part is kept for slow peers.
    pub entries: Vec<Entry>,
}
