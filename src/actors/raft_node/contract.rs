//! The inputs and effects of RaftNode's engine, and the state from which it starts.

use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState, Message, SnapshotMetadata};

use super::ReadError;
use crate::{
    actors::{peer::UploadOutcome, proposal::ProposeError},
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
    /// Commit a proposal, here or through the leader. Without a leader it waits.
    Propose {
        /// Greater than all earlier ids of this member. An [`RaftEffect::Refuse`] names it.
        id: ProposalId,
        /// An encoded [`crate::command::Proposal`] with this id and this member.
        data: Bytes,
        /// Whether its command is [`crate::command::Command::Members`], which needs a configuration-change entry.
        members: bool,
    },
    /// Find a read index.
    Read {
        /// [`RaftEffect::ReadReady`] and [`RaftEffect::ReadFailed`] name it.
        id: ReadId,
    },
    /// A message from a peer that passed [`crate::wire::check`]. One with a snapshot comes as [`RaftInput::Snapshot`].
    Step(Message),
    /// A [`raft::eraftpb::MessageType::MsgSnapshot`] from a peer, after the snapshot's file is durable here and was read.
    Snapshot {
        /// The message, with metadata alone.
        message: Message,
        /// The membership in the snapshot's state.
        membership: Arc<Membership>,
    },
    /// Proposals from a peer that takes this member for the leader.
    Forwarded(CheckedForward),
    /// The leader has rejected proposals that this member forwarded.
    Refused(ForwardRejected),
    /// A peer could not be reached, or messages to it were dropped.
    Unreachable(MemberId),
    /// A snapshot is on disk here that may be sent to peers.
    SnapshotTaken(SnapshotMetadata),
    /// The upload of a snapshot to a peer has ended. Comes once for each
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
    /// Transfer the leadership to this voter, or to the one that is furthest along. Does nothing if this member does not
    /// lead or no other can.
    Transfer(Option<MemberId>),
    /// A heartbeat interval has passed.
    Tick,
    /// A batch and all before it are on disk.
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

/// Identifies a read until it succeeds or fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// What the driver must do, in the order of the list.
#[derive(Debug, PartialEq)]
pub enum RaftEffect {
    /// Send messages to the peers that they name. Any of them may be lost. A
    /// [`raft::eraftpb::MessageType::MsgSnapshot`] carries metadata alone: the snapshot's file must be uploaded first.
    Send(Vec<Message>),
    /// Send proposals to the leader. They may be lost.
    Forward {
        /// The leader.
        to: MemberId,
        /// The proposals.
        forward: Forward,
    },
    /// Tell a peer that its proposals are rejected. The message may be lost.
    RefuseForward {
        /// The peer.
        to: MemberId,
        /// The proposals.
        refusal: ForwardRejected,
    },
    /// Replace the state with that of a received snapshot, before the next [`RaftEffect::Append`] is written and before
    /// anything else is applied. [`RaftInput::Applied`] follows.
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
    /// Tell the caller that its proposal failed. After [`ProposeError::TimedOut`] it may still be applied, after all other
    /// errors it will never be.
    Refuse(ProposalId, ProposeError),
    /// Tell the callers that the published state is fresh enough for their reads.
    ReadReady(Vec<ReadId>, Index),
    /// Tell the callers that no read index was found.
    ReadFailed(Vec<ReadId>, ReadError),
    /// Take a snapshot at or after this index, which a peer needs. [`RaftInput::SnapshotTaken`] follows. Repeated until
    /// then.
    TakeSnapshot(Index),
    /// Verify the snapshot at this index, which could not be uploaded intact, and replace it if it
    /// is corrupt.
    VerifySnapshot(Index),
    /// Read a chunk of entries back from the WAL. [`RaftInput::WalRead`] follows.
    ReadWal {
        /// The follower that needs the entries.
        peer: MemberId,
        /// The entries, of which the chunk is the beginning.
        range: EntryRange,
    },
    /// Report that this member takes part in elections without knowing, or having caught up with,
    /// this voter's log. That is unsafe only if its own disk was rolled back.
    StoppedWaitingFor(MemberId),
    /// Connect to the members as of the last committed entry. Comes with each change.
    Membership(Arc<Membership>),
    /// Propose to promote a learner that has caught up. Repeated until it is promoted.
    Promote(MemberId),
    /// Report that there is no leader and this member cannot become one: its log lacks an entry that is known to be
    /// committed. Comes once, after some election timeouts.
    LacksCommitted {
        /// The end of the log.
        last: Index,
        /// The last entry that is known to be committed.
        committed: Index,
    },
    /// Report that the leader's log contradicts the committed log of this member, which cannot follow it. Comes once.
    Contradicts {
        /// The leader.
        leader: MemberId,
        /// The last entry that is committed here.
        committed: Index,
    },
    /// Stop the process: this member was removed from the cluster, and the change is committed.
    Removed,
}

/// The state and the settings with which an engine starts.
#[derive(Debug)]
pub struct RaftStartState {
    /// This member.
    pub id: MemberId,
    /// `--election-timeout` in ticks of `--heartbeat-interval`.
    pub election_ticks: usize,
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// Whether a leader promotes learners that have caught up.
    pub promote_learners: bool,
    /// Ticks after which a proposal that is not applied fails.
    pub proposal_ticks: u64,
    /// Bytes of proposals that may be in the log without being committed.
    pub uncommitted_bytes_max: u64,
    /// Applied entries that stay in memory for slow peers.
    pub catch_up_entries: u64,
    /// Whether as many applied entries as memory allows stay there, for BackupWriter.
    pub keeps_log: bool,
    /// Determines the election timeouts. Must differ between starts, so that their read rounds differ.
    pub seed: u64,
    /// The last applied entry.
    pub applied: Index,
    /// Index and term of the entry before the first of `entries`. At most `applied`.
    pub before: (Index, Term),
    /// The hard state on disk.
    pub hard_state: HardState,
    /// The membership as of `applied`. Empty for a member that joins.
    pub membership: Arc<Membership>,
    /// The log after `before`. The applied part of it is for slow peers.
    pub entries: Vec<Entry>,
}
