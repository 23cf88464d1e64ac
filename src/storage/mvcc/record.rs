//! The records of the keyspace: key versions, directory markers, leases and revisions. A revision's
//! record serves as history, as the event for watchers, and as the result of a write.
//!
//! Records are immutable. The current state, the history, published states, watchers and snapshots
//! share them by reference.

use std::{
    fmt,
    ops::{Deref, Range},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use triomphe::ThinArc;

use crate::{
    command::KeyRange,
    storage::tree::{Item, tag_of_bytes},
    types::{LeaseId, Revision, UnixNanos},
};

/// A version of a key. Metadata, key and value share one allocation, so that each comparison during
/// a lookup in the tree costs only one cache miss. Clones share the memory.
#[derive(Clone, PartialEq)]
pub struct KeyRecord(ThinArc<Header, u8>);

/// The memory of a version besides its key and value, in bytes.
const VERSION_BYTES: usize = 72;

/// See [`KeyRecord::allocated_bytes`]. The state machine never reads it.
static ALLOCATED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the memory that an allocation of `len` bytes takes. mimalloc has four block sizes per
/// power of two, and fills each of its pages with blocks of one size.
pub(super) fn block_bytes(len: usize) -> u64 {
    const KIB: usize = 1 << 10;
    let block = len.max(1).next_multiple_of((len.next_power_of_two() / 8).max(16));
    let page = match block.div_ceil(KIB) {
        ..=10 => 64 * KIB,
        11..=80 => 512 * KIB,
        81..=512 => 4096 * KIB,
        _ => return len.next_multiple_of(64 * KIB) as u64,
    };
    (page / (page / block)) as u64
}

/// The part of a version's allocation that precedes its key and value.
#[derive(PartialEq)]
struct Header {
    head: KeyHead,
    key_len: u32,
    sub: u32,
    allocated_bytes: u64,
}

impl Drop for Header {
    fn drop(&mut self) {
        ALLOCATED_BYTES.fetch_sub(self.allocated_bytes, Ordering::Relaxed);
    }
}

/// The metadata of a version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyHead {
    /// The revision that most recently created the key.
    pub create_revision: Revision,
    /// The revision that wrote this version.
    pub mod_revision: Revision,
    /// 1 for a new key, incremented by each write.
    pub version: u64,
    /// The lease that the key is attached to, or 0 for none.
    pub lease: LeaseId,
    /// When the lease expires, by the proposer's clock at the time of the write, or 0 for never.
    /// For a v3 lease, which can be renewed, this is only an estimate.
    pub expires: UnixNanos,
}

impl KeyRecord {
    /// Creates a version of `key` that is the first or only change of its revision.
    pub fn new(key: &[u8], value: &[u8], head: KeyHead) -> Self {
        KeyRecord::with_sub(key, value, head, 0)
    }

    /// Creates a version of `key` with a sub-revision.
    pub fn with_sub(key: &[u8], value: &[u8], head: KeyHead, sub: u32) -> Self {
        /// Longer data is assembled on the heap.
        const STACK_BYTES: usize = 512;
        let mut data = SmallVec::<u8, STACK_BYTES>::with_capacity(key.len() + value.len());
        data.extend_from_slice_copy(key);
        data.extend_from_slice_copy(value);
        KeyRecord::allocate(&data, key.len(), head, sub)
    }

    fn allocate(data: &[u8], key_len: usize, head: KeyHead, sub: u32) -> Self {
        let allocated_bytes = block_bytes(VERSION_BYTES + data.len());
        ALLOCATED_BYTES.fetch_add(allocated_bytes, Ordering::Relaxed);
        let header = Header { head, key_len: key_len as u32, sub, allocated_bytes };
        KeyRecord(ThinArc::from_header_and_slice(header, data))
    }

    /// Returns the memory of all versions in this process, in bytes. Unlike the size of a state, it
    /// includes the compacted versions that snapshots and slow readers still hold.
    pub fn allocated_bytes() -> u64 {
        ALLOCATED_BYTES.load(Ordering::Relaxed)
    }

    /// Returns the memory of this version, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.0.header.header.allocated_bytes
    }

    /// Returns a copy in new memory.
    pub(super) fn relocated(&self) -> KeyRecord {
        KeyRecord::allocate(&self.0.slice, self.key_len(), KeyHead::clone(self), self.sub())
    }

    fn key_len(&self) -> usize {
        self.0.header.header.key_len as usize
    }

    /// Returns the sub-revision: the zero-based position among the revision's changes.
    pub fn sub(&self) -> u32 {
        self.0.header.header.sub
    }

    pub fn key(&self) -> &[u8] {
        &self.0.slice[..self.key_len()]
    }

    pub fn value(&self) -> &[u8] {
        &self.0.slice[self.key_len()..]
    }

    /// Returns the combined length of key and value.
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
        &self.0.header.header.head
    }
}

impl fmt::Debug for KeyRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = (self.key().escape_ascii(), self.value().escape_ascii());
        write!(f, "{key} = {value} {:?}", **self)
    }
}

/// A marker for a v2 directory that exists independently of the keys below it, because v2 created
/// it, gave it a TTL, or needed it as a parent. Markers are invisible to v3.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DirRecord {
    /// The path without a trailing slash, such as `/a/b`.
    pub path: Bytes,
    pub create_revision: Revision,
    /// Always equal to `create_revision`: as in etcd, changing a directory's TTL does not update
    /// it.
    pub mod_revision: Revision,
    /// The lease that the directory expires with, or 0 for none.
    pub lease: LeaseId,
    /// When the directory expires, by the proposer's clock, or 0 for never.
    pub expires: UnixNanos,
}

impl DirRecord {
    /// Creates the marker of a directory without a TTL.
    pub fn permanent(path: &[u8], created: Revision) -> DirRecord {
        DirRecord {
            path: Bytes::copy_from_slice(path),
            create_revision: created,
            mod_revision: created,
            lease: LeaseId(0),
            expires: UnixNanos(0),
        }
    }
}

/// A lease: a time to live for keys or for one directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The ID; never 0.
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
    /// Returns whether this is a v3 lease, which clients renew. Its expiry is decided by the
    /// leader's timers, not by `expires`.
    pub fn is_v3(&self) -> bool {
        matches!(self.holder, LeaseHolder::Keys)
    }
}

/// A key that is attached to a v3 lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attached {
    pub lease: LeaseId,
    pub key: Bytes,
}

/// The keys or directory that are removed when a lease ends. The lease of a v2 TTL has exactly one
/// key or directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeaseHolder {
    /// A single key.
    Key(Bytes),
    /// A directory and everything below it.
    Dir(Bytes),
    /// All keys that are attached to a v3 lease. The state lists them in `attached`.
    Keys,
}

/// The kind of change that a revision makes, in v2 terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// A v2 set or a v3 put.
    Set,
    /// A v2 create, including `POST`.
    Create,
    /// A v2 update.
    Update,
    /// A v2 compare-and-swap.
    CompareAndSwap,
    /// A v2 or v3 deletion.
    Delete,
    /// A v2 compare-and-delete.
    CompareAndDelete,
    /// A lease expired or was revoked.
    Expire,
    /// A v3 transaction with puts and deletions. Each change indicates which of the two it is.
    Txn,
}

impl Action {
    /// Returns the action that snapshots store as `number`. Numbers follow the order of the
    /// variants.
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

    /// Returns the action for a revision created through v3.
    pub fn of(changes: &[Change]) -> Action {
        let deletes = changes.iter().filter(|change| change.after.is_none()).count();
        match deletes {
            // Only a transaction can change keys out of key order.
            _ if !changes.is_sorted_by(|a, b| a.key() < b.key()) => Action::Txn,
            0 => Action::Set,
            _ if deletes == changes.len() => Action::Delete,
            _ => Action::Txn,
        }
    }

    /// Returns the action's name in v2 JSON.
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

/// A change to one key in a revision. At least one of the two versions is present.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The previous version. `None` if the key did not exist.
    pub before: Option<KeyRecord>,
    /// The new version. `None` if the key was deleted.
    pub after: Option<KeyRecord>,
}

impl Change {
    /// Returns a copy in which the previous version is empty.
    pub(super) fn without_previous_value(&self) -> Change {
        let without_value =
            |it: &KeyRecord| KeyRecord::with_sub(it.key(), &[], KeyHead::clone(it), it.sub());
        Change { before: self.before.as_ref().map(without_value), after: self.after.clone() }
    }

    pub fn key(&self) -> &[u8] {
        self.after
            .as_ref()
            .or(self.before.as_ref())
            .expect("a change has a version before or after")
            .key()
    }
}

/// A change to a directory. v2 reports it instead of the key changes of the same revision.
#[derive(Clone, Debug, PartialEq)]
pub struct DirChange {
    pub path: Bytes,
    /// The directory after the change, if it still exists. v2 shows the new revision as its
    /// `modifiedIndex`.
    pub after: Option<Arc<DirRecord>>,
    /// The previous node: the directory itself, or a file that it replaces.
    pub before: Option<DirBefore>,
    /// The sorted paths of all directories removed by a recursive deletion or an expiry.
    pub removed_dirs: Vec<Bytes>,
}

/// The node that occupied a directory's path before the change.
#[derive(Clone, Debug, PartialEq)]
pub enum DirBefore {
    Dir(Arc<DirRecord>),
    /// A file, replaced by the directory.
    File(KeyRecord),
}

/// All changes of one revision.
#[derive(Clone, Debug, PartialEq)]
pub struct RevisionRecord {
    pub revision: Revision,
    /// The time of the proposal, by the proposer's clock.
    pub time: UnixNanos,
    /// The kind of change.
    pub action: Action,
    /// True for a v2 refresh, which does not notify v2 watchers.
    pub refresh: bool,
    /// The changes in key order. For an [`Action::Txn`], they are in operation order, and a key may
    /// appear more than once.
    pub changes: SmallVec<Change, 1>,
    /// The positions of the changes, ordered by key and then by position. `None` if the changes are
    /// in key order without repetitions.
    pub key_order: Option<ThinArc<(), u32>>,
    /// The directory change, if v2 reports the revision as one.
    pub dir: Option<Box<DirChange>>,
}

impl RevisionRecord {
    /// Creates a revision that is neither a refresh nor a change to a directory.
    pub fn new(
        revision: Revision,
        time: UnixNanos,
        action: Action,
        changes: SmallVec<Change, 1>,
    ) -> RevisionRecord {
        let is_sorted = action != Action::Txn || changes.is_sorted_by(|a, b| a.key() < b.key());
        let key_order = (!is_sorted).then(|| {
            let mut positions: Vec<u32> = (0..changes.len() as u32).collect();
            positions.sort_by_key(|&at| changes[at as usize].key());
            ThinArc::from_header_and_slice((), &positions)
        });
        RevisionRecord { revision, time, action, refresh: false, changes, key_order, dir: None }
    }

    /// Returns the positions of the changes from the key `start` on, for as long as `is_selected`
    /// holds for their keys. They are ordered by key and then by position.
    fn positions_from(
        &self,
        start: &[u8],
        is_selected: impl Fn(&[u8]) -> bool,
    ) -> impl Iterator<Item = usize> {
        let order = self.key_order.as_ref().map(|order| &order.slice);
        let first = match order {
            Some(order) => order.partition_point(|&at| self.changes[at as usize].key() < start),
            None => self.changes.partition_point(|change| change.key() < start),
        };
        (first..self.changes.len())
            .map(move |rank| order.map_or(rank, |order| order[rank] as usize))
            .take_while(move |&at| is_selected(self.changes[at].key()))
    }

    /// Returns the positions of the changes to `keys`, in key order.
    pub(super) fn positions_by_key(&self, keys: &KeyRange) -> impl Iterator<Item = usize> {
        self.positions_from(&keys.key, |changed| keys.contains(changed))
    }

    /// Returns whether any of `keys` has changed.
    pub fn has_changed(&self, keys: &KeyRange) -> bool {
        self.positions_by_key(keys).next().is_some()
    }

    /// Returns the position of the last change that has written a version of `key`.
    pub(super) fn position_of_put(&self, key: &[u8]) -> Option<usize> {
        let positions = self.positions_from(key, |changed| changed == key);
        positions.filter(|&at| self.changes[at].after.is_some()).last()
    }

    /// Returns the first change to `key` in this revision.
    pub fn change_of(&self, key: &[u8]) -> Option<&Change> {
        let at = self.positions_from(key, |changed| changed == key).next()?;
        Some(&self.changes[at])
    }

    /// Estimates the bytes that compacting this revision frees: the superseded versions and the
    /// record itself.
    pub fn superseded_bytes(&self) -> usize {
        const RECORD_BYTES: usize = 240; // measured: two records and their tree entries
        let before = || self.changes.iter().filter_map(|change| change.before.as_ref());
        let further_changes = size_of::<Change>() * self.changes.len().saturating_sub(1);
        let further_versions = VERSION_BYTES * before().skip(1).count();
        RECORD_BYTES
            + further_changes
            + further_versions
            + before().map(KeyRecord::len).sum::<usize>()
    }

    /// Returns whether the changes are too large to be encoded at once. Only `max-request-bytes`
    /// limits a single change, but a deletion can be as large as the store.
    pub fn is_large(&self) -> bool {
        const CHANGES_MAX: usize = 1024;
        const BYTES_MAX: usize = 1 << 20;
        let versions =
            self.changes.iter().flat_map(|change| change.before.iter().chain(&change.after));
        self.changes.len() > CHANGES_MAX
            || (self.changes.len() > 1 && versions.map(KeyRecord::len).sum::<usize>() > BYTES_MAX)
    }

    /// Returns a range of positions in `changes` outside of which none of `keys` has changed.
    /// Unless the changes are in key order, this visits each change to `keys`.
    pub fn positions_of(&self, keys: &KeyRange) -> Range<usize> {
        if self.changes.len() == 1 {
            return 0..1;
        }
        if self.key_order.is_some() {
            let spans = self.positions_by_key(keys).map(|at| at..at + 1);
            return spans.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)).unwrap_or(0..0);
        }
        let start = self.changes.partition_point(|change| change.key() < &keys.key[..]);
        start..start + self.changes[start..].partition_point(|change| keys.contains(change.key()))
    }

    /// Returns what remains of this revision once it is the compacted one. That memory does not
    /// count toward the quota, so a large revision loses its previous values, which no watch can get
    /// any more. If even its keys are too large, only a placeholder without changes remains.
    pub(crate) fn kept_after_compaction(self: &Arc<Self>) -> Arc<RevisionRecord> {
        const KEPT_BYTES_MAX: usize = 16 << 20;
        if self.superseded_bytes() <= KEPT_BYTES_MAX {
            return Arc::clone(self);
        }
        let key_bytes = |change: &Change| size_of::<Change>() + VERSION_BYTES + change.key().len();
        let has_room = self.changes.iter().map(key_bytes).sum::<usize>() <= KEPT_BYTES_MAX;
        let changes =
            self.changes.iter().take_while(|_| has_room).map(Change::without_previous_value);
        let key_order = self.key_order.clone().filter(|_| has_room);
        Arc::new(RevisionRecord { changes: changes.collect(), key_order, dir: None, ..**self })
    }

    /// Returns the record of a compacted revision whose changes are unknown, so that no watch can
    /// start there.
    pub(crate) fn placeholder(revision: Revision) -> RevisionRecord {
        RevisionRecord::new(revision, UnixNanos(0), Action::Set, SmallVec::new())
    }

    /// Returns whether the changes were dropped by [`Self::kept_after_compaction`].
    pub(super) fn is_placeholder(&self) -> bool {
        self.changes.is_empty() && self.dir.is_none()
    }
}

/// A key in an inner tree node. Short keys are stored inline.
pub(crate) type KeySeparator = SmallVec<u8, 32>;

impl Item for KeyRecord {
    type Key = [u8];
    type Separator = KeySeparator;
    fn key(&self) -> &[u8] {
        KeyRecord::key(self)
    }
    fn separator(&self) -> KeySeparator {
        KeySeparator::from(KeyRecord::key(self))
    }
    fn ordered_bytes(key: &[u8]) -> &[u8] {
        key
    }
    fn preload(&self) {
        std::hint::black_box((self.mod_revision, self.0.slice.first().copied()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_searched_by_key_whatever_its_order() {
        let change = |name: &str| {
            let version = Some(KeyRecord::new(&name.as_bytes()[1..], b"", KeyHead::default()));
            let is_put = name.starts_with('+');
            Change { before: version.clone(), after: version.filter(|_| is_put) }
        };
        let changes = ["+d", "+b", "-a", "+c", "+b", "-b", "+e"].map(change).into_iter().collect();
        let record = RevisionRecord::new(Revision(2), UnixNanos(0), Action::Txn, changes);
        for (key, first, last_put) in [
            ("a", Some(2), None),
            ("b", Some(1), Some(4)),
            ("bb", None, None),
            ("e", Some(6), Some(6)),
        ] {
            let found = record.change_of(key.as_bytes()).map(std::ptr::from_ref);
            assert_eq!(found, first.map(|at| &raw const record.changes[at]), "{key}");
            assert_eq!(record.position_of_put(key.as_bytes()), last_put, "{key}");
        }
        for (key, range_end, expected) in
            [("c", "", 3..4), ("b", "d", 1..6), ("d", "\0", 0..7), ("f", "g", 0..0)]
        {
            let keys = KeyRange { key: key.into(), range_end: range_end.into() };
            assert_eq!(record.positions_of(&keys), expected, "{keys:?}");
            assert_eq!(record.has_changed(&keys), !expected.is_empty(), "{keys:?}");
        }
    }
}
