//! Finds the key and range watchers affected by a revision.
//!
//! Single-key watchers are stored in a map. Ranges are stored in an interval treap ordered by start
//! key. Each node records the greatest end in its subtree, so a search can skip entire subtrees.
//! Weights are derived from a counter, which makes the tree deterministic.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::SubscriptionId;
use crate::{
    command::KeyRange,
    storage::mvcc::record::{Change, RevisionRecord},
    types::Revision,
};

/// The watchers of one key or range.
#[derive(Debug, Default)]
struct Watchers {
    /// The revision after which each watcher receives events.
    after: BTreeMap<SubscriptionId, Revision>,
    /// The highest of these revisions.
    all_after: Revision,
    /// The ids of all watchers. Filled by the first notification, because copying thousands is
    /// faster than iterating.
    all: Vec<SubscriptionId>,
}

/// If a revision changes more keys than this, the tree is traversed once for all of them instead of
/// once per key.
const LOOKUPS_MAX: usize = 256;

/// The watchers of keys and ranges.
#[derive(Debug, Default)]
pub struct RangeHub {
    keys: BTreeMap<Bytes, Watchers>,
    ranges: Subtree,
    watched: BTreeMap<SubscriptionId, KeyRange>,
    nodes_made: u64,
}

type Subtree = Option<Box<Node>>;

/// The exclusive end of a range, which may be unbounded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RangeEnd {
    Before(Bytes),
    Open,
}

impl RangeEnd {
    fn is_past(&self, key: &[u8]) -> bool {
        match self {
            RangeEnd::Before(end) => key < end.as_ref(),
            RangeEnd::Open => true,
        }
    }
}

#[derive(Debug)]
struct Node {
    start: Bytes,
    end: RangeEnd,
    watchers: Watchers,
    /// The greatest end in this node's subtree.
    farthest: RangeEnd,
    /// At least the weight of every descendant.
    weight: u64,
    /// The revision of the last notification. Each revision notifies its watchers once.
    notified: Revision,
    left: Subtree,
    right: Subtree,
}

impl RangeHub {
    /// Adds a watcher of changes to `keys` after the revision `after`.
    pub fn add(&mut self, id: SubscriptionId, keys: KeyRange, after: Revision) {
        if keys.is_one() {
            self.keys.entry(keys.key.clone()).or_default().add(id, after);
        } else {
            let end = end_of(&keys);
            if let Some(node) = find(&mut self.ranges, &keys.key, &end) {
                node.watchers.add(id, after);
            } else {
                self.nodes_made += 1;
                let mut watchers = Watchers::default();
                watchers.add(id, after);
                let node = Node {
                    start: keys.key.clone(),
                    farthest: end.clone(),
                    end,
                    watchers,
                    weight: pseudorandom(self.nodes_made),
                    notified: Revision(0),
                    left: None,
                    right: None,
                };
                insert(&mut self.ranges, Box::new(node));
            }
        }
        self.watched.insert(id, keys);
    }

    /// Removes a watcher, if present.
    pub fn remove(&mut self, id: SubscriptionId) {
        let Some(keys) = self.watched.remove(&id) else { return };
        if keys.is_one() {
            let Some(watchers) = self.keys.get_mut(&keys.key) else { return };
            watchers.remove(id);
            if watchers.is_empty() {
                self.keys.remove(&keys.key);
            }
            return;
        }
        let end = end_of(&keys);
        let Some(node) = find(&mut self.ranges, &keys.key, &end) else { return };
        node.watchers.remove(id);
        if node.watchers.is_empty() {
            remove(&mut self.ranges, &keys.key, &end);
        }
    }

    /// Removes and returns all watchers.
    pub fn clear(&mut self) -> Vec<SubscriptionId> {
        self.keys.clear();
        self.ranges = None;
        std::mem::take(&mut self.watched).into_keys().collect()
    }

    /// Returns the watchers of `record`, each only once regardless of how many of its keys changed.
    pub fn notify(&mut self, record: &RevisionRecord) -> Vec<SubscriptionId> {
        self.notify_keys(record.revision, record.changes.iter().map(Change::key))
    }

    /// Like [`Self::notify`], for a revision that has changed these keys.
    pub fn notify_keys<'a>(
        &mut self,
        revision: Revision,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Vec<SubscriptionId> {
        let mut found = Vec::new();
        if self.watched.is_empty() {
            return found;
        }
        let mut keys: Vec<&[u8]> = keys.collect();
        keys.sort_unstable();
        keys.dedup();
        if !self.keys.is_empty() {
            for &key in &keys {
                if let Some(watchers) = self.keys.get_mut(key) {
                    watchers.collect(revision, &mut found);
                }
            }
        }
        if keys.len() <= LOOKUPS_MAX {
            for key in keys.chunks(1) {
                visit(&mut self.ranges, key, revision, &mut found);
            }
        } else {
            visit(&mut self.ranges, &keys, revision, &mut found);
        }
        found
    }
}

fn end_of(keys: &KeyRange) -> RangeEnd {
    if keys.is_open() { RangeEnd::Open } else { RangeEnd::Before(keys.range_end.clone()) }
}

impl Watchers {
    fn is_empty(&self) -> bool {
        self.after.is_empty()
    }

    fn add(&mut self, id: SubscriptionId, after: Revision) {
        self.after.insert(id, after);
        self.all_after = self.all_after.max(after);
        self.all.clear();
    }

    fn remove(&mut self, id: SubscriptionId) {
        self.after.remove(&id);
        self.all = Vec::new();
    }

    fn collect(&mut self, revision: Revision, found: &mut Vec<SubscriptionId>) {
        if revision <= self.all_after {
            let due = self.after.iter().filter(|&(_, &after)| revision > after);
            found.extend(due.map(|(&id, _)| id));
            return;
        }
        if self.all.is_empty() {
            self.all.extend(self.after.keys());
        }
        found.extend_from_slice(&self.all);
    }
}

/// Collects the watchers of every range that contains one of `keys`, which must be sorted.
fn visit(link: &mut Subtree, keys: &[&[u8]], revision: Revision, found: &mut Vec<SubscriptionId>) {
    let Some(node) = link else { return };
    let (Some(&first), Some(&last)) = (keys.first(), keys.last()) else { return };
    if !node.farthest.is_past(first) {
        return;
    }
    visit(&mut node.left, keys, revision, found);
    if last < node.start.as_ref() {
        return; // all ranges to the right start even later
    }
    let from = keys.partition_point(|&key| key < node.start.as_ref());
    if node.notified < revision && node.end.is_past(keys[from]) {
        node.notified = revision;
        node.watchers.collect(revision, found);
    }
    visit(&mut node.right, &keys[from..], revision, found);
}

fn find<'a>(mut link: &'a mut Subtree, start: &[u8], end: &RangeEnd) -> Option<&'a mut Node> {
    loop {
        let node = link.as_deref_mut()?;
        match (start, end).cmp(&(&node.start, &node.end)) {
            std::cmp::Ordering::Less => link = &mut node.left,
            std::cmp::Ordering::Equal => return Some(node),
            std::cmp::Ordering::Greater => link = &mut node.right,
        }
    }
}

impl Node {
    fn is_before(&self, start: &[u8], end: &RangeEnd) -> bool {
        (self.start.as_ref(), &self.end) < (start, end)
    }

    /// Recomputes the subtree's greatest end. Must be called after a descendant changes.
    fn update_farthest(&mut self) {
        let below = [&self.left, &self.right].into_iter().flatten().map(|node| &node.farthest);
        let farthest = below.fold(&self.end, |farthest, end| farthest.max(end));
        if self.farthest != *farthest {
            self.farthest = farthest.clone();
        }
    }
}

fn insert(link: &mut Subtree, mut new: Box<Node>) {
    match link {
        Some(node) if node.weight >= new.weight => {
            let before = node.is_before(&new.start, &new.end);
            insert(if before { &mut node.right } else { &mut node.left }, new);
            node.update_farthest();
        }
        _ => {
            (new.left, new.right) = split(link.take(), &new.start, &new.end);
            new.update_farthest();
            *link = Some(new);
        }
    }
}

/// Splits a tree at a range that is not in it.
fn split(link: Subtree, start: &[u8], end: &RangeEnd) -> (Subtree, Subtree) {
    let Some(mut node) = link else { return (None, None) };
    if node.is_before(start, end) {
        let (left, right) = split(node.right.take(), start, end);
        node.right = left;
        node.update_farthest();
        (Some(node), right)
    } else {
        let (left, right) = split(node.left.take(), start, end);
        node.left = right;
        node.update_farthest();
        (left, Some(node))
    }
}

fn remove(link: &mut Subtree, start: &[u8], end: &RangeEnd) {
    let Some(node) = link else { return };
    match (start, end).cmp(&(&node.start, &node.end)) {
        std::cmp::Ordering::Less => remove(&mut node.left, start, end),
        std::cmp::Ordering::Greater => remove(&mut node.right, start, end),
        std::cmp::Ordering::Equal => {
            *link = joined(node.left.take(), node.right.take());
            return;
        }
    }
    node.update_farthest();
}

/// Merges two trees. All ranges in the first must precede those in the second.
fn joined(left: Subtree, right: Subtree) -> Subtree {
    match (left, right) {
        (None, link) | (link, None) => link,
        (Some(mut left), Some(mut right)) => {
            if left.weight >= right.weight {
                left.right = joined(left.right.take(), Some(right));
                left.update_farthest();
                Some(left)
            } else {
                right.left = joined(Some(left), right.left.take());
                right.update_farthest();
                Some(right)
            }
        }
    }
}

/// Maps a counter to a pseudorandom number with the SplitMix64 finalizer.
fn pseudorandom(number: u64) -> u64 {
    let mut mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests;
