//! Record kind 2: an entry of the Raft log.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::record_kind::RecordKind;
use crate::{
    command::msgpack::FastMsgpackReader,
    types::{Index, Term},
};

/// The type of an entry, which determines how its data is interpreted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub enum EntryType {
    /// A command, or the empty entry that a new leader appends.
    #[default]
    Normal,
    /// A configuration change that affects one member.
    ConfChange,
    /// A configuration change that affects several members atomically.
    ConfChangeV2,
}

/// An entry of the Raft log. The WAL does not interpret its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position in the log. The first entry has index 1.
    pub index: Index,
    /// How `data` is interpreted.
    pub entry_type: EntryType,
    /// The encoded proposal, or Raft's encoding of a configuration change.
    pub data: Bytes,
    /// The encoded proposal of a configuration change.
    pub context: Bytes,
}

impl Entry {
    /// Decodes an entry without serde. Its data and context share memory with `payload`. Returns
    /// `None` unless the payload uses the exact encoding that Callboard writes; the caller then
    /// falls back to serde.
    pub(super) fn decode_fast(payload: &Bytes) -> Option<Entry> {
        let mut reader = FastMsgpackReader::new(payload);
        reader.literal(&[0x95])?;
        let entry = Entry {
            term: Term(reader.unsigned()?),
            index: Index(reader.unsigned()?),
            entry_type: u8::try_from(reader.unsigned()?).ok()?.try_into().ok()?,
            data: payload.slice_ref(reader.bin()?),
            context: payload.slice_ref(reader.bin()?),
        };
        reader.is_at_end().then_some(entry)
    }

    /// Returns the encoded proposal, which is empty if the entry has none. A normal entry stores it
    /// in `data`. A configuration change stores it in `context`, because the `raft` crate uses
    /// `data`.
    pub fn proposal(&self) -> &Bytes {
        match self.entry_type {
            EntryType::Normal => &self.data,
            EntryType::ConfChange | EntryType::ConfChangeV2 => &self.context,
        }
    }
}

impl RecordKind for Entry {
    const KIND: u8 = 2;
}

impl From<EntryType> for u8 {
    fn from(entry_type: EntryType) -> u8 {
        match entry_type {
            EntryType::Normal => 0,
            EntryType::ConfChange => 1,
            EntryType::ConfChangeV2 => 2,
        }
    }
}

/// A number that is not an [`EntryType`].
#[derive(Debug, thiserror::Error)]
#[error("unknown entry type {0}")]
pub struct UnknownEntryType(u8);

impl TryFrom<u8> for EntryType {
    type Error = UnknownEntryType;

    fn try_from(number: u8) -> Result<EntryType, UnknownEntryType> {
        match number {
            0 => Ok(EntryType::Normal),
            1 => Ok(EntryType::ConfChange),
            2 => Ok(EntryType::ConfChangeV2),
            _ => Err(UnknownEntryType(number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_decoder_agrees_with_serde() {
        for number in [0, 127, 128, 256, 1 << 16, 1 << 32, u64::MAX] {
            for (len, context) in [(0, 0), (1, 0), (255, 0), (256, 7), (70_000, 300)] {
                for entry_type in
                    [EntryType::Normal, EntryType::ConfChange, EntryType::ConfChangeV2]
                {
                    let entry = Entry {
                        term: Term(number),
                        index: Index(number),
                        entry_type,
                        data: vec![1; len].into(),
                        context: vec![2; context].into(),
                    };
                    let payload = Bytes::from(rmp_serde::to_vec(&entry).expect("plain data"));
                    assert_eq!(Entry::decode_fast(&payload), Some(entry.clone()));
                    assert_eq!(rmp_serde::from_slice::<Entry>(&payload).expect("one"), entry);
                    assert_eq!(Entry::decode_fast(&payload.slice(1..)), None);
                    assert_eq!(Entry::decode_fast(&payload.slice(..payload.len() - 1)), None);
                }
            }
        }
    }
}
