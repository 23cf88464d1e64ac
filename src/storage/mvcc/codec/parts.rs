//! Encodes and decodes a large revision in parts. One deletion can hold the previous versions of
//! all keys, so its record must never be in memory as a whole. The bytes are those of any revision.

use std::io;

use serde::{Deserialize as _, de::IgnoredAny};

use super::{
    COMPACTED, ChangeWire, CodecError, ErasedSerialize as _, Loader, REVISION, change_wire,
    fast_path, loader::PartialRecord, revision_wire,
};
use crate::storage::mvcc::{State, record::RevisionRecord};

/// A part is complete when it reaches this size.
const PART_BYTES: usize = 256 << 10;
/// An empty MessagePack array.
const EMPTY_ARRAY: u8 = 0x90;

/// Counts the bytes that are written to it.
struct ByteCounter(u64);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Passes the parts of a revision's record to `sink`, each with the number of bytes that follow it.
pub(super) fn encode<E>(
    state: &State,
    kind: u8,
    record: &RevisionRecord,
    sink: &mut impl FnMut(&[u8], u64) -> Result<(), E>,
) -> Result<(), E> {
    let mut wire = revision_wire(state, kind, record, &[]);
    let (mut part, mut end) = (Vec::new(), Vec::new());
    wire.dir.take().write(&mut end);
    wire.write(&mut part);
    part.truncate(part.len() - 2); // the empty list of changes and the absent directory
    rmp::encode::write_array_len(&mut part, record.changes.len() as u32).expect("a Vec takes all");
    let changes = || record.changes.iter().map(|change| change_wire(state, record, change));
    let mut remaining = ByteCounter((part.len() + end.len()) as u64);
    for change in changes() {
        rmp_serde::encode::write(&mut remaining, &change).expect("counting cannot fail");
    }
    for change in changes() {
        change.write(&mut part);
        if part.len() >= PART_BYTES {
            remaining.0 -= part.len() as u64;
            sink(&part, remaining.0)?;
            part.clear();
        }
    }
    part.append(&mut end);
    sink(&part, 0)
}

impl Loader {
    /// Adds the next part of a record. `remaining` is the number of its bytes that follow.
    pub fn push_part(&mut self, bytes: &[u8], remaining: u64) -> Result<(), CodecError> {
        if self.partial.is_none() && remaining == 0 {
            return self.push(bytes);
        }
        let mut partial = self.partial.take().unwrap_or_default();
        partial.pending.extend_from_slice(bytes);
        if remaining == 0 || partial.pending.len() >= partial.resume_at {
            self.decode_changes(&mut partial)?;
        }
        if remaining > 0 {
            self.partial = Some(partial);
            return Ok(());
        }
        let PartialRecord { pending, start, mut changes, .. } = partial;
        changes.shrink_to_fit();
        match start {
            None => self.push(&pending),
            Some((start, 0)) => {
                self.push_with(&[&start[..], &[EMPTY_ARRAY], &pending].concat(), changes)
            }
            Some(_) => Err(self.misplaced("has a change that cannot be decoded")),
        }
    }

    /// Decodes the complete changes at the start of the pending bytes.
    fn decode_changes(&self, partial: &mut PartialRecord) -> Result<(), CodecError> {
        let mut unread = &partial.pending[..];
        if partial.start.is_none()
            && let Some((start, count, changes)) = split_revision(unread)
        {
            (partial.start, unread) = (Some((start.to_vec(), count)), changes);
        }
        while let Some((_, missing @ 1..)) = &mut partial.start
            && let Some((change, rest)) = split_change(unread)
        {
            partial.changes.push(self.change(&change)?);
            (*missing, unread) = (*missing - 1, rest);
        }
        partial.resume_at = 2 * unread.len();
        let decoded = partial.pending.len() - unread.len();
        partial.pending.drain(..decoded);
        Ok(())
    }
}

/// Splits the start of a revision into the bytes before its changes, their number, and the rest.
/// Returns `None` for other records, or if more bytes are needed.
fn split_revision(bytes: &[u8]) -> Option<(&[u8], u32, &[u8])> {
    let [0x97, REVISION | COMPACTED, rest @ ..] = bytes else { return None };
    // The revision, time, action and refresh fields of the revision.
    let mut rest = (0..4).try_fold(rest, |rest, _| skip_value(rest))?;
    let start = &bytes[..bytes.len() - rest.len()];
    let count = rmp::decode::read_array_len(&mut rest).ok()?;
    Some((start, count, rest))
}

/// Decodes a change, and returns the bytes after it. Returns `None` if it is incomplete or invalid.
fn split_change(bytes: &[u8]) -> Option<(ChangeWire<'_>, &[u8])> {
    fast_path::split_change(bytes)
        .or_else(|| Some((rmp_serde::from_slice(bytes).ok()?, skip_value(bytes)?)))
}

/// Returns the bytes after the first MessagePack value.
fn skip_value(mut bytes: &[u8]) -> Option<&[u8]> {
    IgnoredAny::deserialize(&mut rmp_serde::Deserializer::new(&mut bytes)).ok()?;
    Some(bytes)
}
