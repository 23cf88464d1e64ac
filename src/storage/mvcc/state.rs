//! The replicated state and its accessors.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use bytes::Bytes;
use callboard_common::lease_id::{aliased_ids, key_lease_alias};

use super::{
    auth::{AuthState, KeySpan},
    footprint::{self, Footprint},
    kept::KeptVersions,
    membership::{Member, Membership},
    record::{Attached, DirRecord, KeyRecord, LeaseHolder, LeaseRecord, RevisionRecord},
    trials::Trials,
    watch::{bounds_below, is_tree_key},
};
use crate::{
    command::AlarmKind,
    storage::tree::{Iter, Tree},
    types::{ClusterVersion, Index, LeaseId, MemberId, Revision, Term},
};

/// The replicated state of a cluster. Clones share all data.
#[derive(Clone, Debug)]
pub struct State {
    /// The index of the last applied entry.
    pub applied_index: Index,
    pub applied_term: Term,
    /// The current revision. 1 if nothing was ever written.
    pub revision: Revision,
    /// The compacted revision, or 0 if there has been no compaction. This revision is still
    /// readable; earlier ones are not.
    pub compacted: Revision,
    /// The record of the compacted revision, for watches that have read the history exactly up to
    /// that point. `None` if the data came from a snapshot written by an early version, or from
    /// a database without deletions at that revision.
    pub(crate) compacted_record: Option<Arc<RevisionRecord>>,
    /// No key has been deleted after this revision. It is neither stored nor replicated, so it is
    /// `None` from loading the state until the next write.
    pub(crate) no_deletions_after: Option<Revision>,
    pub(crate) cluster_version: ClusterVersion,
    pub(crate) keys: Tree<KeyRecord>,
    pub(crate) dirs: Tree<Arc<DirRecord>>,
    pub(crate) leases: Tree<Arc<LeaseRecord>>,
    /// The keys that are attached to v3 leases.
    pub(crate) attached: Tree<Attached>,
    /// The revisions after `compacted`, and possibly earlier ones that have not been freed yet.
    pub(crate) history: Tree<Arc<RevisionRecord>>,
    /// The versions that outlast compaction. `None` until the first `track`, and never afterward.
    pub(crate) kept: Option<Arc<KeptVersions>>,
    pub(crate) trials: Arc<Trials>,
    pub(crate) membership: Arc<Membership>,
    /// The active alarms.
    pub(crate) alarms: Arc<BTreeSet<(MemberId, AlarmKind)>>,
    /// Users and roles.
    pub(crate) auth: Arc<AuthState>,
    /// Estimated bytes that a compaction of all history would free.
    pub(crate) history_bytes: u64,
    /// Total size in bytes of the current keys and values.
    pub(crate) live_bytes: u64,
    /// The memory of `keys` and `dirs`. Applying an entry never depends on it.
    pub(crate) live_footprint: Footprint,
    /// The memory that only `history` holds.
    pub(crate) history_footprint: Footprint,
}

impl State {
    /// Returns an empty state with these members.
    pub fn new(members: Vec<Member>) -> State {
        State {
            applied_index: Index(0),
            applied_term: Term(0),
            revision: Revision(1),
            compacted: Revision(0),
            compacted_record: None,
            no_deletions_after: None,
            cluster_version: ClusterVersion::default(),
            keys: Tree::new(),
            dirs: Tree::new(),
            leases: Tree::new(),
            attached: Tree::new(),
            history: Tree::new(),
            kept: None,
            trials: Arc::default(),
            membership: Arc::new(Membership::new(members)),
            alarms: Arc::default(),
            auth: Arc::default(),
            history_bytes: 0,
            live_bytes: 0,
            live_footprint: Footprint::default(),
            history_footprint: Footprint::default(),
        }
    }

    /// Returns the open trials, and those that have recently ended.
    pub fn trials(&self) -> &Trials {
        &self.trials
    }

    /// Returns the initial state of a cluster, as if an entry at index 1 had added `members`. No
    /// log contains that entry, so a member that joins later with an empty log is always sent a
    /// snapshot.
    pub fn bootstrap(members: Vec<Member>) -> State {
        State { applied_index: Index(1), applied_term: Term(1), ..State::new(members) }
    }

    /// Returns the members, ordered by ID.
    pub fn members(&self) -> &[Member] {
        self.membership.members()
    }

    /// Returns the members and the removed IDs.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Returns the active alarms, ordered by member.
    pub fn alarms(&self) -> &BTreeSet<(MemberId, AlarmKind)> {
        &self.alarms
    }

    /// Returns the users, the roles, and whether authentication is enabled.
    pub fn auth(&self) -> &Arc<AuthState> {
        &self.auth
    }

    /// Returns whether any member has reached its quota, in which case no data can be added.
    pub fn is_full(&self) -> bool {
        self.alarms.iter().any(|(_, kind)| *kind == AlarmKind::NoSpace)
    }

    /// Returns the current version of `key`.
    pub fn key(&self, key: &[u8]) -> Option<&KeyRecord> {
        self.keys.get(key)
    }

    /// Returns the keys in an interval, in ascending order.
    pub fn keys_in<'a>(&'a self, span: &KeySpan) -> impl Iterator<Item = &'a KeyRecord> + use<'a> {
        let (from, to) = span.bounds();
        self.keys_between(from, to)
    }

    /// Returns the keys between two bounds, in ascending order.
    pub fn keys_between(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Iter<'_, KeyRecord> {
        self.keys.range(from, to)
    }

    /// Returns the number of keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns a lease. `None` if it does not exist or has ended.
    pub fn lease(&self, id: LeaseId) -> Option<&Arc<LeaseRecord>> {
        self.leases.get(&id)
    }

    /// Returns the lease for which an [alias](key_lease_alias) stands, or else `id` itself. A lease
    /// that has other keys too has no alias.
    pub fn resolve_lease_alias(&self, id: LeaseId) -> LeaseId {
        let Some(ids) = aliased_ids(id.0).filter(|_| self.lease(id).is_none()) else { return id };
        let is_aliased = |lease: &LeaseId| {
            let mut keys = self.keys_of_lease(*lease);
            keys.next().is_some_and(|key| key_lease_alias(key) == id.0) && keys.next().is_none()
        };
        let leases = self.leases.from(&LeaseId(*ids.start())).map(|lease| lease.id);
        leases.take_while(|lease| ids.contains(&lease.0)).find(is_aliased).unwrap_or(id)
    }

    /// Returns all leases, ordered by ID.
    pub fn leases(&self) -> impl Iterator<Item = &Arc<LeaseRecord>> {
        self.leases.iter()
    }

    /// Returns the keys that are attached to a v3 lease, in ascending order.
    pub fn keys_of_lease(&self, lease: LeaseId) -> impl Iterator<Item = &Bytes> {
        let from = Attached { lease, key: Bytes::new() };
        let attached = self.attached.range(Bound::Included(&from), Bound::Unbounded);
        attached.take_while(move |attached| attached.lease == lease).map(|attached| &attached.key)
    }

    /// Returns the number of keys that are attached to a v3 lease, without visiting each.
    pub fn key_count_of_lease(&self, lease: LeaseId) -> usize {
        let first_of = |id| Attached { lease: LeaseId(id), key: Bytes::new() };
        let next = lease.0.checked_add(1).map(first_of);
        let end = next.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        self.attached.count(Bound::Included(&first_of(lease.0)), end)
    }

    /// Returns the first key at or after `from` that is attached to a v3 lease.
    pub fn key_of_lease_from(&self, lease: LeaseId, from: &[u8]) -> Option<&Bytes> {
        let from = Attached { lease, key: Bytes::copy_from_slice(from) };
        let found = self.attached.range(Bound::Included(&from), Bound::Unbounded).next()?;
        (found.lease == lease).then_some(&found.key)
    }

    /// Returns the keys that are deleted when `lease` ends, in ascending order.
    pub fn keys_deleted_with(&self, lease: &LeaseRecord) -> Vec<Bytes> {
        match &lease.holder {
            LeaseHolder::Keys => self.keys_of_lease(lease.id).cloned().collect(),
            LeaseHolder::Key(key) => vec![key.clone()],
            LeaseHolder::Dir(path) => {
                let (from, to) = bounds_below(path);
                let below = self.keys.range(Bound::Included(&from), Bound::Excluded(&to));
                let in_tree = below.filter(|record| is_tree_key(record.key()));
                in_tree.map(|record| Bytes::copy_from_slice(record.key())).collect()
            }
        }
    }

    /// Detaches a deleted or replaced key from its lease. A v2 lease ends with its key, whereas a
    /// v3 lease remains. Returns the lease that ended, if any.
    pub(crate) fn detach(&mut self, record: &KeyRecord) -> Option<LeaseId> {
        let lease = self.leases.get(&record.lease)?;
        if lease.is_v3() {
            let key = Bytes::copy_from_slice(record.key());
            self.attached.remove(&Attached { lease: record.lease, key });
            return None;
        }
        self.leases.remove(&record.lease);
        Some(record.lease)
    }

    /// Returns the total size in bytes of the current keys and values.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Returns the estimated number of bytes used only by the history.
    pub fn history_bytes(&self) -> u64 {
        self.history_bytes
    }

    /// Returns the number of revisions in the history, including compacted ones that have not been
    /// freed yet.
    pub fn history_len(&self) -> usize {
        self.history.len()
    }

    /// Returns the estimated bytes of the keys, the history, the kept versions and the open trials.
    pub fn data_bytes(&self) -> u64 {
        let kept = self.kept.as_ref().map_or(0, |kept| kept.size_bytes());
        self.live_bytes + self.history_bytes + kept + self.trials.size_bytes
    }

    /// Returns the estimated size of the state in bytes, which is compared with the quota.
    pub fn size_bytes(&self) -> u64 {
        /// Overhead in bytes of a record and its tree entries, excluding the key and value.
        const KEY_BYTES: u64 = 128;
        const LEASE_BYTES: u64 = 128;
        const EMPTY_BYTES: u64 = 256;
        let records = KEY_BYTES * (self.keys.len() + self.dirs.len()) as u64
            + LEASE_BYTES * (self.leases.len() + self.attached.len()) as u64;
        self.data_bytes() + records + EMPTY_BYTES
    }

    /// Returns the estimated memory of the state in bytes, which is compared with the capacity.
    pub fn memory_bytes(&self) -> u64 {
        let leases = footprint::LEASE_BYTES * self.leases.len() as u64;
        let kept = self.kept_footprint().total();
        self.live_footprint.total() + self.history_memory_bytes() + kept + leases
    }

    /// Returns the memory of the kept versions and the open trials. A value that the history has too
    /// is counted in both, until it is compacted.
    fn kept_footprint(&self) -> Footprint {
        let mut footprint = self.trials.footprint;
        footprint += self.kept.as_ref().map_or_default(|kept| kept.footprint);
        footprint
    }

    /// Returns the part of [`Self::memory_bytes`] that a compaction of all history would free.
    pub fn history_memory_bytes(&self) -> u64 {
        self.history_footprint.total()
    }

    /// Returns the part of [`KeyRecord::allocated_bytes`] that the state holds.
    pub fn version_bytes(&self) -> u64 {
        self.live_footprint.versions
            + self.history_footprint.versions
            + self.kept_footprint().versions
    }

    /// Returns the oldest revision that can be replayed.
    pub fn oldest_revision(&self) -> Revision {
        self.compacted.next()
    }

    /// Returns the oldest revision at which a v3 watch can start. As in etcd, that is the compacted
    /// one, unless its changes are unknown or were too large to keep.
    pub fn oldest_watchable(&self) -> Revision {
        match &self.compacted_record {
            Some(record) if record.is_placeholder() => self.compacted.next(),
            _ => self.compacted,
        }
    }

    /// Marks the changes of the compacted revision as unknown, so that a watch from it fails
    /// instead of missing its deletions.
    pub(crate) fn forget_compacted_changes(&mut self) {
        self.compacted_record = Some(Arc::new(RevisionRecord::placeholder(self.compacted)));
    }

    /// Returns the records of revision `from` and later, oldest first. Omits compacted revisions.
    pub fn history_from(&self, from: Revision) -> impl Iterator<Item = &Arc<RevisionRecord>> {
        let from = from.max(self.oldest_revision());
        self.history.range(Bound::Included(&from), Bound::Unbounded)
    }

    /// Returns the record of the compacted revision, if it is known.
    pub fn compacted_record(&self) -> Option<&Arc<RevisionRecord>> {
        self.compacted_record.as_ref()
    }

    /// Returns whether a key may have been deleted after `revision`. Unlike the history, this
    /// outlasts compaction.
    pub fn may_have_deletions_after(&self, revision: Revision) -> bool {
        revision < self.no_deletions_after.unwrap_or(self.revision)
    }

    /// Frees up to `max` compacted revisions. Freeing them incrementally keeps pauses short,
    /// regardless of the size of the compaction.
    pub fn free_compacted(&mut self, max: usize) {
        let oldest = self.oldest_revision();
        for record in self.history.prune_below(&oldest, max) {
            self.history_bytes -= record.superseded_bytes() as u64;
            self.history_footprint -= Footprint::of_revision(&record);
        }
    }

    /// Returns whether [`State::free_compacted`] has work to do.
    pub fn has_revisions_to_free(&self) -> bool {
        self.history.first().is_some_and(|record| record.revision < self.oldest_revision())
    }

    /// Rebuilds the index of the keys that are attached to v3 leases.
    pub(crate) fn attach_keys(&mut self) {
        let has_v3_lease = |key: &&KeyRecord| self.lease(key.lease).is_some_and(|it| it.is_v3());
        let attached = self.keys.iter().filter(has_v3_lease);
        let mut attached: Vec<Attached> = attached
            .map(|key| Attached { lease: key.lease, key: Bytes::copy_from_slice(key.key()) })
            .collect();
        attached.sort_unstable();
        self.attached = Tree::from_sorted(attached);
    }

    pub(crate) fn put_key(&mut self, record: KeyRecord) {
        self.live_bytes += record.len() as u64;
        self.live_footprint += Footprint::of_key(&record);
        if let Some(before) = self.keys.insert(record) {
            self.live_bytes -= before.len() as u64;
            self.live_footprint -= Footprint::of_key(&before);
        }
    }

    pub(crate) fn remove_key(&mut self, key: &[u8]) {
        if let Some(before) = self.keys.remove(key) {
            self.live_bytes -= before.len() as u64;
            self.live_footprint -= Footprint::of_key(&before);
        }
    }

    pub(crate) fn put_dir(&mut self, dir: Arc<DirRecord>) {
        self.live_footprint += Footprint::of_dir(&dir);
        if let Some(before) = self.dirs.insert(dir) {
            self.live_footprint -= Footprint::of_dir(&before);
        }
    }

    pub(crate) fn remove_dir(&mut self, path: &[u8]) {
        if let Some(before) = self.dirs.remove(path) {
            self.live_footprint -= Footprint::of_dir(&before);
        }
    }

    /// Adds the record of the next revision.
    pub(crate) fn commit(&mut self, record: Arc<RevisionRecord>) {
        assert!(record.revision == self.revision.next(), "revisions must be consecutive");
        if record.changes.iter().any(|change| change.after.is_none()) {
            self.no_deletions_after = Some(record.revision);
        }
        self.no_deletions_after.get_or_insert(self.revision);
        self.revision = record.revision;
        self.history_bytes += record.superseded_bytes() as u64;
        self.history_footprint += Footprint::of_revision(&record);
        self.history.insert(record);
    }
}
