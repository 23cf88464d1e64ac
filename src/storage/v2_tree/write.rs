//! The write operations of the v2 API, matching etcd's v2 store. Each creates exactly one revision,
//! or returns an error and changes nothing. Checks run in the same order as in etcd's `store.go`,
//! because the order determines which error is returned.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use smallvec::SmallVec;

use super::{V2Code, V2StoreError, lease_id::free_lease_id, read, target::Target};
use crate::{
    command::{V2Command, V2Compare, V2Op, V2Write},
    storage::mvcc::{
        LeaseChange, State,
        record::{
            Action, Change, DirBefore, DirChange, DirRecord, KeyHead, KeyRecord, LeaseHolder,
            LeaseRecord, RevisionRecord,
        },
        watch::{ancestors, bounds_below, is_tree_key},
    },
    types::{ClusterVersion, LeaseId, Revision, UnixNanos},
};

/// A v2 write in progress.
pub struct V2WriteTxn<'a> {
    state: &'a mut State,
    time: UnixNanos,
    /// The node that the current command addresses.
    target: Target,
    /// Leases that were granted or revoked.
    pub leases: SmallVec<LeaseChange, 2>,
    /// The expiry of a granted lease, or `None` for its TTL counted from `time`. Set when replaying
    /// etcd's log, whose entries carry the exact time.
    pub lease_end: Option<UnixNanos>,
}

/// The node at a path.
enum ExistingNode {
    File(KeyRecord),
    Dir(Arc<DirRecord>),
}

impl<'a> V2WriteTxn<'a> {
    /// Starts a write at the proposer's `time`.
    pub fn new(state: &'a mut State, time: UnixNanos) -> Self {
        V2WriteTxn { state, time, target: Target::Key, leases: SmallVec::new(), lease_end: None }
    }

    pub fn apply(&mut self, command: &V2Command) -> Result<Arc<RevisionRecord>, V2StoreError> {
        let path = &command.path[..];
        let is_root = path == b"/";
        if command.op.takes_space() && self.state.is_full() {
            return Err(self.error(V2Code::NoSpace, b"etcdserver: mvcc: database space exceeded"));
        }
        self.target = Target::of(self.state, path, &command.op);
        if let Target::Rejected(code) = self.target {
            return Err(self.error(code, path));
        }
        match &command.op {
            V2Op::CreateInOrder(write) => {
                let stem = if is_root { &b""[..] } else { path };
                let name = format!("/{:020}", self.state.revision.next().0);
                self.create(&[stem, name.as_bytes()].concat(), write, false)
            }
            V2Op::CompareAndDelete(_) if is_root => Err(self.error(V2Code::NotFile, b"")),
            _ if is_root => Err(self.error(V2Code::RootReadOnly, b"/")),
            V2Op::Set(write) => self.create(path, write, true),
            V2Op::Create(write) => self.create(path, write, false),
            V2Op::Update(write) => self.update(path, write),
            V2Op::CompareAndSwap { compare, write } => self.compare_and_swap(path, compare, write),
            V2Op::Delete { dir, recursive } => self.delete(path, *dir || *recursive, *recursive),
            V2Op::CompareAndDelete(compare) => self.compare_and_delete(path, compare),
        }
    }

    /// Removes an expired lease and its key or directory in a separate revision. Returns `None` if
    /// the lease no longer exists, is a v3 lease, or has no directory.
    pub fn expire(&mut self, id: LeaseId) -> Option<Arc<RevisionRecord>> {
        let lease = Arc::clone(self.state.leases.get(&id)?);
        match &lease.holder {
            LeaseHolder::Key(key) => {
                let file = self.state.keys.get(key).filter(|file| file.lease == id).cloned();
                assert!(file.is_some(), "a v2 lease exists exactly as long as its key");
                Some(self.remove_file(Action::Expire, file?))
            }
            LeaseHolder::Dir(path) => {
                let dir = self.state.dirs.get(path).filter(|dir| dir.lease == id).cloned();
                // At cluster version 0.4, a directory that was set again while a v3 key hid it leaves
                // its lease behind.
                if dir.is_none() {
                    self.revoke(id);
                }
                Some(self.remove_dir(Action::Expire, dir?))
            }
            LeaseHolder::Keys => None, // expired by v3's own command
        }
    }

    /// Ends the TTL of a directory whose prefix v3 has deleted. The directory is removed too, unless it
    /// has keys again. Returns `None` if it no longer has a TTL.
    pub fn end_directory_ttl(&mut self, path: &[u8]) -> Option<Arc<RevisionRecord>> {
        let dir = self.state.dirs.get(path).filter(|dir| dir.lease.0 != 0).cloned()?;
        Some(match read::first_key_below(self.state, path) {
            None => self.remove_dir(Action::Delete, dir),
            Some(_) => self.update_dir(dir, &V2Write::default()),
        })
    }

    /// Sets (`replace`) or creates a node.
    fn create(
        &mut self,
        path: &[u8],
        write: &V2Write,
        replace: bool,
    ) -> Result<Arc<RevisionRecord>, V2StoreError> {
        let refresh = write.refresh && replace; // as in etcd, a create ignores `refresh`
        if refresh {
            self.find(path)?; // only an existing node can be refreshed
        }
        let new_parents = self.missing_parents(path)?;
        let before = self.addressed_key(path).cloned();
        if before.is_none() && read::is_dir(self.state, path) {
            let code = if replace { V2Code::NotFile } else { V2Code::NodeExist };
            return Err(self.error(code, path));
        }
        if before.is_some() && !replace {
            return Err(self.error(V2Code::NodeExist, path));
        }
        let revision = self.state.revision.next();
        let action = if replace { Action::Set } else { Action::Create };
        self.add_dirs(new_parents);
        if !write.dir {
            let previous = before.clone();
            let value: &[u8] = match &previous {
                Some(file) if refresh => file.value(),
                _ => &write.value,
            };
            let head = KeyHead { create_revision: revision, version: 1, ..KeyHead::default() };
            return Ok(self.put_file(action, before, (path, value), head, (write.ttl, refresh)));
        }
        let mut changes = SmallVec::new();
        if let Some(file) = &before {
            self.remove_key(file);
            changes.push(Change { before: Some(file.clone()), after: None });
        }
        let mut dir = DirRecord::permanent(path, revision);
        (dir.lease, dir.expires) = self.grant(write.ttl, || LeaseHolder::Dir(dir.path.clone()));
        let dir = Arc::new(dir);
        self.state.put_dir(Arc::clone(&dir));
        let change = DirChange {
            path: dir.path.clone(),
            after: Some(dir),
            before: before.map(DirBefore::File),
            removed_dirs: Vec::new(),
        };
        Ok(self.commit(action, refresh, changes, Some(change)))
    }

    fn update(
        &mut self,
        path: &[u8],
        write: &V2Write,
    ) -> Result<Arc<RevisionRecord>, V2StoreError> {
        match self.find(path)? {
            ExistingNode::Dir(_) if !write.value.is_empty() => {
                Err(self.error(V2Code::NotFile, path))
            }
            ExistingNode::Dir(before) => {
                if self.state.cluster_version >= ClusterVersion::V0_5 {
                    self.add_dirs(self.missing_parents(path)?);
                }
                Ok(self.update_dir(before, write))
            }
            ExistingNode::File(before) => Ok(self.rewrite(Action::Update, before, write)),
        }
    }

    /// Replaces the TTL of a directory.
    fn update_dir(&mut self, before: Arc<DirRecord>, write: &V2Write) -> Arc<RevisionRecord> {
        self.revoke(before.lease);
        let (lease, expires) = self.grant(write.ttl, || LeaseHolder::Dir(before.path.clone()));
        // As in etcd, the directory keeps its `modifiedIndex`, but the event has the new one.
        let after = Arc::new(DirRecord { lease, expires, ..DirRecord::clone(&before) });
        self.state.put_dir(Arc::clone(&after));
        let change = DirChange {
            path: before.path.clone(),
            after: Some(after),
            before: Some(DirBefore::Dir(before)),
            removed_dirs: Vec::new(),
        };
        self.commit(Action::Update, write.refresh, SmallVec::new(), Some(change))
    }

    fn compare_and_swap(
        &mut self,
        path: &[u8],
        compare: &V2Compare,
        write: &V2Write,
    ) -> Result<Arc<RevisionRecord>, V2StoreError> {
        let before = self.find_compared(path, compare)?;
        Ok(self.rewrite(Action::CompareAndSwap, before, write))
    }

    fn compare_and_delete(
        &mut self,
        path: &[u8],
        compare: &V2Compare,
    ) -> Result<Arc<RevisionRecord>, V2StoreError> {
        let before = self.find_compared(path, compare)?;
        self.ensure_parents(path);
        Ok(self.remove_file(Action::CompareAndDelete, before))
    }

    fn delete(
        &mut self,
        path: &[u8],
        dir: bool,
        recursive: bool,
    ) -> Result<Arc<RevisionRecord>, V2StoreError> {
        match self.find(path)? {
            ExistingNode::File(before) => {
                self.ensure_parents(path);
                Ok(self.remove_file(Action::Delete, before))
            }
            ExistingNode::Dir(_) if !dir => Err(self.error(V2Code::NotFile, path)),
            ExistingNode::Dir(_) if !recursive && read::has_contents(self.state, path) => {
                Err(self.error(V2Code::DirNotEmpty, path))
            }
            ExistingNode::Dir(before) => {
                self.ensure_parents(path);
                Ok(self.remove_dir(Action::Delete, before))
            }
        }
    }

    /// Returns the file at `path` if it meets the conditions.
    fn find_compared(&self, path: &[u8], compare: &V2Compare) -> Result<KeyRecord, V2StoreError> {
        let ExistingNode::File(file) = self.find(path)? else {
            return Err(self.error(V2Code::NotFile, path));
        };
        let V2Compare { prev_value, prev_index } = compare;
        let mut cause = Vec::new();
        if !prev_value.is_empty() && prev_value != file.value() {
            cause.extend([b"[", &prev_value[..], b" != ", file.value(), b"]"].concat());
        }
        if *prev_index != 0 && *prev_index != file.mod_revision.0 {
            let space = if cause.is_empty() { "" } else { " " };
            cause.extend(format!("{space}[{prev_index} != {}]", file.mod_revision).into_bytes());
        }
        if cause.is_empty() { Ok(file) } else { Err(self.error(V2Code::TestFailed, &cause)) }
    }

    fn find(&self, path: &[u8]) -> Result<ExistingNode, V2StoreError> {
        if let Some(file) = self.addressed_key(path) {
            return Ok(ExistingNode::File(file.clone()));
        }
        match read::dir_record(self.state, path) {
            Some(dir) => Ok(ExistingNode::Dir(dir)),
            None => Err(read::missing(self.state, path)),
        }
    }

    /// Returns the key at `path`, unless the command addresses the directory there.
    fn addressed_key(&self, path: &[u8]) -> Option<&KeyRecord> {
        self.state.key(path).filter(|_| self.target == Target::Key)
    }

    /// Returns markers for the ancestors of `path` that have none, from the top down. Fails with
    /// error 104 if an ancestor is a file.
    fn missing_parents(&self, path: &[u8]) -> Result<Vec<Arc<DirRecord>>, V2StoreError> {
        let parent = &path[..path.iter().rposition(|&b| b == b'/').unwrap_or(0)];
        if parent.is_empty() || self.state.dirs.contains(parent) {
            return Ok(Vec::new()); // a marker exists only if all its parents are directories
        }
        let revision = self.state.revision.next();
        let mut missing = Vec::new();
        for part in ancestors(path) {
            if read::is_blocked_by_key(self.state, part) {
                return Err(self.error(V2Code::NotDir, part));
            }
            if !self.state.dirs.contains(part) {
                let created = read::first_key_below(self.state, part).unwrap_or(revision);
                missing.push(Arc::new(DirRecord::permanent(part, created)));
            }
        }
        Ok(missing)
    }

    /// Adds missing markers for the ancestors of `path`, so that they survive the removal of their
    /// last child. Markers are missing only if the keys were written through v3.
    fn ensure_parents(&mut self, path: &[u8]) {
        if let Ok(parents) = self.missing_parents(path) {
            self.add_dirs(parents);
        }
    }

    fn add_dirs(&mut self, dirs: Vec<Arc<DirRecord>>) {
        for dir in dirs {
            self.state.put_dir(dir);
        }
    }

    /// Writes a new version of an existing file, which keeps its create revision and, on a refresh,
    /// its value.
    fn rewrite(
        &mut self,
        action: Action,
        before: KeyRecord,
        write: &V2Write,
    ) -> Arc<RevisionRecord> {
        let previous = before.clone();
        let value = if write.refresh { previous.value() } else { &write.value };
        let head = KeyHead {
            create_revision: before.create_revision,
            version: before.version + 1,
            ..KeyHead::default()
        };
        self.put_file(
            action,
            Some(before),
            (previous.key(), value),
            head,
            (write.ttl, write.refresh),
        )
    }

    fn put_file(
        &mut self,
        action: Action,
        before: Option<KeyRecord>,
        (key, value): (&[u8], &[u8]),
        mut head: KeyHead,
        (ttl, refresh): (Option<u64>, bool),
    ) -> Arc<RevisionRecord> {
        if let Some(before) = &before {
            self.detach(before);
        }
        (head.lease, head.expires) =
            self.grant(ttl, || LeaseHolder::Key(Bytes::copy_from_slice(key)));
        head.mod_revision = self.state.revision.next();
        let file = KeyRecord::new(key, value, head);
        self.state.put_key(file.clone());
        let change = Change { before, after: Some(file) };
        self.commit(action, refresh, SmallVec::from([change]), None)
    }

    fn remove_file(&mut self, action: Action, before: KeyRecord) -> Arc<RevisionRecord> {
        self.remove_key(&before);
        let change = Change { before: Some(before), after: None };
        self.commit(action, false, SmallVec::from([change]), None)
    }

    /// Removes a directory and everything below it that is visible to v2.
    fn remove_dir(&mut self, action: Action, before: Arc<DirRecord>) -> Arc<RevisionRecord> {
        let (from, to) = bounds_below(&before.path);
        let bounds = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        let keys: Vec<_> = self
            .state
            .keys
            .range(bounds.0, bounds.1)
            .filter(|record| is_tree_key(record.key()))
            .cloned()
            .collect();
        let dirs: Vec<_> = self.state.dirs.range(bounds.0, bounds.1).cloned().collect();
        let mut changes = SmallVec::with_capacity(keys.len());
        for key in keys {
            self.remove_key(&key);
            changes.push(Change { before: Some(key), after: None });
        }
        let mut removed_dirs = Vec::with_capacity(dirs.len());
        for dir in dirs.into_iter().chain([Arc::clone(&before)]) {
            self.revoke(dir.lease);
            self.state.remove_dir(&dir.path);
            removed_dirs.push(dir.path.clone());
        }
        removed_dirs.sort();
        let change = DirChange {
            path: before.path.clone(),
            after: None,
            before: Some(DirBefore::Dir(before)),
            removed_dirs,
        };
        self.commit(action, false, changes, Some(change))
    }

    fn remove_key(&mut self, record: &KeyRecord) {
        self.detach(record);
        self.state.remove_key(record.key());
    }

    /// Grants a lease for `ttl` seconds from the proposal's time. Returns its ID and expiry; both
    /// are 0 without a TTL.
    fn grant(
        &mut self,
        ttl: Option<u64>,
        holder: impl FnOnce() -> LeaseHolder,
    ) -> (LeaseId, UnixNanos) {
        let Some(ttl) = ttl else { return (LeaseId(0), UnixNanos(0)) };
        let id = free_lease_id(self.state, self.state.revision.next());
        let end = self.time.0.saturating_add(ttl.saturating_mul(1_000_000_000));
        let end = self.lease_end.map_or(end, |end| end.0);
        let expires = UnixNanos(end.min(i64::MAX as u64)); // clamped to the year 2262
        let lease = LeaseRecord { id, ttl, expires, holder: holder(), remaining: None };
        self.state.leases.insert(Arc::new(lease));
        self.leases.push(LeaseChange::Granted(id, ttl));
        (id, expires)
    }

    /// Detaches a removed or replaced key from its lease. Also removes the lease if it belongs to a
    /// v2 TTL.
    fn detach(&mut self, record: &KeyRecord) {
        self.leases.extend(self.state.detach(record).map(LeaseChange::Revoked));
    }

    /// Removes the lease of a directory that is removed or changed.
    fn revoke(&mut self, id: LeaseId) {
        if id.0 != 0 && self.state.leases.remove(&id).is_some() {
            self.leases.push(LeaseChange::Revoked(id));
        }
    }

    fn commit(
        &mut self,
        action: Action,
        refresh: bool,
        changes: SmallVec<Change, 1>,
        dir: Option<DirChange>,
    ) -> Arc<RevisionRecord> {
        let revision = self.state.revision.next();
        let (time, dir) = (self.time, dir.map(Box::new));
        let record = Arc::new(RevisionRecord {
            refresh,
            dir,
            ..RevisionRecord::new(revision, time, action, changes)
        });
        self.state.commit(Arc::clone(&record));
        record
    }

    fn error(&self, code: V2Code, cause: &[u8]) -> V2StoreError {
        V2StoreError { code, cause: cause.to_vec(), index: self.revision() }
    }

    fn revision(&self) -> Revision {
        self.state.revision
    }
}
