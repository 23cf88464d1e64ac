//! Replays etcd's log entries on a v2 store, so that every change gets the same index as in etcd.
//!
//! Keys and users are modified by Callboard's own v2 implementation, which follows etcd's rules.
//! Both use the store's index as their revision.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use smallvec::SmallVec;

use super::{
    auth,
    error::{EntryError, EtcdDirError},
    members::{self, Members},
    messages::{AnyRequest, Attributes, ConfChange, Request},
    store_json::{StoredNode, StoredTree},
};
use crate::{
    command::{V2Command, V2Compare, V2Op, V2Write},
    storage::{
        mvcc::{
            LeaseChange, State,
            record::{
                Action, DirRecord, KeyHead, KeyRecord, LeaseHolder, LeaseRecord, RevisionRecord,
            },
            watch::is_tree_key,
        },
        v2_tree::{lease_id::free_lease_id, node::ttl_left, read, write::V2WriteTxn},
    },
    types::{LeaseId, MemberId, Revision, UnixNanos},
};

/// The subtree of the v2 store that clients see as `/v2/keys`.
const KEYS_ROOT: &str = "/1";
/// The start of the year 2000. For a new node, etcd treats an earlier expiration time as no
/// expiration.
const EXPIRATION_MIN: i64 = 946_684_800_000_000_000;

/// A v2 store to which entries are applied.
pub(super) struct Replay {
    /// The keys that clients see. The revision is [`Replay::index`], but at least 1.
    keys: State,
    /// All nodes below [`auth::ROOT`], with their full paths.
    users: State,
    pub members: Members,
    /// The index of the last change.
    index: Revision,
    /// The leases in `keys`, ordered by expiry. Some may no longer exist.
    expiries: BTreeSet<(UnixNanos, LeaseId)>,
}

impl Replay {
    /// Starts from a snapshot's store, or from an empty one. `time` is the current time.
    pub fn new(tree: StoredTree, time: UnixNanos) -> Result<Replay, EtcdDirError> {
        // In Callboard, no key has a revision below 2, and an empty store has revision 1.
        let index = if tree.nodes.is_empty() { 0 } else { tree.index.max(2) };
        let index = Revision(index);
        let mut keys = State::bootstrap(Vec::new());
        keys.revision = index.max(Revision(1));
        keys.compacted = index;
        if index > Revision(0) {
            keys.forget_compacted_changes();
        }
        let mut replay = Replay {
            keys,
            users: State::new(Vec::new()),
            members: Members::default(),
            index,
            expiries: BTreeSet::new(),
        };
        for node in tree.nodes {
            match below(node.path.as_bytes(), KEYS_ROOT) {
                Some(b"/") => {}
                Some(path) => load_node(&mut replay.keys, path, &node, time),
                None if below(node.path.as_bytes(), auth::ROOT).is_some() => {
                    load_node(&mut replay.users, node.path.as_bytes(), &node, time);
                }
                None if !node.is_dir => {
                    let loaded = replay.members.load(&node.path, &node.value);
                    loaded.map_err(|reason| EtcdDirError::Value { path: node.path, reason })?;
                }
                _ => {}
            }
        }
        replay.expiries = replay.keys.leases().map(|lease| (lease.expires, lease.id)).collect();
        Ok(replay)
    }

    /// Applies a request made at `time`. v3 requests have no effect here.
    pub fn apply(&mut self, request: &AnyRequest, time: UnixNanos) -> Result<(), EntryError> {
        if let Some(request) = &request.v2 {
            return self.apply_v2(request.clone(), time);
        }
        if let Some(set) = &request.cluster_version {
            let increment = self.members.set("/0/version", &set.version);
            self.skip(increment, time);
        }
        if let Some(set) = &request.member_attributes {
            let Attributes { name, client_urls } = set.attributes.clone().unwrap_or_default();
            let increment = self.members.publish(MemberId(set.member), name, client_urls);
            self.skip(increment, time);
        }
        Ok(())
    }

    /// Applies a membership change.
    pub fn change_member(
        &mut self,
        change: &ConfChange,
        time: UnixNanos,
    ) -> Result<(), EntryError> {
        let increment = self.members.change(change)?;
        self.skip(increment, time);
        Ok(())
    }

    /// Returns the keys, users and roles after the last entry.
    pub fn finish(self) -> Result<State, EtcdDirError> {
        let key = self.keys.keys.iter().map(KeyRecord::key).find(|key| !is_tree_key(key));
        let dir = self.keys.dirs.iter().map(|dir| &dir.path[..]).find(|path| !is_tree_key(path));
        if let Some(path) = key.or(dir) {
            return Err(EtcdDirError::Path(String::from_utf8_lossy(path).into_owned()));
        }
        let auth = Arc::new(auth::convert(&self.users)?);
        Ok(State { auth, ..self.keys })
    }

    fn apply_v2(&mut self, request: Request, time: UnixNanos) -> Result<(), EntryError> {
        if &request.method[..] == b"SYNC" {
            self.expire(UnixNanos(request.time.max(0) as u64));
            return Ok(());
        }
        let path = clean(&request.path);
        let end = Some(request.expiration).filter(|&end| end != 0);
        let Some(op) = operation(request, time)? else { return Ok(()) };
        if let Some(path) = below(&path, KEYS_ROOT) {
            self.change_keys(path, op, end, time);
        } else if below(&path, members::ROOT).is_some() {
            let (path, value) = (String::from_utf8_lossy(&path), value_of(&op));
            let increment = self.members.set(&path, &String::from_utf8_lossy(value));
            self.skip(increment, time);
        } else {
            self.users.revision = self.index;
            let command = V2Command { path, op, caller: None };
            let result = V2WriteTxn::new(&mut self.users, time).apply(&command);
            self.skip(result.is_ok().into(), time);
        }
        Ok(())
    }

    /// Applies a write. As in etcd, a failed write changes nothing.
    fn change_keys(&mut self, path: &[u8], op: V2Op, end: Option<i64>, time: UnixNanos) {
        if matches!(op, V2Op::Update(_))
            && self.members.rejects_directory_updates()
            && self.keys.key(path).is_none()
            && read::is_dir(&self.keys, path)
        {
            return;
        }
        let mut writer = V2WriteTxn::new(&mut self.keys, time);
        writer.lease_end = end.map(|end| UnixNanos(end.max(1) as u64));
        let result = writer.apply(&V2Command { path: path.to_vec(), op, caller: None });
        let leases = std::mem::take(&mut writer.leases);
        if result.is_ok() {
            self.index = self.keys.revision;
        }
        for change in leases {
            if let LeaseChange::Granted(id, _) = change
                && let Some(lease) = self.keys.lease(id)
            {
                self.expiries.insert((lease.expires, id));
            }
        }
    }

    /// Removes all nodes that have expired by `time`, each in a separate change.
    fn expire(&mut self, time: UnixNanos) {
        while let Some(&(end, id)) = self.expiries.first().filter(|(end, _)| *end <= time) {
            self.expiries.pop_first();
            if self.keys.lease(id).is_some_and(|lease| lease.expires == end) {
                V2WriteTxn::new(&mut self.keys, time).expire(id);
                self.index = self.keys.revision;
            }
        }
    }

    /// Advances the index for changes that do not affect keys. They become empty revisions.
    fn skip(&mut self, count: u64, time: UnixNanos) {
        for _ in 0..count {
            self.index = self.index.next();
            if self.index > self.keys.revision {
                self.keys.commit(Arc::new(RevisionRecord::new(
                    self.index,
                    time,
                    Action::Set,
                    SmallVec::new(),
                )));
            }
        }
    }
}

/// Converts a request to an operation. Returns `None` for a read.
fn operation(request: Request, time: UnixNanos) -> Result<Option<V2Op>, EntryError> {
    let Request { method, value, dir, prev_value, prev_index, prev_exist, .. } = request;
    let has_condition = prev_index > 0 || !prev_value.is_empty();
    let compare = V2Compare { prev_value: prev_value.to_vec(), prev_index };
    let end = Some(request.expiration).filter(|&end| end != 0);
    let write = |end: Option<i64>| {
        let ttl = end.map(|end| ttl_left(UnixNanos(end.max(1) as u64), time).max(0) as u64);
        V2Write { dir, value, ttl, refresh: request.refresh.unwrap_or(false) }
    };
    let new_end = end.filter(|&end| end >= EXPIRATION_MIN);
    Ok(Some(match (&method[..], prev_exist) {
        (b"POST", _) => V2Op::CreateInOrder(write(new_end)),
        (b"PUT", Some(false)) => V2Op::Create(write(new_end)),
        (b"PUT", _) if has_condition => V2Op::CompareAndSwap { compare, write: write(end) },
        (b"PUT", Some(true)) => V2Op::Update(write(end)),
        (b"PUT", None) => V2Op::Set(write(new_end)),
        (b"DELETE", _) if has_condition => V2Op::CompareAndDelete(compare),
        (b"DELETE", _) => V2Op::Delete { dir, recursive: request.recursive },
        (b"QGET", _) => return Ok(None),
        _ => return Err(EntryError::Method(String::from_utf8_lossy(&method).into_owned())),
    }))
}

fn value_of(op: &V2Op) -> &[u8] {
    match op {
        V2Op::Set(write) | V2Op::Create(write) | V2Op::Update(write) => &write.value,
        _ => b"",
    }
}

/// Adds a node from a snapshot.
fn load_node(state: &mut State, path: &[u8], node: &StoredNode, time: UnixNanos) {
    let path = Bytes::copy_from_slice(path);
    let [create_revision, mod_revision] =
        [node.created, node.modified].map(|index| Revision(index.max(2)));
    let (mut lease, expires) = (LeaseId(0), node.expires.unwrap_or(UnixNanos(0)));
    if node.expires.is_some() {
        lease = free_lease_id(state, mod_revision);
        let ttl = ttl_left(expires, time).max(0) as u64;
        let holder = if node.is_dir {
            LeaseHolder::Dir(path.clone())
        } else {
            LeaseHolder::Key(path.clone())
        };
        let record = LeaseRecord { id: lease, ttl, expires, holder, remaining: None };
        state.leases.insert(Arc::new(record));
    }
    if node.is_dir {
        let mod_revision = create_revision;
        let dir = DirRecord { path, create_revision, mod_revision, lease, expires };
        state.put_dir(Arc::new(dir));
    } else {
        // etcd's v2 store does not count versions.
        let version = if create_revision == mod_revision { 1 } else { 2 };
        let head = KeyHead { create_revision, mod_revision, version, lease, expires };
        state.put_key(KeyRecord::new(&path, node.value.as_bytes(), head));
    }
}

/// Returns `path` relative to `root` (`/` for the root itself), or `None` if it is outside `root`.
fn below<'a>(path: &'a [u8], root: &str) -> Option<&'a [u8]> {
    match path.strip_prefix(root.as_bytes())? {
        [] => Some(b"/"),
        rest => rest.starts_with(b"/").then_some(rest),
    }
}

/// Normalizes a path by resolving empty, `.` and `..` segments, as etcd's store does.
fn clean(path: &[u8]) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|&byte| byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    let mut clean = vec![b'/'];
    clean.extend(parts.join(&b'/'));
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned() {
        for (path, expected) in
            [("/1/a", "/1/a"), ("/1//a/./b/../c/", "/1/a/c"), ("", "/"), ("/..", "/")]
        {
            assert_eq!(clean(path.as_bytes()), expected.as_bytes(), "{path}");
        }
        assert_eq!(below(b"/1", "/1"), Some(&b"/"[..]));
        assert_eq!(below(b"/1/a", "/1"), Some(&b"/a"[..]));
        assert_eq!(below(b"/10", "/1"), None);
    }
}
