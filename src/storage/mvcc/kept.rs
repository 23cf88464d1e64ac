//! The changes that are kept under tracked prefixes, and their limits. See
//! docs/internals/tracking.md.
//!
//! A change holds the value that it replaced. The value that it wrote is in the key's next change,
//! or is the current one, so each value is stored once, and ages from the time it was replaced.

use std::{cmp::Reverse, ops::Bound, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    footprint::Footprint,
    purges::Purges,
    record::{KeyRecord, KeySeparator},
};
use crate::{
    storage::tree::{Item, Iter, Tree, tag_of_bytes},
    types::{Revision, UnixNanos},
};

// These sizes decide which changes are discarded, so all releases must agree on them.
/// The limit on the size of all changes, until a command sets another.
const BYTES_MAX_DEFAULT: u64 = 64 << 20;
/// The size of a change and its index entries, without the user and the values.
const CHANGE_BYTES: u64 = 192;
/// The size of a value, without its key and contents.
const VALUE_BYTES: u64 = 72;
/// The size of a key's index entry, without the key.
const KEY_BYTES: u64 = 128;

/// A revision and a time at which it was the current one. The default precedes all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    pub revision: Revision,
    pub time: UnixNanos,
}

/// Identifies and orders the changes to all keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangeId {
    pub revision: Revision,
    /// The position among the changes of the revision.
    pub position: u32,
}

/// A prefix whose keys are tracked. If several prefixes match a key, the longest applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedPrefix {
    pub prefix: Bytes,
    /// The number of changes that each key keeps.
    pub versions: u64,
    /// Every key that has changed since then still has a change.
    pub complete_from: Stamp,
}

/// What the keys of a tracked prefix use. It is neither stored nor compared between members.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrefixUsage {
    /// The prefix's share of [`KeptVersions::size_bytes`].
    pub bytes: u64,
    /// Its share of [`KeptVersions::discarded`].
    pub discarded: u64,
    /// The prefix has no earlier change. This shortens the search for its oldest one.
    search_from: ChangeId,
}

/// A key before a change.
#[derive(Clone, Debug, PartialEq)]
pub enum Before {
    Absent,
    Value(KeyRecord),
    /// The key had a lease or a TTL, so its value was not kept.
    Expiring,
    /// The key was purged.
    Erased,
}

/// A key after a change.
#[derive(Clone, Debug, PartialEq)]
pub enum After {
    Deleted,
    Permanent {
        create_revision: Revision,
        version: u64,
    },
    /// A permanent key got a lease or a TTL. Its further changes are not kept.
    Expiring(KeyRecord),
}

/// The effect of one revision on one tracked key.
#[derive(Clone, Debug, PartialEq)]
pub struct KeptChange {
    pub id: ChangeId,
    pub time: UnixNanos,
    /// `None` if the request had no user, or preceded the tracking.
    pub user: Option<Arc<str>>,
    pub key: Arc<[u8]>,
    /// The key's previous change, which may have been discarded since. The default if it had none.
    pub previous: Stamp,
    pub before: Before,
    pub after: After,
}

impl KeptChange {
    pub fn stamp(&self) -> Stamp {
        Stamp { revision: self.id.revision, time: self.time }
    }

    /// Returns the first revision at which the key is known, if this is its oldest change.
    pub fn known_from(&self) -> Revision {
        if self.before == Before::Erased { self.id.revision } else { self.previous.revision }
    }

    /// Returns the size that counts toward the limit and the quota.
    pub fn size_bytes(&self) -> u64 {
        self.own_bytes() + self.values().map(|it| VALUE_BYTES + it.len() as u64).sum::<u64>()
    }

    fn footprint(&self) -> Footprint {
        let versions = self.values().map(KeyRecord::memory_bytes).sum();
        Footprint { versions, other: self.own_bytes() }
    }

    fn own_bytes(&self) -> u64 {
        CHANGE_BYTES + self.user.as_ref().map_or(0, |user| user.len() as u64)
    }

    fn values(&self) -> impl Iterator<Item = &KeyRecord> {
        let before = if let Before::Value(record) = &self.before { Some(record) } else { None };
        let after = if let After::Expiring(record) = &self.after { Some(record) } else { None };
        before.into_iter().chain(after)
    }
}

/// The changes that one key has kept.
#[derive(Debug)]
pub struct KeyChanges {
    pub key: Arc<[u8]>,
    /// Oldest first, and never empty.
    pub ids: Box<[ChangeId]>,
    pub newest: Arc<KeptChange>,
}

impl KeyChanges {
    /// Returns the size of this entry, without the changes.
    pub fn size_bytes(&self) -> u64 {
        KEY_BYTES + self.key.len() as u64
    }
}

/// The tracked prefixes and the changes of their keys. Clones share all data.
#[derive(Clone, Debug)]
pub struct KeptVersions {
    /// The limit on [`Self::size_bytes`].
    pub bytes_max: u64,
    /// The revision at the last purge. The history up to it may have the erased values.
    pub purged_at: Revision,
    pub purges: Purges,
    /// Whether the limit discards the oldest change of the largest prefix, instead of all prefixes.
    pub discards_from_largest: bool,
    /// Sorted by prefix.
    pub(super) prefixes: Arc<Vec<TrackedPrefix>>,
    /// In the order of `prefixes`.
    usage: Vec<PrefixUsage>,
    discarded: u64,
    changes: Tree<Arc<KeptChange>>,
    keys: Tree<Arc<KeyChanges>>,
    bytes: u64,
    pub(super) footprint: Footprint,
}

impl Default for KeptVersions {
    fn default() -> KeptVersions {
        KeptVersions::new(BYTES_MAX_DEFAULT, Revision(0), Vec::new())
    }
}

impl KeptVersions {
    /// Returns a set without changes. The prefixes must be sorted.
    pub(super) fn new(
        bytes_max: u64,
        purged_at: Revision,
        prefixes: Vec<TrackedPrefix>,
    ) -> KeptVersions {
        KeptVersions {
            bytes_max,
            purged_at,
            purges: Purges::new(purged_at),
            discards_from_largest: false,
            usage: vec![PrefixUsage::default(); prefixes.len()],
            discarded: 0,
            prefixes: Arc::new(prefixes),
            changes: Tree::new(),
            keys: Tree::new(),
            bytes: 0,
            footprint: Footprint::default(),
        }
    }

    /// Returns the tracked prefixes in ascending order.
    pub fn prefixes(&self) -> &[TrackedPrefix] {
        &self.prefixes
    }

    /// Returns the usage of each of [`Self::prefixes`].
    pub fn usage(&self) -> &[PrefixUsage] {
        &self.usage
    }

    /// Returns the position of the prefix that uses the most, and of the first one among equals.
    pub fn largest_prefix(&self) -> Option<usize> {
        (0..self.usage.len()).min_by_key(|&at| Reverse(self.usage[at].bytes))
    }

    /// Returns the number of changes that writes have pushed beyond the size limit since the state was
    /// loaded.
    pub fn discarded(&self) -> u64 {
        self.discarded
    }

    /// Returns the longest tracked prefix of `key`.
    pub fn prefix_of(&self, key: &[u8]) -> Option<&TrackedPrefix> {
        Some(&self.prefixes[self.position_of(key)?])
    }

    /// Returns the position of [`Self::prefix_of`] in [`Self::prefixes`].
    pub fn position_of(&self, key: &[u8]) -> Option<usize> {
        let end = self.prefixes.partition_point(|it| &it.prefix[..] <= key);
        self.prefixes[..end].iter().rposition(|it| key.starts_with(&it.prefix))
    }

    /// Returns the tracked prefixes that apply to any key that begins with `prefix`.
    pub fn prefixes_for<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a TrackedPrefix> {
        let longer = self.prefixes.iter().filter(move |it| it.prefix.len() > prefix.len());
        self.prefix_of(prefix).into_iter().chain(longer.filter(|it| it.prefix.starts_with(prefix)))
    }

    /// Returns the size in bytes, which counts toward the quota.
    pub fn size_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of changes.
    pub fn count(&self) -> usize {
        self.changes.len()
    }

    pub fn change(&self, id: ChangeId) -> Option<&Arc<KeptChange>> {
        self.changes.get(&id)
    }

    /// Returns the changes up to `end`, oldest first.
    pub fn changes(&self, end: Bound<&ChangeId>) -> Iter<'_, Arc<KeptChange>> {
        self.changes.range(Bound::Unbounded, end)
    }

    pub fn of_key(&self, key: &[u8]) -> Option<&KeyChanges> {
        self.keys.get(key).map(|it| &**it)
    }

    /// Returns the keys from `start` onward that have changes, in ascending order.
    pub fn keys(&self, start: Bound<&[u8]>) -> Iter<'_, Arc<KeyChanges>> {
        self.keys.range(start, Bound::Unbounded)
    }

    /// Adds a key's newest change, and discards the oldest ones beyond `versions`. `earlier` has the
    /// key's changes so far.
    pub(super) fn push(&mut self, earlier: &[ChangeId], change: Arc<KeptChange>, versions: u64) {
        let (discarded, rest) =
            earlier.split_at((earlier.len() + 1).saturating_sub(versions.max(1) as usize));
        for &id in discarded {
            self.remove_change(id);
        }
        let (key, ids) = (Arc::clone(&change.key), [rest, &[change.id]].concat().into());
        if let Some(usage) = self.add_bytes(&change.key, change.size_bytes()) {
            usage.search_from = usage.search_from.min(change.id);
        }
        self.footprint += change.footprint();
        self.changes.insert(Arc::clone(&change));
        self.put_key(KeyChanges { key, ids, newest: change });
    }

    /// Returns the entry of a key, in a form that does not borrow the set.
    pub(super) fn entry(&self, key: &[u8]) -> Option<Arc<KeyChanges>> {
        self.keys.get(key).cloned()
    }

    /// Adds a prefix at its position, or removes the one there. [`Self::enforce_versions`] must follow.
    pub(super) fn splice_prefix(&mut self, position: usize, added: Option<TrackedPrefix>) {
        let replaced = position..position + usize::from(added.is_none());
        self.usage.splice(replaced.clone(), added.as_ref().map(|_| PrefixUsage::default()));
        Arc::make_mut(&mut self.prefixes).splice(replaced, added);
        // Keys move between prefixes that contain each other.
        let mut usage: Vec<_> = self
            .usage
            .iter()
            .map(|it| PrefixUsage { discarded: it.discarded, ..<_>::default() })
            .collect();
        let changes = self.changes.iter().map(|it| (&it.key, it.size_bytes()));
        let sizes = changes.chain(self.keys.iter().map(|it| (&it.key, it.size_bytes())));
        for (key, bytes) in sizes.take_while(|_| !self.prefixes.is_empty()) {
            if let Some(at) = self.position_of(key) {
                usage[at].bytes += bytes;
            }
        }
        self.usage = usage;
    }

    /// Discards changes until the rest fit in the limit. `is_counted` is false if the user has asked
    /// for that.
    pub(super) fn enforce_size(&mut self, is_counted: bool) {
        while self.bytes > self.bytes_max {
            let entry = self.next_discarded().and_then(|it| self.entry(&it.key));
            let entry = entry.expect("only changes take space");
            self.keep_newest(&entry, entry.ids.len() - 1);
            if let Some(at) = self.position_of(&entry.key).filter(|_| is_counted) {
                self.usage[at].discarded += 1;
                self.discarded += 1;
            }
        }
    }

    /// Returns the change that the size limit discards first.
    fn next_discarded(&mut self) -> Option<Arc<KeptChange>> {
        let largest = self.largest_prefix().filter(|&at| self.usage[at].bytes > 0);
        let Some(at) = largest.filter(|_| self.discards_from_largest) else {
            return self.changes.first().cloned();
        };
        let start = self.usage[at].search_from;
        let oldest = self.changes.from(&start).find(|it| self.position_of(&it.key) == Some(at))?;
        let oldest = Arc::clone(oldest);
        self.usage[at].search_from = oldest.id;
        Some(oldest)
    }

    /// Discards the changes under `prefix` that the tracked prefixes do not keep.
    pub(super) fn enforce_versions(&mut self, prefix: &[u8]) {
        if self.prefixes.is_empty() {
            (self.changes, self.keys) = (Tree::new(), Tree::new());
            (self.bytes, self.footprint) = (0, Footprint::default());
        }
        for entry in self.keys.clone().from(prefix).take_while(|it| it.key.starts_with(prefix)) {
            self.keep_newest(
                entry,
                self.prefix_of(&entry.key).map_or(0, |it| it.versions as usize),
            );
        }
    }

    /// Erases a key's earlier values. Its newest change remains, to show that it had a past.
    pub(super) fn purge(&mut self, key: &[u8]) -> usize {
        let Some(entry) = self.entry(key) else { return 0 };
        let values = entry.ids.iter().filter_map(|&id| self.change(id)).flat_map(|it| it.values());
        let erased = values.count();
        if let After::Expiring(_) = entry.newest.after {
            self.keep_newest(&entry, 0); // its value may be an earlier one too
        } else if erased > 0 {
            for &id in &entry.ids {
                self.remove_change(id);
            }
            let newest = KeptChange { before: Before::Erased, ..KeptChange::clone(&entry.newest) };
            self.push(&[], Arc::new(newest), 1);
        }
        erased
    }

    /// Records that the keys of the prefix at `position` are not all known before `stamp`.
    pub(super) fn forget_before(&mut self, position: usize, stamp: Stamp) {
        if self.prefixes[position].complete_from < stamp {
            Arc::make_mut(&mut self.prefixes)[position].complete_from = stamp;
        }
    }

    fn keep_newest(&mut self, entry: &KeyChanges, count: usize) {
        let (discarded, rest) = entry.ids.split_at(entry.ids.len().saturating_sub(count));
        for &id in discarded {
            self.remove_change(id);
        }
        if rest.is_empty() {
            self.keys.remove(&entry.key);
            self.remove_bytes(&entry.key, entry.size_bytes());
            self.footprint.other -= entry.size_bytes();
            if let Some(position) = self.position_of(&entry.key) {
                self.forget_before(position, entry.newest.stamp());
            }
        } else if !discarded.is_empty() {
            let (key, newest) = (Arc::clone(&entry.key), Arc::clone(&entry.newest));
            self.put_key(KeyChanges { key, ids: rest.into(), newest });
        }
    }

    fn put_key(&mut self, entry: KeyChanges) {
        let (bytes, entry) = (entry.size_bytes(), Arc::new(entry));
        if self.keys.insert(Arc::clone(&entry)).is_none() {
            self.add_bytes(&entry.key, bytes);
            self.footprint.other += bytes;
        }
    }

    fn remove_change(&mut self, id: ChangeId) {
        let change = self.changes.remove(&id).expect("a key lists only changes that are kept");
        self.remove_bytes(&change.key, change.size_bytes());
        self.footprint -= change.footprint();
    }

    /// Counts bytes of a key, and returns the usage of its prefix.
    fn add_bytes(&mut self, key: &[u8], bytes: u64) -> Option<&mut PrefixUsage> {
        self.bytes += bytes;
        let at = self.position_of(key)?;
        self.usage[at].bytes += bytes;
        Some(&mut self.usage[at])
    }

    fn remove_bytes(&mut self, key: &[u8], bytes: u64) {
        self.bytes -= bytes;
        if let Some(at) = self.position_of(key) {
            self.usage[at].bytes -= bytes;
        }
    }
}

impl Item for Arc<KeptChange> {
    type Key = ChangeId;
    type Separator = ChangeId;
    fn key(&self) -> &ChangeId {
        &self.id
    }
    fn separator(&self) -> ChangeId {
        self.id
    }
    fn tag(id: &ChangeId) -> u32 {
        id.revision.0 as u32 ^ id.position.rotate_left(16)
    }
}

impl Item for Arc<KeyChanges> {
    type Key = [u8];
    type Separator = KeySeparator;
    fn key(&self) -> &[u8] {
        &self.key
    }
    fn separator(&self) -> KeySeparator {
        KeySeparator::from(&self.key[..])
    }
    fn ordered_bytes(key: &[u8]) -> &[u8] {
        key
    }
    fn tag(key: &[u8]) -> u32 {
        tag_of_bytes(key)
    }
}
