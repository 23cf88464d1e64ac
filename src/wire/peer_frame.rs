//! The frames that members exchange, and the encoding of their payloads. [`super::decoder`] splits
//! a stream into frames.
//!
//! A large batch is split across several frames, in order: a frame ends with the message that takes
//! it past [`BATCH_BYTES`]. This limit and the limits on element counts bound the memory used by a
//! frame.

use bytes::Bytes;
use raft::eraftpb::Message;

use super::{
    Forward, ForwardRejected, ForwardedProposal, LeaseRequestBatch, LeaseResponseBatch, StateHash,
    frame,
    message::{self, ENTRIES_MAX, MESSAGE_BYTES_MIN},
    pack::{
        MsgpackError, MsgpackReader, begin_array, end_array, put_array, put_bin, put_bool, put_uint,
    },
};
use crate::{
    command::ProposalId,
    types::{Index, Term},
};

/// The size at which no more messages are added to a frame.
pub const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of messages per frame.
pub const MESSAGES_MAX: usize = 4096;
/// The maximum number of proposals, or proposal IDs, per frame.
pub const PROPOSALS_MAX: usize = 1 << 16;
/// The current version of all frame kinds.
const VERSION: u8 = 1;

/// A message between members.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerFrame {
    /// Raft messages, in the order in which they were created. The receiver must check them with
    /// [`super::check`].
    Raft(Vec<Message>),
    /// Proposals for the leader.
    Forward(Forward),
    /// Proposals that the leader has rejected.
    Rejection(ForwardRejected),
    /// Requests a [`Pong`](PeerFrame::Pong) on the same stream.
    Ping {
        /// Echoed in the response.
        nonce: u64,
    },
    /// The response to a [`Ping`](PeerFrame::Ping).
    Pong {
        /// The nonce from the ping.
        nonce: u64,
    },
    /// The hash of the sender's state, for the leader.
    StateHash(StateHash),
    /// Lease requests for the leader.
    LeaseRequests(LeaseRequestBatch),
    /// The leader's responses to lease requests.
    LeaseResponses(LeaseResponseBatch),
    /// The text of the sender's roster, which has grown. Sent only to a peer that has introduced
    /// itself.
    Roster(Bytes),
}

/// The nonce of a pong that responds to no ping, and shows that the receiver is still reading.
pub const PROGRESS_NONCE: u64 = 0;

/// Returns the maximum payload size that a member sends, given that its entries and proposals are
/// at most `entry_bytes_max` bytes.
pub fn payload_max(entry_bytes_max: usize) -> usize {
    // A frame can have just under `BATCH_BYTES` before its last message is added. The crate fills a
    // message with up to 1 MiB, or with one larger entry. It counts 12 bytes for the fields of an
    // entry, which take up to 30 here.
    BATCH_BYTES + entry_bytes_max + 3 * (1 << 20)
}

/// Appends a message to `out`. A large batch is split into several frames.
pub fn encode(frame: &PeerFrame, out: &mut Vec<u8>) {
    match frame {
        PeerFrame::Raft(messages) => encode_raft(messages, out),
        PeerFrame::Forward(forward) => encode_forward(forward, out),
        PeerFrame::Rejection(rejection) => encode_rejection(rejection, out),
        PeerFrame::Ping { nonce } => put_frame(out, 4, |out| put_uint(out, *nonce)),
        PeerFrame::Pong { nonce } => put_frame(out, 5, |out| put_uint(out, *nonce)),
        PeerFrame::StateHash(StateHash { index, hash }) => put_frame(out, 6, |out| {
            put_array(out, 2);
            put_uint(out, index.0);
            put_uint(out, *hash);
        }),
        PeerFrame::LeaseRequests(requests) => put_frame(out, 7, |out| requests.encode(out)),
        PeerFrame::LeaseResponses(responses) => put_frame(out, 8, |out| responses.encode(out)),
        PeerFrame::Roster(text) => put_frame(out, 9, |out| put_bin(out, text)),
    }
}

/// Appends Raft messages to `out`. A large batch is split into several frames, and an empty one
/// produces none.
pub fn encode_raft(messages: &[Message], out: &mut Vec<u8>) {
    let entry_count = |message: &Message| message.entries.len();
    if messages.is_empty() {
        return;
    }
    put_batches(out, 1, messages, entry_count, |_| {}, message::encode);
}

fn encode_forward(forward: &Forward, out: &mut Vec<u8>) {
    let head = |out: &mut Vec<u8>| {
        put_array(out, 3);
        put_uint(out, forward.term.0);
        put_uint(out, forward.oldest.0);
    };
    put_batches(
        out,
        2,
        &forward.proposals,
        |_| 0,
        head,
        |proposal, out| {
            put_array(out, 3);
            put_uint(out, proposal.id.0);
            put_bool(out, proposal.members);
            put_bin(out, &proposal.data);
        },
    );
}

fn encode_rejection(rejection: &ForwardRejected, out: &mut Vec<u8>) {
    let head = |out: &mut Vec<u8>| {
        put_array(out, 2);
        put_uint(out, rejection.term.0);
    };
    put_batches(out, 3, &rejection.ids, |_| 0, head, |id, out| put_uint(out, id.0));
}

fn put_frame(out: &mut Vec<u8>, kind: u8, payload: impl FnOnce(&mut Vec<u8>)) {
    let start = frame::begin(out);
    payload(out);
    frame::finish(out, start, kind, VERSION);
}

/// Appends one or more frames, each with `head` and an array of items. With no items, it appends
/// one frame with an empty array. `entry_count` returns the number of log entries in an item.
fn put_batches<T>(
    out: &mut Vec<u8>,
    kind: u8,
    items: &[T],
    entry_count: impl Fn(&T) -> usize,
    head: impl Fn(&mut Vec<u8>),
    encode: impl Fn(&T, &mut Vec<u8>),
) {
    let count_max = if kind == 1 { MESSAGES_MAX } else { PROPOSALS_MAX };
    let mut items = items.iter().peekable();
    loop {
        let start = frame::begin(out);
        head(out);
        let array = begin_array(out);
        let (mut count, mut entries) = (0, 0);
        while let Some(item) = items.peek() {
            entries += entry_count(item);
            let is_full =
                count == count_max || entries > ENTRIES_MAX || out.len() - start >= BATCH_BYTES;
            if is_full && count > 0 {
                break;
            }
            encode(item, out);
            items.next();
            count += 1;
        }
        end_array(out, array, count as u32);
        frame::finish(out, start, kind, VERSION);
        if items.peek().is_none() {
            return;
        }
    }
}

/// Returns whether frames of this kind and version can be decoded.
pub(super) fn is_known(kind: u8, version: u8) -> bool {
    (1..=9).contains(&kind) && version == VERSION
}

pub(super) fn decode(kind: u8, payload: Bytes) -> Result<PeerFrame, MsgpackError> {
    let mut reader = MsgpackReader::new(payload);
    let frame = match kind {
        1 => PeerFrame::Raft(decode_raft(&mut reader)?),
        2 => PeerFrame::Forward(decode_forward(&mut reader)?),
        3 => PeerFrame::Rejection(decode_rejection(&mut reader)?),
        4 => PeerFrame::Ping { nonce: reader.uint("nonce")? },
        5 => PeerFrame::Pong { nonce: reader.uint("nonce")? },
        6 => {
            reader.record("state hash", 2)?;
            let index = Index(reader.uint("index")?);
            PeerFrame::StateHash(StateHash { index, hash: reader.uint("hash")? })
        }
        7 => PeerFrame::LeaseRequests(LeaseRequestBatch::decode(&mut reader)?),
        8 => PeerFrame::LeaseResponses(LeaseResponseBatch::decode(&mut reader)?),
        _ => PeerFrame::Roster(reader.bin("roster")?),
    };
    reader.end()?;
    Ok(frame)
}

fn decode_raft(reader: &mut MsgpackReader) -> Result<Vec<Message>, MsgpackError> {
    let count = reader.count("messages", MESSAGE_BYTES_MIN, MESSAGES_MAX)?;
    let mut entries_left = ENTRIES_MAX;
    let mut messages = Vec::with_capacity(count);
    for _ in 0..count {
        messages.push(message::decode(reader, &mut entries_left)?);
    }
    Ok(messages)
}

fn decode_forward(reader: &mut MsgpackReader) -> Result<Forward, MsgpackError> {
    reader.record("forward", 3)?;
    let term = Term(reader.uint("term")?);
    let oldest = ProposalId(reader.uint("oldest")?);
    let count = reader.count("proposals", 5, PROPOSALS_MAX)?;
    let mut proposals = Vec::with_capacity(count);
    for _ in 0..count {
        reader.record("proposal", 3)?;
        proposals.push(ForwardedProposal {
            id: ProposalId(reader.uint("proposal id")?),
            members: reader.boolean("members")?,
            data: reader.bin("proposal data")?,
        });
    }
    Ok(Forward { term, oldest, proposals })
}

fn decode_rejection(reader: &mut MsgpackReader) -> Result<ForwardRejected, MsgpackError> {
    reader.record("refusal", 2)?;
    let term = Term(reader.uint("term")?);
    let count = reader.count("proposals", 1, PROPOSALS_MAX)?;
    let mut ids = Vec::with_capacity(count);
    for _ in 0..count {
        ids.push(ProposalId(reader.uint("proposal id")?));
    }
    Ok(ForwardRejected { term, ids })
}
