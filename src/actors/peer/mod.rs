//! Connections to the other members, with one task per peer to send RaftNode's messages.
//!
//! Delivery is best effort because Raft retransmits. If a peer is unreachable or its queue is full,
//! messages are dropped and RaftNode is notified. RaftNode never blocks.

mod actor;
pub mod dial;
pub mod engine;
pub mod peers;
pub mod snapshot_sender;

use raft::eraftpb::{Entry, Message};

pub use self::dial::ReverseStreams;
use crate::{
    storage::mvcc::Membership,
    types::{Index, MemberId},
    wire::{
        CheckedForward, Forward, ForwardRejected, ForwardedProposal, LeaseRequestBatch,
        LeaseResponseBatch, PeerFrame, StateHash,
    },
};

/// A message to a peer.
#[derive(Debug)]
pub enum OutboundMessage {
    /// Raft messages, in order. None is a [`raft::eraftpb::MessageType::MsgSnapshot`].
    Raft(Vec<Message>),
    /// Proposals, for the leader.
    Forward(Forward),
    /// Proposals from the peer that the leader rejected.
    Rejection(ForwardRejected),
    /// The hash of this member's state, for the leader.
    StateHash(StateHash),
    /// Lease requests for the leader.
    LeaseRequests(LeaseRequestBatch),
    /// Responses to the peer's lease requests.
    LeaseResponses(LeaseResponseBatch),
    /// A message with snapshot metadata. The snapshot file is sent first;
    /// [`super::raft_node::SnapshotSent`] reports whether both arrived.
    Snapshot(Message),
}

/// News about the connections with a peer, from which RaftNode infers that its process has exited, or
/// that its messages are only delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// The peer has opened a stream to this member.
    Opened,
    /// That stream has ended, and no other has replaced it. Its messages were delivered before.
    Closed,
    /// Nothing is listening at the peer's URL.
    Refused,
    /// Data keeps arriving from the peer, and may be ahead of its heartbeats.
    Receiving,
    /// The peer keeps reading data, which may be ahead of the heartbeats that it would respond to.
    Delivering,
}

/// The result of uploading a snapshot to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadOutcome {
    /// The peer has the snapshot.
    Delivered,
    /// The network or the peer failed.
    Failed,
    /// The file of the snapshot at this index is unreadable, or the peer found it invalid.
    Invalid(Index),
}

impl OutboundMessage {
    /// Converts the message to a frame for the peer's stream. Returns `None` for a snapshot, which
    /// uses a separate connection.
    pub fn into_frame(self) -> Option<PeerFrame> {
        Some(match self {
            OutboundMessage::Raft(messages) => PeerFrame::Raft(messages),
            OutboundMessage::Forward(forward) => PeerFrame::Forward(forward),
            OutboundMessage::Rejection(rejection) => PeerFrame::Rejection(rejection),
            OutboundMessage::StateHash(hash) => PeerFrame::StateHash(hash),
            OutboundMessage::LeaseRequests(batch) => PeerFrame::LeaseRequests(batch),
            OutboundMessage::LeaseResponses(batch) => PeerFrame::LeaseResponses(batch),
            OutboundMessage::Snapshot(_) => return None,
        })
    }

    /// Returns the approximate size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            OutboundMessage::Raft(messages) => messages.iter().map(message_bytes).sum(),
            OutboundMessage::Forward(forward) => forward_bytes(forward),
            OutboundMessage::Rejection(rejection) => size_of_val(&rejection.ids[..]),
            OutboundMessage::LeaseRequests(batch) => size_of_val(&batch.requests[..]),
            OutboundMessage::LeaseResponses(batch) => size_of_val(&batch.states[..]),
            OutboundMessage::StateHash(_) | OutboundMessage::Snapshot(_) => {
                size_of::<OutboundMessage>()
            }
        }
    }
}

impl InboundMessage {
    /// Returns the approximate size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            InboundMessage::Raft(messages) => messages.iter().map(message_bytes).sum(),
            InboundMessage::Forward(checked) => forward_bytes(checked.forward()),
            InboundMessage::Rejection(rejection) => size_of_val(&rejection.ids[..]),
            InboundMessage::StateHash(_) => size_of::<InboundMessage>(),
        }
    }
}

fn message_bytes(message: &Message) -> usize {
    let entries = message.entries.iter();
    let data = entries.map(|entry| size_of::<Entry>() + entry.data.len() + entry.context.len());
    size_of::<Message>() + message.context.len() + data.sum::<usize>()
}

fn forward_bytes(forward: &Forward) -> usize {
    forward.proposals.iter().map(|p| size_of::<ForwardedProposal>() + p.data.len()).sum()
}

/// A message from a peer to RaftNode, decoded and checked.
#[derive(Debug)]
pub enum InboundMessage {
    /// Raft messages, in order.
    Raft(Vec<Message>),
    /// Proposals, for this member as the leader.
    Forward(CheckedForward),
    /// Proposals from this member that the leader rejected.
    Rejection(ForwardRejected),
    /// The hash of the peer's state.
    StateHash(StateHash),
}

/// RaftNode's interface to its peers. No method blocks.
pub trait Network: Send {
    /// Sends a message, or drops it.
    fn send(&mut self, to: MemberId, message: OutboundMessage);

    /// Connects back to a member that is not (yet) known here. The connection is kept until the
    /// membership lists that member as removed, or many others have been used since.
    fn contact(&mut self, id: MemberId, urls: Vec<String>);

    /// Connects to new members and disconnects from removed ones.
    fn members(&mut self, membership: &Membership);
}

/// The network of a member that has no peers.
#[derive(Debug)]
pub struct NoNetwork;

impl Network for NoNetwork {
    fn send(&mut self, _to: MemberId, _message: OutboundMessage) {}

    fn contact(&mut self, _id: MemberId, _urls: Vec<String>) {}

    fn members(&mut self, _membership: &Membership) {}
}
