//! The records of the keyspace: versions of keys, directory markers, leases and revisions. The record of a
//! revision serves as history, as the event for watchers, and as the result of a write.
//!
//! Records are immutable. The current state, history, published states, watchers and snapshots share them by
//! reference.

use std::{fmt, ops::Deref, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use triomphe::ThinArc;

use crate::{
    storage::tree::{Item, tag_of_bytes},
    types::{LeaseId, Revision, UnixNanos},
};

/// A version of a key. Metadata, key and value share one allocation, so that each comparison during a lookup in
/// the tree costs only one cache miss. Clones share the memory.
#[derive(Clone, PartialEq)]
pub struct KeyRecord(ThinArc<(KeyHead, u32, u32), u8>);

/// The metadata of a version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyHead {
    /// The revision that created the key, after its last deletion.
    pub create_revision: Revision,
    /// The revision that wrote this version.
    pub mod_revision: Revision,
    /// 1 for a new key, incremented by each write.
    pub version: u64,
    /// The lease to which the key is attached; 0: none.
    pub lease: LeaseId,
    /// When the lease expires, by the proposer's clock at the time of the write; 0: never. Only an estimate for
    /// a v3 lease that is renewed.
    pub expires: UnixNanos,
}

impl KeyRecord {
    /// Returns a version of `key` that is the first or only change of its revision.
    pub fn new(key: &[u8], value: &[u8], head: KeyHead) -> Self {
        KeyRecord::with_sub(key, value, head, 0)
    }

    /// Returns a version of `key` with its position among the changes of its revision.
    pub fn with_sub(key: &[u8], value: &[u8], head: KeyHead, sub: u32) -> Self {
        /// Longer data is assembled on the heap.
        const STACK_BYTES: usize = 512;
        let mut data = SmallVec::<[u8; STACK_BYTES]>::with_capacity(key.len() + value.len());
        data.extend_from_slice(key);
        data.extend_from_slice(value);
        KeyRecord(ThinArc::from_header_and_slice((head, key.len() as u32, sub), &data))
    }

    fn key_len(&self) -> usize {
        self.0.header.header.1 as usize
    }

    /// Returns the position among the changes of the revision, from 0: etcd's sub-revision.
    pub fn sub(&self) -> u32 {
        self.0.header.header.2
    }

    /// Returns the key.
    pub fn key(&self) -> &[u8] {
        &self.0.slice[..self.key_len()]
    }

    /// Returns the value.
    pub fn value(&self) -> &[u8] {
        &self.0.slice[self.key_len()..]
    }

    /// Returns the length of key and value together.
    pub fn len(&self) -> usize {
        self.0.slice.len()
    }

    /// Returns whether key and value are both empty.
    pub fn is_empty(&self) -> bool {
        self.0.slice.is_empty()
    }
}

impl Deref for KeyRecord {
    type Target = KeyHead;

    fn deref(&self) -> &KeyHead {
        &self.0.header.header.0
    }
}

impl fmt::Debug for KeyRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = (self.key().escape_ascii(), self.value().escape_ascii());
        write!(f, "{key} = {value} {:?}", **self)
    }
}

/// A marker for a directory of the v2 tree that exists independently of the keys below it: one that v2 has
/// created, given a TTL, or needed as a parent. v3 does not see markers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DirRecord {
    /// The path, like `/a/b`, without a trailing slash.
    pub path: Bytes,
    /// The revision that created the directory.
    pub create_revision: Revision,
    /// Equal to `create_revision`: as in etcd, a change of a directory's TTL does not change it.
    pub mod_revision: Revision,
    /// The lease with which the directory expires; 0: none.
    pub lease: LeaseId,
    /// When the directory expires, by the proposer's clock; 0: never.
    pub expires: UnixNanos,
}

/// A lease: a time to live for keys or for one directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The id; never 0.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl: u64,
    /// When the lease expires, by the proposer's clock.
    pub expires: UnixNanos,
    /// The keys or directory that are removed with the lease.
    pub holder: LeaseHolder,
    /// For v3 leases: the remaining seconds at the leader's last checkpoint, if there was one.
    pub remaining: Option<u64>,
}

impl LeaseRecord {
    /// Returns whether this is a v3 lease, which clients renew. The leader's timers decide when it expires,
    /// instead of `expires`.
    pub fn is_v3(&self) -> bool {
        matches!(self.holder, LeaseHolder::Keys)
    }
}

/// A key that is attached to a v3 lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attached {
    /// The lease.
    pub lease: LeaseId,
    /// The key.
    pub key: Bytes,
}

/// The keys or directory that a lease removes when it ends. The lease of a v2 TTL has exactly one key or
/// directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeaseHolder {
    /// A single key.
    Key(Bytes),
    /// A directory and everything below it.
    Dir(Bytes),
    /// All keys that are attached to a v3 lease. The state lists them in `attached`.
    Keys,
}

/// The kind of change that a revision makes, in v2's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// A v2 set or a v3 put.
    Set,
    /// A v2 create, including `POST`.
    Create,
    /// v2 update.
    Update,
    /// v2 compare-and-swap.
    CompareAndSwap,
    /// A v2 or v3 deletion.
    Delete,
    /// v2 compare-and-delete.
    CompareAndDelete,
    /// The end of a lease.
    Expire,
    /// A v3 transaction with puts and deletions. Each change shows which it is.
    Txn,
}

impl Action {
    /// Returns the action with this number, as snapshots store it. Numbers follow the order of the variants.
    pub fn from_number(number: u8) -> Option<Action> {
        const ALL: [Action; 8] = [
            Action::Set,
            Action::Create,
            Action::Update,
            Action::CompareAndSwap,
            Action::Delete,
            Action::CompareAndDelete,
            Action::Expire,
            Action::Txn,
        ];
        ALL.get(usize::from(number)).copied()
    }

    /// Returns the action of a revision that v3 has made.
    pub fn of(changes: &[Change]) -> Action {
        let deletes = changes.iter().filter(|change| change.after.is_none()).count();
        match deletes {
            // Only a transaction can change keys in another order than their own.
            _ if !changes.is_sorted_by(|a, b| a.key() < b.key()) => Action::Txn,
            0 => Action::Set,
            _ if deletes == changes.len() => Action::Delete,
            _ => Action::Txn,
        }
    }

    /// Returns the name in v2's JSON.
    pub fn name(self) -> &'static str {
        match self {
            Action::Set => "set",
            Action::Create => "create",
            Action::Update => "update",
            Action::CompareAndSwap => "compareAndSwap",
            Action::Delete => "delete",
            Action::CompareAndDelete => "compareAndDelete",
            Action::Expire => "expire",
            Action::Txn => "txn", // never sent: v2 reports each change as a set or delete
        }
    }
}

/// The change of one key in a revision. At least one of the versions is present.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The previous version. `None` if the key did not exist.
    pub before: Option<KeyRecord>,
    /// The new version. `None` if the key was deleted.
    pub after: Option<KeyRecord>,
}

impl Change {
    /// Returns the key that changed.
    pub fn key(&self) -> &[u8] {
        self.after
            .as_ref()
            .or(self.before.as_ref())
            .expect("a change has a version before or after")
            .key()
    }
}

/// A change of a directory. v2 reports it instead of the key changes of the same revision.
#[derive(Clone, Debug, PartialEq)]
pub struct DirChange {
    /// The directory's path.
    pub path: Bytes,
    /// The directory after the change, if it still exists. v2 shows the new revision as its `modifiedIndex`.
    pub after: Option<Arc<DirRecord>>,
    /// The previous node: the directory itself, or a file that it replaces.
    pub before: Option<DirBefore>,
    /// The paths of all removed directories, ascending, after a recursive deletion or an expiry.
    pub removed_dirs: Vec<Bytes>,
}

/// The node that was at the path of a directory before its change.
#[derive(Clone, Debug, PartialEq)]
pub enum DirBefore {
    /// A directory.
    Dir(Arc<DirRecord>),
    /// A file, replaced by the directory.
    File(KeyRecord),
}

/// All changes of one revision.
#[derive(Clone, Debug, PartialEq)]
pub struct RevisionRecord {
    /// The revision.
    pub revision: Revision,
    /// The time of the proposal, by the proposer's clock.
    pub time: UnixNanos,
    /// The kind of change.
    pub action: Action,
    /// True for a v2 refresh, of which v2 watchers are not notified.
    pub refresh: bool,
    /// The changed keys in ascending order. Those of an [`Action::Txn`] are in the order of its operations and
    /// may contain a key several times.
    pub changes: SmallVec<[Change; 1]>,
    /// The change of a directory, if v2 reports the revision as one.
    pub dir: Option<Box<DirChange>>,
}

impl RevisionRecord {
    /// Returns the first change of `key` in this revision.
    pub fn change_of(&self, key: &[u8]) -> Option<&Change> {
        if self.action == Action::Txn {
            return self.changes.iter().find(|change| change.key() == key);
        }
        let at = self.changes.binary_search_by(|change| change.key().cmp(key)).ok()?;
        Some(&self.changes[at])
    }

    /// Returns the estimated bytes that a compaction of this revision frees: the superseded versions and the
    /// record itself.
    pub fn superseded_bytes(&self) -> usize {
        const RECORD_BYTES: usize = 240; // two records and their entries in trees, measured
        let values: usize =
            self.changes.iter().filter_map(|c| c.before.as_ref()).map(KeyRecord::len).sum();
        RECORD_BYTES + values
    }
}

/// A key in an inner node of the tree. Short keys are stored inside the node.
pub(crate) type KeySeparator = SmallVec<[u8; 32]>;

impl Item for KeyRecord {
    type Key = [u8];
    type Separator = KeySeparator;
    fn key(&self) -> &[u8] {
        KeyRecord::key(self)
    }
    fn separator(&self) -> KeySeparator {
        KeySeparator::from_slice(KeyRecord::key(self))
    }
    fn ordered_bytes(key: &[u8]) -> &[u8] {
        key
    }
    fn tag(key: &[u8]) -> u32 {
        tag_of_bytes(key)
    }
}

impl Item for Arc<DirRecord> {
    type Key = [u8];
    type Separator = Bytes;
    fn key(&self) -> &[u8] {
        &self.path
    }
    fn separator(&self) -> Bytes {
        self.path.clone()
    }
    fn tag(key: &[u8]) -> u32 {
        tag_of_bytes(key)
    }
}

impl Item for Attached {
    type Key = Attached;
    type Separator = Attached;
    fn key(&self) -> &Attached {
        self
    }
    fn separator(&self) -> Attached {
        self.clone()
    }
    fn tag(key: &Attached) -> u32 {
        key.lease.0 as u32 ^ tag_of_bytes(&key.key)
    }
}

impl Item for Arc<LeaseRecord> {
    type Key = LeaseId;
    type Separator = LeaseId;
    fn key(&self) -> &LeaseId {
        &self.id
    }
    fn separator(&self) -> LeaseId {
        self.id
    }
    fn tag(key: &LeaseId) -> u32 {
        key.0 as u32
    }
}

impl Item for Arc<RevisionRecord> {
    type Key = Revision;
    type Separator = Revision;
    fn key(&self) -> &Revision {
        &self.revision
    }
    fn separator(&self) -> Revision {
        self.revision
    }
    fn tag(key: &Revision) -> u32 {
        key.0 as u32
    }
}
