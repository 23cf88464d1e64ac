//! Encodes a state as a sequence of snapshot records, and decodes it.
//!
//! Each record is a MessagePack array whose first element is the record type. The order is: one
//! head, the leases, the directory markers, the compacted revision, the revisions in the history,
//! the keys, the kept versions, the trials, and one tail with record counts. A key or revision refers to a version
//! that is part of the history by its revision and its position among that revision's
//! changes. See docs/internals/on-disk-format.md for the layout.

mod delta;
mod extras;
mod fast_path;
mod kept;
mod loader;
mod parts;
mod prepared;
mod scanner;
#[cfg(test)]
mod tests;
mod trials;

pub use delta::{accounts_hash, apply_delta, encode_delta, keys_hash};
pub use extras::{ExtrasLoader, RevisionExtras, encode_extras};
pub use loader::Loader;
pub use prepared::PreparedVersions;
pub use scanner::{ScannedState, Scanner};

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    auth::AuthState,
    membership::{Member, Membership},
    record::{Change, DirBefore, DirChange, DirRecord, KeyHead, KeyRecord, RevisionRecord},
    state::State,
    trials::Trials,
};
use crate::{
    command::AlarmKind,
    types::{ClusterVersion, Index, LeaseId, MemberId, Revision, Term, UnixNanos},
};

/// The reason that a sequence of records is not a valid state.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("cannot decode record {number} of the state: {source}")]
    Malformed {
        /// The zero-based record number.
        number: u64,
        source: rmp_serde::decode::Error,
    },
    /// A record decodes, but is invalid or not allowed at its position.
    #[error("record {number} of the state: {what}")]
    Misplaced {
        /// The zero-based record number.
        number: u64,
        /// The reason that the record is invalid.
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
const TRACKING: u8 = 8;
const KEPT_CHANGE: u8 = 9;
const TRIAL: u8 = 10;
const ENDED_TRIAL: u8 = 11;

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
    /// Omitted if there were never any users or roles, and no field follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    auth: Option<AuthState>,
    /// Omitted at version 0.4, so that the records and their hash stay those of that version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_version: Option<ClusterVersion>,
    /// The number of open and ended trials. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trials: Option<u64>,
}

impl Head {
    /// Returns whether the state has these trials.
    fn has_trials(&self, trials: &Trials) -> bool {
        self.trials == count_of(trials)
    }
}

fn count_of(trials: &Trials) -> Option<u64> {
    Some((trials.open().len() + trials.ended().len()) as u64).filter(|count| *count > 0)
}

#[derive(Serialize, Deserialize)]
struct Tail {
    kind: u8,
    leases: u64,
    dirs: u64,
    revisions: u64,
    keys: u64,
    /// The number of kept changes. Omitted if nothing was ever tracked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kept: Option<u64>,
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

/// Passes each record of `state` to `sink`, in order. A record can be as large as the state; see
/// [`encode_parts`].
pub fn encode<E>(state: &State, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let mut record = Vec::new();
    encode_parts(state, |part, remaining| {
        record.extend_from_slice(part);
        if remaining == 0 {
            sink(&record)?;
            record.clear();
        }
        Ok(())
    })
}

/// Like [`encode`], but passes a large revision in several parts. The second argument of `sink` is
/// the number of bytes of the record that follow.
pub fn encode_parts<E>(
    state: &State,
    sink: impl FnMut(&[u8], u64) -> Result<(), E>,
) -> Result<(), E> {
    encode_with(state, state.compacted_record(), sink)
}

fn encode_with<E>(
    state: &State,
    compacted: Option<&Arc<RevisionRecord>>,
    mut sink: impl FnMut(&[u8], u64) -> Result<(), E>,
) -> Result<(), E> {
    encode_front(state, &mut buffered(|record| sink(record, 0)))?;
    let history = state.history_from(Revision(0)).map(|record| (REVISION, record));
    let (mut buffer, mut revisions) = (Vec::new(), 0);
    for (kind, record) in compacted.map(|record| (COMPACTED, record)).into_iter().chain(history) {
        revisions += u64::from(kind == REVISION);
        if record.is_large() {
            parts::encode(state, kind, record, &mut sink)?;
        } else {
            buffer.clear();
            revision_wire(state, kind, record, &record.changes).write(&mut buffer);
            sink(&buffer, 0)?;
        }
    }
    let mut put = buffered(|record| sink(record, 0));
    for key in &state.keys {
        put(&(KEY, key_wire(state, key)))?;
    }
    let kept = kept::encode(state, &mut put)?;
    trials::encode(state, &mut put)?;
    put(&Tail {
        kind: TAIL,
        leases: state.leases.len() as u64,
        dirs: state.dirs.len() as u64,
        revisions,
        keys: state.keys.len() as u64,
        kept,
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
    put(&head_of(state))?;
    for lease in &state.leases {
        put(&(LEASE, &**lease))?;
    }
    state.dirs.iter().try_for_each(|dir| put(&(DIR, &**dir)))
}

fn head_of(state: &State) -> Head {
    let has_version = state.cluster_version > ClusterVersion::V0_4;
    Head {
        kind: HEAD,
        applied_index: state.applied_index,
        applied_term: state.applied_term,
        revision: state.revision,
        compacted: state.compacted,
        members: state.members().to_vec(),
        removed: state.membership.removed().clone(),
        alarms: (*state.alarms).clone(),
        auth: (has_version || *state.auth != AuthState::default()).then(|| (*state.auth).clone()),
        cluster_version: has_version.then_some(state.cluster_version),
        trials: count_of(state.trials()),
    }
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
    let Ok(()) = encode_with(state, None, |record, _| {
        on_record(record.len());
        crc = crc32c::crc32c_append(crc, record);
        Ok::<(), !>(())
    });
    crc
}

fn key_wire<'a>(state: &State, record: &'a KeyRecord) -> KeyWire<'a> {
    if record.mod_revision > state.compacted {
        let revision = state
            .history
            .get(&record.mod_revision)
            .expect("history has all revisions after the compacted one");
        if let Some(at) = revision.position_of_put(record.key()) {
            return KeyWire { at: Some((record.mod_revision, at as u32)), inline: None };
        }
    }
    KeyWire { at: None, inline: Some(InlineKey::from_record(record)) }
}

fn change_wire<'a>(state: &State, record: &RevisionRecord, change: &'a Change) -> ChangeWire<'a> {
    ChangeWire {
        before: change.before.as_ref().map(|before| {
            if before.mod_revision == record.revision {
                // Put and deleted by the same transaction: the reader has not loaded this revision
                // yet, so it cannot resolve a reference.
                return KeyWire { at: None, inline: Some(InlineKey::from_record(before)) };
            }
            key_wire(state, before)
        }),
        after: change.after.as_ref().map(InlineKey::from_record),
    }
}

fn revision_wire<'a>(
    state: &State,
    kind: u8,
    record: &'a RevisionRecord,
    changes: &'a [Change],
) -> RevisionWire<'a> {
    let file = |file| key_wire(state, file);
    RevisionWire {
        kind,
        revision: record.revision,
        time: record.time,
        action: record.action as u8,
        refresh: record.refresh,
        changes: changes.iter().map(|change| change_wire(state, record, change)).collect(),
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
        cluster_version: head.cluster_version.unwrap_or_default(),
        ..State::new(Vec::new())
    }
}
