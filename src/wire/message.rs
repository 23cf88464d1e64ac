//! Encodes and decodes the `raft` crate's messages as MessagePack.
//!
//! A record is an array of fields in the fixed order listed in docs/internals/peer-protocol.md. The crate's
//! deprecated fields are omitted, as is snapshot data, which is sent separately. Decoding does not
//! copy entry data. Decoded messages must pass [`super::check`] before they reach the crate.

use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot};

use super::pack::{
    MsgpackError, MsgpackReader, put_array, put_bin, put_bool, put_int, put_nil, put_uint,
};

/// The number of fields of a message.
const MESSAGE_FIELDS: usize = 15;
/// The minimum size of a message: one byte for the array, two for an empty context, and one for
/// each other field.
pub(super) const MESSAGE_BYTES_MIN: usize = 2 + MESSAGE_FIELDS;
/// The minimum size of an entry.
const ENTRY_BYTES_MIN: usize = 8;
/// The maximum number of entries per message. The crate limits a message to 1 MiB and counts 12
/// bytes for an empty entry.
pub const ENTRIES_MAX: usize = 1 << 17;
/// The maximum number of members in a snapshot.
pub const MEMBERS_MAX: usize = 1000;

pub fn encode(message: &Message, out: &mut Vec<u8>) {
    put_array(out, MESSAGE_FIELDS);
    put_uint(out, message.get_msg_type() as u64);
    put_uint(out, message.to);
    put_uint(out, message.from);
    put_uint(out, message.term);
    put_uint(out, message.log_term);
    put_uint(out, message.index);
    put_uint(out, message.commit);
    put_uint(out, message.commit_term);
    put_array(out, message.entries.len());
    for entry in message.get_entries() {
        encode_entry(entry, out);
    }
    match message.snapshot.as_ref() {
        Some(snapshot) => encode_snapshot(snapshot, out),
        None => put_nil(out),
    }
    put_uint(out, message.request_snapshot);
    put_bool(out, message.reject);
    put_uint(out, message.reject_hint);
    put_bin(out, &message.context);
    put_int(out, message.priority);
}

fn encode_entry(entry: &Entry, out: &mut Vec<u8>) {
    put_array(out, 5);
    put_uint(out, entry.get_entry_type() as u64);
    put_uint(out, entry.term);
    put_uint(out, entry.index);
    put_bin(out, &entry.data);
    put_bin(out, &entry.context);
}

fn encode_snapshot(snapshot: &Snapshot, out: &mut Vec<u8>) {
    let metadata = snapshot.get_metadata();
    let state = metadata.get_conf_state();
    put_array(out, 7);
    put_uint(out, metadata.index);
    put_uint(out, metadata.term);
    for ids in [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next] {
        put_array(out, ids.len());
        for id in ids {
            put_uint(out, *id);
        }
    }
    put_bool(out, state.auto_leave);
}

/// Decodes a message and subtracts its entry count from `entries_left`. Fails if it has more
/// entries than that.
pub fn decode(
    reader: &mut MsgpackReader,
    entries_left: &mut usize,
) -> Result<Message, MsgpackError> {
    reader.record("message", MESSAGE_FIELDS)?;
    let mut message = Message::default();
    message.set_msg_type(message_type(reader.small("message type")?)?);
    message.to = reader.uint("to")?;
    message.from = reader.uint("from")?;
    message.term = reader.uint("term")?;
    message.log_term = reader.uint("log term")?;
    message.index = reader.uint("index")?;
    message.commit = reader.uint("commit")?;
    message.commit_term = reader.uint("commit term")?;
    let count = reader.count("entries", ENTRY_BYTES_MIN, *entries_left)?;
    *entries_left -= count;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        entries.push(decode_entry(reader)?);
    }
    message.entries = entries.into();
    if !reader.nil() {
        message.set_snapshot(decode_snapshot(reader)?);
    }
    message.request_snapshot = reader.uint("request snapshot")?;
    message.reject = reader.boolean("reject")?;
    message.reject_hint = reader.uint("reject hint")?;
    message.context = reader.bin("context")?;
    message.priority = reader.int("priority")?;
    Ok(message)
}

fn decode_entry(reader: &mut MsgpackReader) -> Result<Entry, MsgpackError> {
    reader.record("entry", 5)?;
    let entry_type = match reader.small("entry type")? {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        _ => return Err(MsgpackError::Range { what: "entry type" }),
    };
    Ok(Entry {
        entry_type,
        term: reader.uint("entry term")?,
        index: reader.uint("entry index")?,
        data: reader.bin("entry data")?,
        context: reader.bin("entry context")?,
        ..Entry::default()
    })
}

fn decode_snapshot(reader: &mut MsgpackReader) -> Result<Snapshot, MsgpackError> {
    reader.record("snapshot", 7)?;
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = reader.uint("snapshot index")?;
    metadata.term = reader.uint("snapshot term")?;
    let state = ConfState {
        voters: decode_ids(reader)?,
        learners: decode_ids(reader)?,
        voters_outgoing: decode_ids(reader)?,
        learners_next: decode_ids(reader)?,
        auto_leave: reader.boolean("auto leave")?,
        ..ConfState::default()
    };
    metadata.set_conf_state(state);
    Ok(snapshot)
}

fn decode_ids(reader: &mut MsgpackReader) -> Result<Vec<u64>, MsgpackError> {
    let count = reader.count("members", 1, MEMBERS_MAX)?;
    (0..count).map(|_| reader.uint("member")).collect()
}

fn message_type(number: u8) -> Result<MessageType, MsgpackError> {
    use MessageType as T;
    const TYPES: [MessageType; 19] = [
        T::MsgHup,
        T::MsgBeat,
        T::MsgPropose,
        T::MsgAppend,
        T::MsgAppendResponse,
        T::MsgRequestVote,
        T::MsgRequestVoteResponse,
        T::MsgSnapshot,
        T::MsgHeartbeat,
        T::MsgHeartbeatResponse,
        T::MsgUnreachable,
        T::MsgSnapStatus,
        T::MsgCheckQuorum,
        T::MsgTransferLeader,
        T::MsgTimeoutNow,
        T::MsgReadIndex,
        T::MsgReadIndexResp,
        T::MsgRequestPreVote,
        T::MsgRequestPreVoteResponse,
    ];
    TYPES.get(usize::from(number)).copied().ok_or(MsgpackError::Range { what: "message type" })
}
