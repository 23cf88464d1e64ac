//! Collects the key changes of a v3 command and commits them as revisions.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{V3Error, expiry::v2_expiry};
use crate::{
    command::{V3DeleteRange, V3Put},
    storage::{
        mvcc::{
            LeaseChange, State,
            record::{Action, Attached, Change, KeyHead, KeyRecord, RevisionRecord},
        },
        v2_tree::{expiry::covered_directories, write::V2WriteTxn},
    },
    types::{LeaseId, Revision, UnixNanos},
};

/// A v3 write in progress.
pub(super) struct V3WriteTxn<'a> {
    state: &'a mut State,
    pub(super) time: UnixNanos,
    changes: SmallVec<Change, 1>,
    /// The paths of the directories with a TTL whose whole prefix has been deleted.
    covered_directories: Vec<Bytes>,
    pub(super) records: SmallVec<Arc<RevisionRecord>, 1>,
    pub(super) leases: SmallVec<LeaseChange, 2>,
}

impl<'a> V3WriteTxn<'a> {
    pub(super) fn new(state: &'a mut State, time: UnixNanos) -> V3WriteTxn<'a> {
        let (changes, records, leases) = (SmallVec::new(), SmallVec::new(), SmallVec::new());
        V3WriteTxn { state, time, changes, covered_directories: Vec::new(), records, leases }
    }

    /// Returns the state with all changes so far.
    pub(super) fn state(&self) -> &State {
        self.state
    }

    pub(super) fn state_mut(&mut self) -> &mut State {
        self.state
    }

    /// Returns the revision after the changes so far, which is a new one if anything has changed.
    pub(super) fn revision(&self) -> Revision {
        if self.changes.is_empty() { self.state.revision } else { self.state.revision.next() }
    }

    /// Writes a key, after [`check_put`] has succeeded. Returns the previous version if requested.
    pub(super) fn put(&mut self, put: &V3Put) -> Option<KeyRecord> {
        let before = self.state.key(&put.key).cloned();
        let revision = self.state.revision.next();
        let mut head = KeyHead {
            create_revision: before.as_ref().map_or(revision, |before| before.create_revision),
            mod_revision: revision,
            version: before.as_ref().map_or(1, |before| before.version + 1),
            lease: put.lease,
            expires: UnixNanos(0),
        };
        if put.ignore_lease {
            head.lease = before.as_ref().map_or(LeaseId(0), |before| before.lease);
            head.expires = before.as_ref().map_or(UnixNanos(0), |before| before.expires);
        } else {
            self.detach(before.as_ref());
            if let Some(lease) = self.state.lease(put.lease) {
                head.expires = v2_expiry(lease, self.time);
                // Copy the key so that it does not keep the whole request in memory.
                let key = Bytes::copy_from_slice(&put.key);
                self.state.attached.insert(Attached { lease: put.lease, key });
            }
        }
        let value = match &before {
            Some(before) if put.ignore_value => before.value(),
            _ => &put.value,
        };
        let after = KeyRecord::with_sub(&put.key, value, head, self.changes.len() as u32);
        self.state.put_key(after.clone());
        let prev = before.as_ref().filter(|_| put.prev_kv).cloned();
        self.changes.push(Change { before, after: Some(after) });
        prev
    }

    /// Deletes keys. Returns their number, and the keys themselves if requested.
    pub(super) fn delete_range(&mut self, delete: &V3DeleteRange) -> (u64, Vec<KeyRecord>) {
        self.state.release_deleted_range(&delete.keys);
        let records: SmallVec<KeyRecord, 1> = match delete.keys.bounds() {
            None => return (0, Vec::new()),
            Some(_) if delete.keys.is_one() => {
                self.state.key(&delete.keys.key).into_iter().cloned().collect()
            }
            Some((from, to)) => {
                self.covered_directories.extend(covered_directories(self.state, &delete.keys));
                self.state.keys.range(from, to).cloned().collect()
            }
        };
        self.changes.reserve_exact(records.len());
        for record in &records {
            self.delete(record);
        }
        (records.len() as u64, if delete.prev_kv { records.into_vec() } else { Vec::new() })
    }

    /// Ends the TTLs of the directories whose prefix has been deleted, which would otherwise delete
    /// the keys that are written there later. Must follow the commit.
    pub(super) fn end_covered_directories(&mut self) {
        self.covered_directories.sort();
        for path in &self.covered_directories {
            let mut writer = V2WriteTxn::new(self.state, self.time);
            self.records.extend(writer.end_directory_ttl(path));
            self.leases.extend(writer.leases);
        }
    }

    /// Deletes an existing key.
    pub(super) fn delete(&mut self, record: &KeyRecord) {
        self.detach(Some(record));
        self.state.remove_key(record.key());
        self.changes.push(Change { before: Some(record.clone()), after: None });
    }

    fn detach(&mut self, record: Option<&KeyRecord>) {
        let ended = record.and_then(|record| self.state.detach(record));
        self.leases.extend(ended.map(LeaseChange::Revoked));
    }

    /// Commits the pending changes as one revision.
    pub(super) fn commit(&mut self) {
        self.commit_as(Action::of(&self.changes));
    }

    /// Commits the pending changes as one revision with this action.
    pub(super) fn commit_as(&mut self, action: Action) {
        if self.changes.is_empty() {
            return;
        }
        let mut changes = std::mem::take(&mut self.changes);
        changes.shrink_to_fit();
        let record =
            Arc::new(RevisionRecord::new(self.state.revision.next(), self.time, action, changes));
        self.state.commit(Arc::clone(&record));
        self.records.push(record);
    }
}

/// Checks that a put can be executed. If several errors apply, returns the same one as etcd.
pub(super) fn check_put(state: &State, put: &V3Put) -> Result<(), V3Error> {
    let lease = if put.ignore_lease { LeaseId(0) } else { put.lease };
    if lease.0 != 0 && !state.lease(lease).is_some_and(|lease| lease.is_v3()) {
        return Err(V3Error::LeaseNotFound);
    }
    if (put.ignore_value || put.ignore_lease) && state.key(&put.key).is_none() {
        return Err(V3Error::KeyNotFound);
    }
    Ok(())
}
