//! RaftNode runs the Raft protocol for this member. It owns the `raft` crate's node and the
//! in-memory tail of the log.
//!
//! It commits proposals ([`Propose`]) and obtains read indexes ([`ReadIndex`]) for the APIs. It
//! sends log batches to WalWriter and committed entries to the Store, and both report their
//! progress. Each proposal gets one response: applied, rejected before entering the log, or outcome
//! unknown.
//!
//! [`engine`] makes the decisions, [`driver`] executes them, and [`actor`] owns the mailbox.

pub(crate) mod actor;
pub mod conf_change;
mod contract;
pub mod driver;
pub mod engine;
mod evicted;
mod log;
mod output;
mod proposals;
mod raft_core;
mod reads;
pub mod wal_entry;

use callboard_common::error_messages;

use crate::{
    actors::{
        mailbox::{ActorRequest, MailboxPermit, ReplySender},
        peer::{InboundMessage, LinkEvent, OutboundMessage, UploadOutcome},
        proposal::ProposeError,
    },
    command::Command,
    storage::apply::Applied,
    types::{Index, MemberId, Version},
};

/// Commits a command, and responds when it is applied or has failed.
///
/// Sent by the APIs and by LeaseKeeper. If the mailbox is full, nothing was proposed.
#[derive(Debug)]
pub struct Propose(pub Command);

impl ActorRequest for Propose {
    type Response = Result<Applied, ProposeError>;
}

/// Ensures that the published state includes every write acknowledged before this request.
///
/// The response is the read index, sent once that entry is applied and published locally. Requests
/// in the same turn share one round of messages.
#[derive(Debug)]
pub struct ReadIndex;

impl ActorRequest for ReadIndex {
    type Response = Result<Index, ReadError>;
}

/// Why a read index request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader")]
    NoLeader,
    /// No quorum responded in time.
    #[error("request timed out")]
    TimedOut,
    /// The member cannot apply new entries, because it cannot write to its disk.
    #[error("{}", error_messages::UNWRITABLE)]
    Unwritable,
    /// The member is shutting down.
    #[error("server stopped")]
    Stopping,
}

/// Transfers leadership to this voter, or to the most up-to-date one. Does nothing if this member
/// is not the leader or there is no other voter. The published state shows the new leader.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct TransferLeadership(pub Option<MemberId>);

/// A message from another member. The peer port sends it, and there is no response. If the mailbox
/// is full, Raft messages are dropped, because Raft retransmits them. Other messages wait for a
/// permit for a limited time.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct PeerMessageReceived {
    pub from: MemberId,
    pub message: InboundMessage,
    pub permit: MailboxPermit,
}

/// A heartbeat interval has elapsed. Sent externally, because a flood of messages would starve the
/// actor's own timer.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct Tick;

/// Rejects further proposals and reads. Completes when all accepted proposals have been applied or
/// have failed.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct StopAccepting(pub ReplySender<()>);

/// Stops the actor; later messages are lost. Completes once no more batches will be sent to
/// WalWriter, which may then stop too.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct Stop(pub ReplySender<()>);

/// A peer could not be reached, or messages to it were dropped. Sent at most once for each such
/// event.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct Unreachable(pub MemberId);

/// A connection with a peer has opened, closed or been refused.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct LinkChanged(pub MemberId, pub LinkEvent);

/// A snapshot upload has finished. Sent once for each [`OutboundMessage::Snapshot`].
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct SnapshotSent {
    /// The member that the snapshot was sent to.
    pub to: MemberId,
    /// Whether the peer has the snapshot.
    pub outcome: UploadOutcome,
}

/// Sends a LeaseKeeper message to a peer through RaftNode, which owns the network. The message may
/// be lost.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct SendToPeer {
    pub to: MemberId,
    pub message: OutboundMessage,
}

/// This member's state hash at `index` is ready. The leader compares it; other members send it to
/// the leader.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct StateHashed {
    /// The last entry that the state includes.
    pub index: Index,
    pub hash: u64,
}

/// An unknown member has connected; see [`crate::actors::peer::Network::contact`].
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct UnknownPeerConnected {
    pub id: MemberId,
    pub urls: Vec<String>,
}

/// A peer has advertised its version, now or before this member started.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct PeerVersion(pub MemberId, pub Version);
