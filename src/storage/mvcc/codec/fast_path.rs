//! Decodes the most common snapshot records without serde, provided they use the exact encoding
//! that Callboard writes. The functions return `None` for any other encoding, and the loader falls
//! back to serde. The loader also validates the contents.
//!
//! It saves CPU time in the restart of the `large` workload of the `vs_etcd` benchmark.

use super::{ChangeWire, InlineKey, KEY, KeyWire, REVISION, RevisionWire};
use crate::{
    command::msgpack::FastMsgpackReader,
    types::{LeaseId, Revision, UnixNanos},
};

/// A corrupt count must not reserve more memory than this many changes take.
const RESERVED_CHANGES_MAX: usize = 128;

/// Decodes a key record.
pub(super) fn key(bytes: &[u8]) -> Option<KeyWire<'_>> {
    let mut reader = FastMsgpackReader::new(bytes);
    reader.literal(&[0x92, KEY])?;
    let key = key_wire(&mut reader)?;
    reader.is_at_end().then_some(key)
}

/// Decodes a revision that does not change a directory.
pub(super) fn revision(bytes: &[u8]) -> Option<RevisionWire<'_>> {
    let mut reader = FastMsgpackReader::new(bytes);
    reader.literal(&[0x97, REVISION])?;
    let revision = Revision(reader.unsigned()?);
    let time = UnixNanos(reader.unsigned()?);
    let action = u8::try_from(reader.unsigned()?).ok()?;
    let refresh = reader.bool()?;
    let count = reader.long_array()?;
    let mut changes = Vec::with_capacity(count.min(RESERVED_CHANGES_MAX));
    for _ in 0..count {
        changes.push(change(&mut reader)?);
    }
    let is_complete = reader.nil() && reader.is_at_end();
    is_complete.then_some(RevisionWire {
        kind: REVISION,
        revision,
        time,
        action,
        refresh,
        changes,
        dir: None,
    })
}

/// Decodes the change at the start of `bytes`, and returns the bytes after it.
pub(super) fn split_change(bytes: &[u8]) -> Option<(ChangeWire<'_>, &[u8])> {
    let mut reader = FastMsgpackReader::new(bytes);
    Some((change(&mut reader)?, reader.rest()))
}

fn change<'a>(reader: &mut FastMsgpackReader<'a>) -> Option<ChangeWire<'a>> {
    reader.literal(&[0x92])?;
    let before = if reader.nil() { None } else { Some(key_wire(reader)?) };
    let after = if reader.nil() { None } else { Some(inline_key(reader)?) };
    Some(ChangeWire { before, after })
}

fn key_wire<'a>(reader: &mut FastMsgpackReader<'a>) -> Option<KeyWire<'a>> {
    reader.literal(&[0x92])?;
    let at = if reader.nil() {
        None
    } else {
        reader.literal(&[0x92])?;
        let revision = Revision(reader.unsigned()?);
        Some((revision, u32::try_from(reader.unsigned()?).ok()?))
    };
    let inline = if reader.nil() { None } else { Some(inline_key(reader)?) };
    Some(KeyWire { at, inline })
}

fn inline_key<'a>(reader: &mut FastMsgpackReader<'a>) -> Option<InlineKey<'a>> {
    let fields = reader.array()?;
    if !matches!(fields, 7 | 8) {
        return None;
    }
    Some(InlineKey {
        key: reader.bin()?,
        value: reader.bin()?,
        create: Revision(reader.unsigned()?),
        modified: Revision(reader.unsigned()?),
        version: reader.unsigned()?,
        lease: LeaseId(i64::try_from(reader.unsigned()?).ok()?),
        expires: UnixNanos(reader.unsigned()?),
        sub: if fields == 8 { u32::try_from(reader.unsigned()?).ok()? } else { 0 },
    })
}
