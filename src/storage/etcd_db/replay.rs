//! Rebuilds the keys and their history from the rows of an etcd database.

use std::{collections::BTreeMap, sync::Arc};

use prost::Message as _;
use smallvec::SmallVec;

use super::{
    error::ItemError,
    messages::{KeyValue, parse_row_key},
};
use crate::{
    storage::mvcc::{
        State,
        codec::RevisionExtras,
        record::{Action, Change, KeyHead, KeyRecord, RevisionRecord},
    },
    types::{LeaseId, Revision, UnixNanos},
};

/// The program that has written the rows.
pub(super) enum Origin {
    Etcd,
    /// Callboard, which adds to each revision what the rows cannot hold.
    Callboard(BTreeMap<Revision, RevisionExtras>),
}

/// Applies rows in revision order.
pub(super) struct Replay {
    state: State,
    /// The timestamp for revisions whose actual time is unknown.
    time: UnixNanos,
    extras: BTreeMap<Revision, RevisionExtras>,
    /// The revision of the last row, and its changes so far.
    open: Option<Revision>,
    changes: SmallVec<Change, 1>,
    /// The changes of the compacted revision.
    compacted: SmallVec<Change, 1>,
    /// Whether those may lack deletions. Only recent releases of etcd keep them, and a database does
    /// not say which release has compacted it.
    may_lack_deletions: bool,
}

impl Replay {
    /// Starts with a state that has leases and a compacted revision, but no keys.
    pub fn new(state: State, time: UnixNanos, origin: Origin) -> Replay {
        let (extras, may_lack_deletions) = match origin {
            Origin::Etcd => (BTreeMap::new(), state.compacted > Revision(1)),
            Origin::Callboard(extras) => (extras, false),
        };
        let state = State { revision: state.compacted.max(Revision(1)), ..state };
        Replay {
            state,
            time,
            extras,
            open: None,
            changes: SmallVec::new(),
            compacted: SmallVec::new(),
            may_lack_deletions,
        }
    }

    /// Applies the next row. An interrupted compaction may have left several rows for a key at or
    /// below the compacted revision; the last one wins.
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), ItemError> {
        // The first change of a store has revision 2.
        let position = parse_row_key(key).filter(|position| position.0 > Revision(1));
        let (revision, sub, deleted) = position.ok_or(ItemError::Row)?;
        // `etcdutl snapshot restore --bump-revision` bumps the revision by adding an empty row and
        // compacting up to it. An export deletes the empty key if the changes are unknown.
        if value.is_empty() && revision <= self.state.compacted {
            if revision == self.state.compacted {
                self.may_lack_deletions = deleted;
            }
            return Ok(());
        }
        let row = KeyValue::decode(value).map_err(ItemError::Message)?;
        let after = if deleted { None } else { Some(self.version(&row, revision, sub)?) };
        if revision == self.state.compacted && !row.key.is_empty() {
            // The deleted version is gone, and a watch from this revision gets only its key.
            let (create_revision, mod_revision) = (revision, revision);
            let (lease, expires) = (LeaseId(0), UnixNanos(0));
            let head = KeyHead { create_revision, mod_revision, version: 1, lease, expires };
            let before = deleted.then(|| KeyRecord::new(&row.key, &[], head));
            // etcd discards rows in order. If it has kept all up to a deletion, it has kept the rest.
            if deleted && sub as usize == self.compacted.len() {
                self.may_lack_deletions = false;
            }
            self.compacted.push(Change { before, after: after.clone() });
        }
        if revision <= self.state.compacted {
            self.put(&row.key, after);
            return Ok(());
        }
        if self.open != Some(revision) {
            self.commit();
            let expected = self.state.revision.next();
            if revision != expected {
                return Err(ItemError::Revision { found: revision, expected });
            }
            self.open = Some(revision);
        }
        let before = self.state.key(&row.key).cloned();
        self.put(&row.key, after.clone());
        // Deleting a missing key changes nothing: such a row only records a revision.
        if before.is_some() || after.is_some() {
            self.changes.push(Change { before, after });
        }
        Ok(())
    }

    /// Returns the state so far.
    pub fn state(&self) -> &State {
        &self.state
    }

    fn put(&mut self, key: &[u8], after: Option<KeyRecord>) {
        match after {
            Some(after) => self.state.put_key(after),
            None => self.state.remove_key(key),
        }
    }

    fn version(
        &self,
        row: &KeyValue,
        revision: Revision,
        sub: u32,
    ) -> Result<KeyRecord, ItemError> {
        let modified = u64::try_from(row.mod_revision).ok().map(Revision);
        let created = u64::try_from(row.create_revision).ok().map(Revision);
        let version = u64::try_from(row.version).ok().filter(|&version| version > 0);
        let (Some(create_revision), Some(version)) = (created, version) else {
            return Err(ItemError::Version);
        };
        if modified != Some(revision)
            || !(Revision(2)..=revision).contains(&create_revision)
            || row.key.is_empty()
        {
            return Err(ItemError::Version);
        }
        let lease = LeaseId(row.lease);
        let expires = self.state.lease(lease).map_or(UnixNanos(0), |lease| lease.expires);
        let head = KeyHead { create_revision, mod_revision: revision, version, lease, expires };
        Ok(KeyRecord::with_sub(&row.key, &row.value, head, sub))
    }

    /// Commits the current revision.
    fn commit(&mut self) {
        let Some(revision) = self.open.take() else { return };
        let changes = std::mem::take(&mut self.changes);
        let (time, action) = (self.time, Action::of(&changes));
        let mut record = RevisionRecord::new(revision, time, action, changes);
        if let Some(extras) = self.extras.remove(&revision) {
            extras.complete(&mut record);
        }
        self.state.commit(Arc::new(record));
    }

    /// Returns the state after the last row.
    pub fn finish(mut self) -> State {
        self.commit();
        // Without a record, a watch gets the puts of the compacted revision from the keys.
        if self.may_lack_deletions {
            self.state.forget_compacted_changes();
        } else if self.compacted.iter().any(|change| change.after.is_none()) {
            let (revision, time, changes) = (self.state.compacted, self.time, self.compacted);
            let action = Action::of(&changes);
            let record = RevisionRecord::new(revision, time, action, changes);
            self.state.compacted_record = Some(Arc::new(record).kept_after_compaction());
        }
        self.state.attach_keys();
        self.state
    }
}
