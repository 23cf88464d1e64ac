//! Encodes a state as a sequence of snapshot records, and decodes it.
//!
//! Each record is a MessagePack array whose first element is the record type. The order is: one
//! head, the leases, the directory markers, the compacted revision, the revisions in the history,
//! the keys, and one tail with record counts. A key version that is part of the history is written
//! only there; other records refer to it by its revision and its position among that revision's
//! changes. See docs/on-disk-format.md for the layout.

mod extras;
mod fast_path;
#[cfg(test)]
mod tests;

pub use extras::{ExtrasLoader, RevisionExtras, encode_extras};

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use smallvec::SmallVec;

use super::{
    auth::AuthState,
    membership::{Member, Membership},
    record::{
        Action, Attached, Change, DirBefore, DirChange, DirRecord, KeyHead, KeyRecord, LeaseRecord,
        RevisionRecord,
    },
    state::State,
};
use crate::{
    command::AlarmKind,
    storage::tree::{Builder, Item, Tree},
    types::{Index, LeaseId, MemberId, Revision, Term, UnixNanos},
};

/// The reason that a sequence of records is not a valid state.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// A record cannot be decoded.
    #[error("cannot decode record {number} of the state: {source}")]
    Malformed {
        /// The zero-based record number.
        number: u64,
        /// The decoder's error.
        source: rmp_serde::decode::Error,
    },
    /// A record decodes, but is invalid or not allowed at its position.
    #[error("record {number} of the state: {what}")]
    Misplaced {
        /// The zero-based record number.
        number: u64,
        /// What is wrong with the record.
        what: &'static str,
    },
    /// The sequence ends without a tail.
    #[error("the state is truncated: its tail record is missing")]
    Incomplete,
}

const HEAD: u8 = 1;
const LEASE: u8 = 2;
const DIR: u8 = 3;
const REVISION: u8 = 4;
const KEY: u8 = 5;
const TAIL: u8 = 6;
const COMPACTED: u8 = 7;

#[derive(Serialize, Deserialize)]
struct Head {
    kind: u8,
    applied_index: Index,
    applied_term: Term,
    revision: Revision,
    compacted: Revision,
    members: Vec<Member>,
    removed: BTreeSet<MemberId>,
    alarms: BTreeSet<(MemberId, AlarmKind)>,
    /// Omitted if there were never any users or roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    auth: Option<AuthState>,
}

#[derive(Serialize, Deserialize)]
struct Tail {
    kind: u8,
    leases: u64,
    dirs: u64,
    revisions: u64,
    keys: u64,
}

/// A key version: either stored inline, or a reference into the history.
#[derive(Serialize, Deserialize)]
struct KeyWire<'a> {
    at: Option<(Revision, u32)>,
    #[serde(borrow)]
    inline: Option<InlineKey<'a>>,
}

#[derive(Serialize, Deserialize)]
struct InlineKey<'a> {
    #[serde(with = "serde_bytes")]
    key: &'a [u8],
    #[serde(with = "serde_bytes")]
    value: &'a [u8],
    create: Revision,
    modified: Revision,
    version: u64,
    lease: LeaseId,
    expires: UnixNanos,
    /// The sub-revision. Nonzero only for the later changes of a v3 transaction.
    #[serde(default, skip_serializing_if = "is_first")]
    sub: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_first(sub: &u32) -> bool {
    *sub == 0
}

#[derive(Serialize, Deserialize)]
struct ChangeWire<'a> {
    #[serde(borrow)]
    before: Option<KeyWire<'a>>,
    #[serde(borrow)]
    after: Option<InlineKey<'a>>,
}

#[derive(Serialize, Deserialize)]
struct DirWire<'a> {
    path: Bytes,
    after: Option<DirRecord>,
    before_dir: Option<DirRecord>,
    #[serde(borrow)]
    before_file: Option<KeyWire<'a>>,
    removed_dirs: Vec<Bytes>,
}

#[derive(Serialize, Deserialize)]
struct RevisionWire<'a> {
    kind: u8,
    revision: Revision,
    time: UnixNanos,
    action: u8,
    refresh: bool,
    #[serde(borrow)]
    changes: Vec<ChangeWire<'a>>,
    #[serde(borrow)]
    dir: Option<DirWire<'a>>,
}

impl<'a> InlineKey<'a> {
    fn from_record(record: &'a KeyRecord) -> Self {
        InlineKey {
            key: record.key(),
            value: record.value(),
            create: record.create_revision,
            modified: record.mod_revision,
            version: record.version,
            lease: record.lease,
            expires: record.expires,
            sub: record.sub(),
        }
    }

    fn to_record(&self) -> KeyRecord {
        let head = KeyHead {
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            lease: self.lease,
            expires: self.expires,
        };
        KeyRecord::with_sub(self.key, self.value, head, self.sub)
    }
}

/// Passes each record of `state` to `sink`, in order.
pub fn encode<E>(state: &State, sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    encode_with(state, state.compacted_record(), sink)
}

fn encode_with<E>(
    state: &State,
    compacted: Option<&Arc<RevisionRecord>>,
    sink: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut put = buffered(sink);
    encode_front(state, &mut put)?;
    if let Some(record) = compacted {
        put(&RevisionWire { kind: COMPACTED, ..revision_wire(state, record) })?;
    }
    let mut revisions = 0;
    for record in state.history_from(Revision(0)) {
        put(&revision_wire(state, record))?;
        revisions += 1;
    }
    for key in &state.keys {
        put(&(KEY, key_wire(state, key)))?;
    }
    put(&Tail {
        kind: TAIL,
        leases: state.leases.len() as u64,
        dirs: state.dirs.len() as u64,
        revisions,
        keys: state.keys.len() as u64,
    })
}

/// Returns a function that encodes a record and passes it to `sink`. Reuses one buffer.
fn buffered<E>(
    mut sink: impl FnMut(&[u8]) -> Result<(), E>,
) -> impl FnMut(&dyn ErasedSerialize) -> Result<(), E> {
    let mut buffer = Vec::new();
    move |record| {
        buffer.clear();
        record.write(&mut buffer);
        sink(&buffer)
    }
}

/// Writes the records that precede the history.
fn encode_front<E>(
    state: &State,
    put: &mut impl FnMut(&dyn ErasedSerialize) -> Result<(), E>,
) -> Result<(), E> {
    put(&Head {
        kind: HEAD,
        applied_index: state.applied_index,
        applied_term: state.applied_term,
        revision: state.revision,
        compacted: state.compacted,
        members: state.members().to_vec(),
        removed: state.membership.removed().clone(),
        alarms: (*state.alarms).clone(),
        auth: (*state.auth != AuthState::default()).then(|| (*state.auth).clone()),
    })?;
    for lease in &state.leases {
        put(&(LEASE, &**lease))?;
    }
    state.dirs.iter().try_for_each(|dir| put(&(DIR, &**dir)))
}

/// An object-safe `Serialize`, so that one closure can encode records of different types.
trait ErasedSerialize {
    fn write(&self, out: &mut Vec<u8>);
}

impl<T: Serialize> ErasedSerialize for T {
    fn write(&self, out: &mut Vec<u8>) {
        rmp_serde::encode::write(out, self).expect("plain data into memory");
    }
}

/// Returns a CRC-32C over all records, which is the same for equal states on every member. Omits
/// the record of the compacted revision, because members whose data came from etcd or from an older
/// snapshot do not have it.
pub fn digest(state: &State) -> u32 {
    digest_with(state, &mut |_| ())
}

/// Like [`digest`], but also calls `on_record` with the length of each record.
pub fn digest_with(state: &State, on_record: &mut dyn FnMut(usize)) -> u32 {
    let mut crc = 0;
    let Ok(()) = encode_with(state, None, |record| {
        on_record(record.len());
        crc = crc32c::crc32c_append(crc, record);
        Ok::<(), std::convert::Infallible>(())
    });
    crc
}

fn key_wire<'a>(state: &State, record: &'a KeyRecord) -> KeyWire<'a> {
    if record.mod_revision > state.compacted {
        let revision = state
            .history
            .get(&record.mod_revision)
            .expect("history has all revisions after the compacted one");
        let at = revision
            .changes
            .iter()
            .rposition(|c| c.after.as_ref().is_some_and(|after| after.key() == record.key()));
        if let Some(at) = at {
            return KeyWire { at: Some((record.mod_revision, at as u32)), inline: None };
        }
    }
    KeyWire { at: None, inline: Some(InlineKey::from_record(record)) }
}

fn revision_wire<'a>(state: &State, record: &'a RevisionRecord) -> RevisionWire<'a> {
    let changes = record.changes.iter().map(|change| ChangeWire {
        before: change.before.as_ref().map(|before| {
            if before.mod_revision == record.revision {
                // Put and deleted by the same transaction: the reader has not loaded this revision
                // yet, so it cannot resolve a reference.
                return KeyWire { at: None, inline: Some(InlineKey::from_record(before)) };
            }
            key_wire(state, before)
        }),
        after: change.after.as_ref().map(InlineKey::from_record),
    });
    let file = |file| key_wire(state, file);
    RevisionWire {
        kind: REVISION,
        revision: record.revision,
        time: record.time,
        action: record.action as u8,
        refresh: record.refresh,
        changes: changes.collect(),
        dir: record.dir.as_ref().map(|change| dir_wire(change, file)),
    }
}

fn dir_wire<'a>(
    change: &'a DirChange,
    file_wire: impl FnOnce(&'a KeyRecord) -> KeyWire<'a>,
) -> DirWire<'a> {
    let (before_dir, before_file) = match &change.before {
        None => (None, None),
        Some(DirBefore::Dir(dir)) => (Some(DirRecord::clone(dir)), None),
        Some(DirBefore::File(file)) => (None, Some(file_wire(file))),
    };
    DirWire {
        path: change.path.clone(),
        after: change.after.as_deref().cloned(),
        before_dir,
        before_file,
        removed_dirs: change.removed_dirs.clone(),
    }
}

/// Returns the state that a head record describes, without the data from the other records.
fn state_of(head: &Head) -> State {
    State {
        applied_index: head.applied_index,
        applied_term: head.applied_term,
        revision: head.revision,
        compacted: head.compacted,
        membership: Arc::new(Membership::restore(head.members.clone(), head.removed.clone())),
        alarms: Arc::new(head.alarms.clone()),
        auth: Arc::new(head.auth.clone().unwrap_or_default().restored()),
        ..State::new(Vec::new())
    }
}

/// Rebuilds a state from its records.
#[derive(Default)]
pub struct Loader {
    number: u64,
    head: Option<Head>,
    tail: Option<Tail>,
    leases: Vec<Arc<LeaseRecord>>,
    dirs: Vec<Arc<DirRecord>>,
    compacted_record: Option<Arc<RevisionRecord>>,
    history: Vec<Arc<RevisionRecord>>,
    history_bytes: u64,
    keys: Builder<KeyRecord>,
    live_bytes: u64,
    /// Keys with a lease.
    leased: Vec<KeyRecord>,
}

impl Loader {
    /// Adds the next record.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        // The first byte is the header of a short MessagePack array, the second is the kind.
        let &[_, kind, ..] = bytes else { return Err(self.misplaced("is empty")) };
        match (kind, &self.head, &self.tail) {
            (_, _, Some(_)) => return Err(self.misplaced("follows the tail")),
            (HEAD, None, _) => self.head = Some(self.decode(bytes)?),
            (_, None, _) | (HEAD, Some(_), _) => {
                return Err(self.misplaced("a head must come first, and only once"));
            }
            (LEASE, ..) => {
                let (_, lease): (u8, LeaseRecord) = self.decode(bytes)?;
                let lease = Arc::new(lease);
                self.check_order(self.leases.last(), &lease)?;
                self.leases.push(lease);
            }
            (DIR, ..) => {
                let (_, dir): (u8, DirRecord) = self.decode(bytes)?;
                let dir = Arc::new(dir);
                self.check_order(self.dirs.last(), &dir)?;
                self.dirs.push(dir);
            }
            (COMPACTED, Some(head), _) => {
                if self.compacted_record.is_some() || !self.history.is_empty() {
                    return Err(self.misplaced("must come before history, and only once"));
                }
                self.compacted_record = Some(self.revision(bytes, head.compacted)?);
            }
            (REVISION, Some(head), _) => {
                let last = self.history.last().map(|record| record.revision);
                let last = last.unwrap_or(head.compacted.max(Revision(1)));
                let record = self.revision(bytes, last.next())?;
                self.history_bytes += record.superseded_bytes() as u64;
                self.history.push(record);
            }
            (KEY, ..) => {
                let key = self.key(bytes)?;
                self.check_order(self.keys.last(), &key)?;
                // Counted here, while the record is in the CPU cache.
                self.live_bytes += key.len() as u64;
                if key.lease.0 != 0 {
                    self.leased.push(key.clone());
                }
                self.keys.push(key);
            }
            (TAIL, ..) => self.tail = Some(self.decode(bytes)?),
            _ => return Err(self.misplaced("has an unknown kind")),
        }
        self.number += 1;
        Ok(())
    }

    /// Returns the state after the last record.
    pub fn finish(self) -> Result<State, CodecError> {
        let (Some(head), Some(tail)) = (&self.head, &self.tail) else {
            return Err(CodecError::Incomplete);
        };
        let actual = [self.leases.len(), self.dirs.len(), self.history.len(), self.keys.len()];
        let expected = [tail.leases, tail.dirs, tail.revisions, tail.keys];
        if actual.map(|count| count as u64) != expected {
            return Err(self.misplaced("has counts that do not match the records"));
        }
        let expected_len = head.revision.0.checked_sub(head.compacted.0.max(1));
        if Some(self.history.len() as u64) != expected_len {
            return Err(self.misplaced("history has a gap"));
        }
        let leases = Tree::from_sorted(self.leases);
        let is_v3 = |id| leases.get(&id).is_some_and(|lease: &Arc<LeaseRecord>| lease.is_v3());
        let attached = self.leased.iter().filter(|key| is_v3(key.lease));
        let mut attached: Vec<Attached> = attached
            .map(|key| Attached { lease: key.lease, key: Bytes::copy_from_slice(key.key()) })
            .collect();
        attached.sort_unstable();
        Ok(State {
            attached: Tree::from_sorted(attached),
            live_bytes: self.live_bytes,
            history_bytes: self.history_bytes,
            leases,
            dirs: Tree::from_sorted(self.dirs),
            history: Tree::from_sorted(self.history),
            keys: self.keys.finish(),
            compacted_record: self.compacted_record,
            ..state_of(head)
        })
    }

    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, CodecError> {
        rmp_serde::from_slice(bytes)
            .map_err(|source| CodecError::Malformed { number: self.number, source })
    }

    fn misplaced(&self, what: &'static str) -> CodecError {
        CodecError::Misplaced { number: self.number, what }
    }

    fn check_order<T: Item>(&self, last: Option<&T>, next: &T) -> Result<(), CodecError> {
        match last {
            Some(last) if last.key() >= next.key() => Err(self.misplaced("is out of order")),
            _ => Ok(()),
        }
    }

    fn key(&self, bytes: &[u8]) -> Result<KeyRecord, CodecError> {
        let wire = if let Some(wire) = fast_path::key(bytes) {
            wire
        } else {
            let read = rmp_serde::from_slice::<(u8, KeyWire<'_>)>(bytes);
            read.map_err(|source| CodecError::Malformed { number: self.number, source })?.1
        };
        self.resolve(&wire)
    }

    /// Returns the version that `wire` contains or refers to. A reference must point into the
    /// history loaded so far.
    fn resolve(&self, wire: &KeyWire<'_>) -> Result<KeyRecord, CodecError> {
        if let Some(inline) = &wire.inline {
            return self.inline(inline);
        }
        let found = wire.at.and_then(|(revision, at)| {
            let first = self.history.first()?.revision.0;
            let record = self.history.get(usize::try_from(revision.0.checked_sub(first)?).ok()?)?;
            record.changes.get(at as usize)?.after.clone()
        });
        found.ok_or_else(|| self.misplaced("refers to a version that is not in history"))
    }

    /// Returns the version in `wire` after checking its revision. The first change of a state has
    /// revision 2.
    fn inline(&self, wire: &InlineKey<'_>) -> Result<KeyRecord, CodecError> {
        let last = self.head.as_ref().map_or(Revision(0), |head| head.revision);
        if !(Revision(2)..=last).contains(&wire.modified) {
            return Err(self.misplaced("has a revision that does not exist"));
        }
        Ok(wire.to_record())
    }

    fn revision(
        &self,
        bytes: &[u8],
        expected: Revision,
    ) -> Result<Arc<RevisionRecord>, CodecError> {
        let wire: RevisionWire<'_> = match fast_path::revision(bytes) {
            Some(wire) => wire,
            None => rmp_serde::from_slice(bytes)
                .map_err(|source| CodecError::Malformed { number: self.number, source })?,
        };
        let head = self.head.as_ref().ok_or(CodecError::Incomplete)?;
        if wire.revision != expected || wire.revision > head.revision {
            return Err(self.misplaced("is not the next revision"));
        }
        let mut changes = SmallVec::with_capacity(wire.changes.len().min(1024));
        for change in &wire.changes {
            let before = change.before.as_ref().map(|wire| self.resolve(wire)).transpose()?;
            let after = change.after.as_ref().map(|wire| self.inline(wire)).transpose()?;
            if before.is_none() && after.is_none() {
                return Err(self.misplaced("has a change without a version before or after"));
            }
            changes.push(Change { before, after });
        }
        let dir = match &wire.dir {
            None => None,
            Some(dir) => {
                let before = match (&dir.before_dir, &dir.before_file) {
                    (Some(dir), _) => Some(DirBefore::Dir(Arc::new(dir.clone()))),
                    (None, Some(file)) => Some(DirBefore::File(self.resolve(file)?)),
                    (None, None) => None,
                };
                Some(Box::new(DirChange {
                    path: dir.path.clone(),
                    after: dir.after.clone().map(Arc::new),
                    before,
                    removed_dirs: dir.removed_dirs.clone(),
                }))
            }
        };
        Ok(Arc::new(RevisionRecord {
            revision: wire.revision,
            time: wire.time,
            action: Action::from_number(wire.action)
                .ok_or_else(|| self.misplaced("has an unknown action"))?,
            refresh: wire.refresh,
            changes,
            dir,
        }))
    }
}
