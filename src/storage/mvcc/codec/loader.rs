//! Rebuilds a state from its snapshot records, and validates their order and references.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use smallvec::SmallVec;

use super::{
    COMPACTED, ChangeWire, CodecError, DIR, ENDED_TRIAL, HEAD, Head, InlineKey, KEPT_CHANGE, KEY,
    KeyWire, LEASE, PreparedVersions, REVISION, RevisionWire, TAIL, TRACKING, TRIAL, Tail,
    fast_path, state_of,
};
use crate::{
    storage::{
        mvcc::{
            State,
            footprint::Footprint,
            kept::KeptVersions,
            record::{
                Action, Attached, Change, DirBefore, DirChange, DirRecord, KeyRecord, LeaseRecord,
                RevisionRecord,
            },
            trials::Trials,
        },
        tree::{Builder, Item, Tree},
    },
    types::Revision,
};

/// Rebuilds a state from its records.
#[derive(Default)]
pub struct Loader {
    pub(super) number: u64,
    pub(super) head: Option<Head>,
    pub(super) tail: Option<Tail>,
    pub(super) leases: Vec<Arc<LeaseRecord>>,
    pub(super) dirs: Vec<Arc<DirRecord>>,
    compacted_record: Option<Arc<RevisionRecord>>,
    history: Vec<Arc<RevisionRecord>>,
    history_bytes: u64,
    keys: Builder<KeyRecord>,
    live_bytes: u64,
    live_footprint: Footprint,
    history_footprint: Footprint,
    /// Keys with a lease.
    leased: Vec<KeyRecord>,
    pub(super) kept: Option<KeptVersions>,
    pub(super) trials: Trials,
    pub(super) partial: Option<PartialRecord>,
    /// A state whose versions are reused.
    pub(super) shared: Option<Arc<State>>,
    prepared: PreparedVersions,
}

/// A record of which only some parts have arrived.
#[derive(Default)]
pub(super) struct PartialRecord {
    /// The bytes that are not decoded yet.
    pub(super) pending: Vec<u8>,
    /// Decoding resumes at this length, so that a long value is not scanned once per part.
    pub(super) resume_at: usize,
    /// For a revision: the bytes before its changes, and the number of changes still to come.
    pub(super) start: Option<(Vec<u8>, u32)>,
    pub(super) changes: SmallVec<Change, 1>,
}

impl Loader {
    /// Creates a loader that reuses the versions that `state` has too, so that the two states
    /// together need little more memory than their differences.
    pub fn sharing(state: Arc<State>) -> Loader {
        Loader { shared: Some(state), ..Loader::default() }
    }

    /// Takes the versions of the next records from `prepared`, until the next call.
    pub fn use_prepared(&mut self, prepared: PreparedVersions) {
        self.prepared = prepared;
    }

    /// Adds the next record.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        self.push_with(bytes, SmallVec::new())
    }

    /// Adds the next record. If it is a revision, its changes follow `changes`.
    pub(super) fn push_with(
        &mut self,
        bytes: &[u8],
        changes: SmallVec<Change, 1>,
    ) -> Result<(), CodecError> {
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
                self.live_footprint += Footprint::of_dir(&dir);
                self.dirs.push(dir);
            }
            (COMPACTED, Some(head), _) => {
                if self.compacted_record.is_some() || !self.history.is_empty() {
                    return Err(self.misplaced("must come before history, and only once"));
                }
                let record = self.revision(bytes, head.compacted, changes)?;
                self.compacted_record = Some(record.kept_after_compaction());
            }
            (REVISION, Some(head), _) => {
                let last = self.history.last().map(|record| record.revision);
                let last = last.unwrap_or(head.compacted.max(Revision(1)));
                let record = self.revision(bytes, last.next(), changes)?;
                self.history_bytes += record.superseded_bytes() as u64;
                self.history_footprint += Footprint::of_revision(&record);
                self.history.push(record);
            }
            (KEY, ..) => {
                let key = self.key(bytes)?;
                self.check_order(self.keys.last(), &key)?;
                // Counted here, while the record is in the CPU cache.
                self.live_bytes += key.len() as u64;
                self.live_footprint += Footprint::of_key(&key);
                if key.lease.0 != 0 {
                    self.leased.push(key.clone());
                }
                self.keys.push(key);
            }
            (TRACKING, ..) => self.push_tracking(bytes)?,
            (KEPT_CHANGE, ..) => self.push_kept_change(bytes)?,
            (TRIAL, ..) => self.push_trial(bytes)?,
            (ENDED_TRIAL, ..) => self.push_ended_trial(bytes)?,
            (TAIL, ..) => self.tail = Some(self.decode(bytes)?),
            _ => return Err(self.misplaced("has an unknown kind")),
        }
        self.number += 1;
        Ok(())
    }

    /// Returns the state after the last record.
    pub fn finish(self) -> Result<State, CodecError> {
        let (Some(head), Some(tail), None) = (&self.head, &self.tail, &self.partial) else {
            return Err(CodecError::Incomplete);
        };
        let actual = [self.leases.len(), self.dirs.len(), self.history.len(), self.keys.len()];
        let expected = [tail.leases, tail.dirs, tail.revisions, tail.keys];
        let kept = self.kept.as_ref().map(|kept| kept.count() as u64);
        if actual.map(|count| count as u64) != expected
            || kept != tail.kept
            || !head.has_trials(&self.trials)
        {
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
            live_footprint: self.live_footprint,
            history_footprint: self.history_footprint,
            history_bytes: self.history_bytes,
            leases,
            dirs: Tree::from_sorted(self.dirs),
            history: Tree::from_sorted(self.history),
            keys: self.keys.finish(),
            kept: self.kept.map(Arc::new),
            trials: Arc::new(self.trials),
            compacted_record: self.compacted_record,
            ..state_of(head)
        })
    }

    pub(super) fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, CodecError> {
        rmp_serde::from_slice(bytes)
            .map_err(|source| CodecError::Malformed { number: self.number, source })
    }

    pub(super) fn misplaced(&self, what: &'static str) -> CodecError {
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
        let found =
            wire.at.and_then(|(revision, at)| self.change_in_history(revision, at)?.after.clone());
        found.ok_or_else(|| self.misplaced("refers to a version that is not in history"))
    }

    pub(super) fn change_in_history(&self, revision: Revision, position: u32) -> Option<&Change> {
        let first = self.history.first()?.revision.0;
        let record = self.history.get(usize::try_from(revision.0.checked_sub(first)?).ok()?)?;
        record.changes.get(position as usize)
    }

    /// Returns the version in `wire` after checking its revision. The first change of a state has
    /// revision 2.
    pub(super) fn inline(&self, wire: &InlineKey<'_>) -> Result<KeyRecord, CodecError> {
        let last = self.head.as_ref().map_or(Revision(0), |head| head.revision);
        if !(Revision(2)..=last).contains(&wire.modified) {
            return Err(self.misplaced("has a revision that does not exist"));
        }
        let record = self.prepared.take(wire);
        let shared = self.shared.as_deref().and_then(|state| {
            let written = state.history.get(&wire.modified);
            let written = written.and_then(|revision| revision.change_of(wire.key)?.after.as_ref());
            written.or_else(|| state.key(wire.key)).filter(|shared| **shared == record)
        });
        Ok(shared.cloned().unwrap_or(record))
    }

    pub(super) fn change(&self, wire: &ChangeWire<'_>) -> Result<Change, CodecError> {
        let before = wire.before.as_ref().map(|wire| self.resolve(wire)).transpose()?;
        let after = wire.after.as_ref().map(|wire| self.inline(wire)).transpose()?;
        if before.is_none() && after.is_none() {
            return Err(self.misplaced("has a change without a version before or after"));
        }
        Ok(Change { before, after })
    }

    fn revision(
        &self,
        bytes: &[u8],
        expected: Revision,
        mut changes: SmallVec<Change, 1>,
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
        changes.reserve_exact(wire.changes.len());
        for change in &wire.changes {
            changes.push(self.change(change)?);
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
        let action = Action::from_number(wire.action)
            .ok_or_else(|| self.misplaced("has an unknown action"))?;
        let record = RevisionRecord::new(wire.revision, wire.time, action, changes);
        Ok(Arc::new(RevisionRecord { refresh: wire.refresh, dir, ..record }))
    }
}
