//! Peer messages and their encoding: MessagePack in checksummed frames.
//!
//! The `raft` crate's messages are encoded here too, so that no peer data reaches a protobuf
//! parser. After decoding they must pass [`check`], because the crate panics on messages that a
//! correct member never sends. This module does no I/O. docs/internals/peer-protocol.md describes the format.

pub mod adoption;
pub mod check;
pub mod decoder;
pub mod error;
pub mod forwarded;
pub mod frame;
pub mod heartbeat;
pub mod hello;
pub mod introduction;
pub mod lease;
pub mod message;
pub mod orphan;
pub mod pack;
pub mod peer_frame;
pub mod rejoin;
pub mod report;
pub mod snapshot_chunk;
pub mod timeouts;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    command::ProposalId,
    types::{Index, Term},
};
pub use decoder::Decoder;
pub use error::WireError;
pub use forwarded::CheckedForward;
pub use hello::{Hello, HelloError, PeerStanding};
pub use lease::{LeaseRequest, LeaseRequestBatch, LeaseResponseBatch, LeaseState};
pub use peer_frame::{PeerFrame, encode, encode_raft, payload_max};

/// Proposals that a member forwards to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// The term in which the sender believes the receiver is the leader. A receiver in any other
    /// term drops the message, so a proposal can enter the log only in a term that its sender
    /// knows.
    pub term: Term,
    /// The sender's oldest pending proposal. It will not resend earlier ones.
    pub oldest: ProposalId,
    /// The proposals, in ascending ID order. Messages can be lost, so a proposal may be sent
    /// several times. The leader deduplicates by ID.
    pub proposals: Vec<ForwardedProposal>,
}

/// A proposal in a [`Forward`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedProposal {
    /// The id, which is also in `data`.
    pub id: ProposalId,
    /// Whether the proposal changes the membership.
    pub members: bool,
    /// The sender's encoded [`crate::command::Proposal`].
    pub data: Bytes,
}

/// Forwarded proposals that the leader has rejected. They are not in the log in this term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardRejected {
    /// The leader's term.
    pub term: Term,
    /// The ids of the proposals, in ascending order.
    pub ids: Vec<ProposalId>,
}

/// A hash of a member's full state. The leader compares the hashes of all members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    /// The index of the last entry that is part of the state.
    pub index: Index,
    /// The hash.
    pub hash: u64,
}
