//! RaftNode is the member's part in Raft: it owns the `raft` crate's node and the recent log in memory.
//!
//! It commits proposals ([`Propose`]) and finds read indexes ([`ReadIndex`]) for the APIs. Batches of the log go to
//! WalWriter, committed entries to the Store, and both report their progress. Each proposal gets one response: it is
//! applied, it was refused before it entered the log, or its outcome is unknown.
//!
//! [`engine`] decides, [`driver`] carries out, [`actor`] owns the mailbox.

pub mod actor;
pub mod conf_change;
mod contract;
pub mod driver;
pub mod engine;
mod evicted;
pub mod log;
mod proposals;
mod reads;
pub mod wal_entry;

use crate::{
    actors::{mailbox::ActorRequest, proposal::ProposeError},
    command::Command,
    storage::apply::Applied,
    types::{Index, MemberId},
};

/// Commits a command. The response comes when it is applied or has failed.
///
/// Sent by the APIs and by LeaseKeeper. If the mailbox is full, nothing was proposed.
#[derive(Debug)]
pub struct Propose(pub Command);

impl ActorRequest for Propose {
    type Response = Result<Applied, ProposeError>;
}

/// Makes sure that the published state has every write that was acknowledged before this request.
///
/// The response is the read index, and comes once that entry is applied and published here. Requests of one turn share
/// one round of messages.
#[derive(Debug)]
pub struct ReadIndex;

impl ActorRequest for ReadIndex {
    type Response = Result<Index, ReadError>;
}

/// Why there is no read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// No quorum responded in time.
    #[error("request timed out")]
    TimedOut,
    /// The member is shutting down.
    #[error("server stopped")]
    Stopping,
}

/// Transfers the leadership to this voter, or to the one that is furthest along. Does nothing if this member does not lead
/// or there is no other voter. The published state shows the new leader.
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
    /// Its permit to wait in the mailbox.
    pub permit: crate::actors::mailbox::MailboxPermit,
}
