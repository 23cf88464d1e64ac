//! RaftNode runs the Raft protocol for this member. It owns the `raft` crate's node and the
//! in-memory tail of the log.
//!
//! It commits proposals ([`Propose`]) and obtains read indexes ([`ReadIndex`]) for the APIs. It
//! sends log batches to WalWriter and committed entries to the Store, and both report their
//! progress. Each proposal gets one response: applied, rejected before entering the log, or outcome
//! unknown.
//!
//! [`engine`] makes the decisions, [`driver`] executes them, and [`actor`] owns the mailbox.

pub mod actor;
pub mod conf_change;
mod contract;
pub mod driver;
pub mod engine;
mod evicted;
pub mod log;
mod output;
mod proposals;
mod raft_core;
mod reads;
pub mod wal_entry;

use crate::{
    actors::{mailbox::ActorRequest, proposal::ProposeError},
    command::Command,
    storage::apply::Applied,
    types::{Index, MemberId},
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
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// No quorum responded in time.
    #[error("request timed out")]
    TimedOut,
    /// The member cannot apply new entries, because it cannot write to its disk.
    #[error("this member cannot write to its disk; use another member")]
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

/// A message from a peer.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct PeerMessageReceived {
    /// The peer.
    pub from: MemberId,
    /// The message.
    pub message: crate::actors::peer::InboundMessage,
    /// Its mailbox permit.
    pub permit: crate::actors::mailbox::MailboxPermit,
}
