//! The format shared by all WAL records: a frame with a kind, a version and a MessagePack payload.
//!
//! Once released, a kind number and the encoding of a version never change. A new encoding gets a
//! new version, and the old one remains readable.

use bytes::Bytes;

use super::{Entry, HardState, SnapshotMark, record_kind::RecordKind};
use crate::storage::frame::{self, Salt};

/// A replayed record. Records are returned in the order they were written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// An entry. Replaces any earlier entry with the same index and truncates the log after it.
    Entry(Entry),
    HardState(HardState),
    /// A snapshot was taken or installed.
    SnapshotMark(SnapshotMark),
}

/// The reason that a frame's payload is not a valid record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// This binary does not support the kind, or this version of it.
    #[error("record kind {kind} version {version} is unknown: a newer version wrote it")]
    Unknown { kind: u8, version: u8 },
    /// The payload cannot be decoded.
    #[error("record kind {kind}: {source}")]
    Malformed { kind: u8, source: rmp_serde::decode::Error },
    /// The kind is not allowed at this position.
    #[error("record kind {kind} is out of place")]
    OutOfPlace { kind: u8 },
}

/// Appends the record as a frame to `out`. `base` is the position of `out` in the segment.
pub(super) fn encode<R: RecordKind>(record: &R, out: &mut Vec<u8>, salt: Salt, base: u64) {
    let start = frame::begin(out);
    rmp_serde::encode::write(out, record).expect("a Vec takes all bytes, and records are plain");
    frame::finish(out, start, R::KIND, R::VERSION, salt, base + start as u64);
}

/// Decodes a frame's payload as a record of type `R`.
pub(super) fn decode<R: RecordKind>(
    kind: u8,
    version: u8,
    payload: &[u8],
) -> Result<R, RecordError> {
    if kind != R::KIND {
        return Err(RecordError::OutOfPlace { kind });
    }
    if version != R::VERSION {
        return Err(RecordError::Unknown { kind, version });
    }
    rmp_serde::from_slice(payload).map_err(|source| RecordError::Malformed { kind, source })
}

/// Decodes a record that is part of a batch. Entries share memory with `window`, which contains the
/// payload.
pub(super) fn decode_in_batch(
    kind: u8,
    version: u8,
    payload: &[u8],
    window: &Bytes,
) -> Result<Record, RecordError> {
    match kind {
        Entry::KIND if version == Entry::VERSION => {
            let shared = window.slice_ref(payload);
            let entry =
                Entry::decode_fast(&shared).map_or_else(|| decode(kind, version, payload), Ok);
            entry.map(Record::Entry)
        }
        Entry::KIND => Err(RecordError::Unknown { kind, version }),
        HardState::KIND => decode(kind, version, payload).map(Record::HardState),
        SnapshotMark::KIND => decode(kind, version, payload).map(Record::SnapshotMark),
        1..=6 => Err(RecordError::OutOfPlace { kind }),
        _ => Err(RecordError::Unknown { kind, version }),
    }
}
