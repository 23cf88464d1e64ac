//! LeaseKeeper handles the v3 lease requests that only the leader can serve: renewals and
//! remaining-TTL queries.
//!
//! On the leader, it confirms leadership with one read index per batch and passes the requests to
//! Store. On other members, it forwards them to the leader. Requests and responses bypass the log
//! and may be lost. Requests are safe to retry.

pub mod actor;
pub mod engine;

use crate::{
    actors::mailbox::{ActorRequest, MailboxPermit},
    types::MemberId,
    wire::{LeaseRequest, LeaseRequestBatch, LeaseResponseBatch, LeaseState},
};

/// Requests from the APIs to the leader. There is no reply if the leader's response is lost, so the
/// caller needs a timeout.
#[derive(Debug)]
pub struct LeaderLeaseRequest(
    /// At most [`crate::wire::lease::LEASE_REQUESTS_MAX`].
    pub Vec<LeaseRequest>,
);

impl ActorRequest for LeaderLeaseRequest {
    /// One state for each request, in order.
    type Response = Result<Vec<LeaseState>, LeaseRequestError>;
}

/// Why a request failed. A retry may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseRequestError {
    /// No leader is known, or the queried member is not the leader.
    #[error("no leader")]
    NoLeader,
    /// Too many requests are queued.
    #[error("too many requests")]
    TooMany,
}

/// A lease message received on a peer's stream.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct PeerLeaseMessageReceived {
    pub from: MemberId,
    pub message: PeerLeaseMessage,
    pub permit: MailboxPermit,
}

/// A lease message between members.
#[derive(Debug)]
pub enum PeerLeaseMessage {
    /// Requests to this member as the leader.
    Requests(LeaseRequestBatch),
    /// The leader's responses.
    Responses(LeaseResponseBatch),
}

impl PeerLeaseMessage {
    /// Returns the approximate size in memory.
    pub fn bytes(&self) -> usize {
        match self {
            PeerLeaseMessage::Requests(batch) => size_of_val(&batch.requests[..]),
            PeerLeaseMessage::Responses(batch) => size_of_val(&batch.states[..]),
        }
    }
}
