//! A persistent B+tree: an ordered map that can be cloned in constant time, and whose clones are
//! unaffected by later changes.
//!
//! The store changes its trees and publishes a clone after each batch. A reader of a clone sees one
//! consistent state, takes no lock and never delays the writer. Clones share their nodes. A change
//! copies the shared nodes on the path from the root to its leaf. Further changes in the same batch
//! find these copies unshared and modify them in place, and a tree that was never cloned copies
//! nothing.
//!
//! Complexity for a tree of n items with at most B entries per node:
//!
//! | | |
//! |---|---|
//! | `clone`, `len` | O(1) |
//! | `get`, `first`, `last` | O(log n), no allocation |
//! | `range`, `iter`, `from` | O(log n), then O(1) for each item, no allocation |
//! | `count` of a range | O(B log n), no allocation |
//! | `insert`, `remove` | O(log n) to find, O(B log n) to copy what is shared |
//! | `prune_below` of k items | O(k + log n) |
//! | `from_sorted` | O(n) |
//!
//! Invariants: keys are strictly ascending. All leaves have the same depth. Each node is at least
//! about a third full, except for the root and the right edge. Appending items in ascending order,
//! as the history does, produces full nodes.
//!
//! Items are stored only in leaves. Inner nodes hold separators: keys without values, which may
//! outlive the item they were taken from. Lookup cost in a large tree is dominated by cache misses,
//! so storing key bytes inline in items and separators, instead of behind a pointer, nearly halves
//! the time. For the same reason, leaves store hashes of their keys and inner nodes store
//! abbreviated keys, so a lookup reads one key per node instead of four.
//!
//! The node sizes were tuned with a million items behind `Arc`s, overwritten at random, with a
//! clone published after every 1, 8 or 64 of them; runs differ by 5 to 10 %. Nodes of 16 were about
//! a tenth faster than leaves of 20 and 24, and 15 to 40 % faster than either kind of node at 32.
//! Smaller nodes were no faster and need more memory. An item takes 17 bytes, including 8 for its
//! `Arc`, in a tree that is built from sorted items, and 26 in one that is built in random order.
//!
//! A tree has a single writer, which owns it, and does no locking.

mod iter;
mod leaf;
mod node;
mod separators;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::fmt;
use std::ops::Bound;

use triomphe::Arc;

pub use iter::Iter;
use leaf::{LEAF_MAX, Leaf};
use node::{Inner, Inserted, Node};

/// The maximum number of children of an inner node.
const INNER_MAX: usize = 16;

/// An item of a [`Tree`]. It contains its own key and must be cheap to clone; usually an `Arc`.
pub trait Item: Clone {
    /// The type by which items are ordered: `[u8]`, `u64`, `i64`…
    type Key: Ord + ?Sized;
    /// The type of the keys in inner nodes. A separator outlives its item, so it must not keep the
    /// item's value alive.
    type Separator: Clone + Borrow<Self::Key>;

    fn key(&self) -> &Self::Key;

    /// Returns the same key, to be stored in an inner node.
    fn separator(&self) -> Self::Separator;

    /// Returns a hash that differs for nearly all keys. It is stored next to the item, so that the
    /// item can be found without reading other items' keys.
    fn tag(key: &Self::Key) -> u32;

    /// Returns the key's bytes if keys are ordered bytewise, which speeds up searches. Empty for
    /// other key types.
    fn ordered_bytes(_key: &Self::Key) -> &[u8] {
        &[]
    }

    /// Reads the memory behind the item, for [`preloaded`]. Does nothing by default.
    fn preload(&self) {}
}

/// Iterates over items whose memory is scattered, and loads them into the CPU cache a few at a time.
/// The processor overlaps those cache misses, whereas the work on each item would separate them.
pub fn preloaded<'a, T: Item>(items: &[&'a T]) -> impl Iterator<Item = &'a T> {
    items.chunks(LEAF_MAX).flat_map(|chunk| {
        chunk.iter().copied().for_each(T::preload);
        chunk.iter().copied()
    })
}

/// Hashes a key's bytes for [`Item::tag`]. The hash does not need to be collision-resistant: if all
/// keys in a leaf had the same tag, a search would just compare them one by one.
pub fn tag_of_bytes(key: &[u8]) -> u32 {
    /// The multiplier of rustc's own hash function.
    const MULTIPLIER: u64 = 0x517c_c1b7_2722_0a95;
    let add = |hash: u64, bits: u64| (hash.rotate_left(5) ^ bits).wrapping_mul(MULTIPLIER);
    let (chunks, rest) = key.as_chunks::<8>();
    let hash = chunks.iter().fold(0, |hash, chunk| add(hash, u64::from_le_bytes(*chunk)));
    let rest = rest.iter().fold(1, |bits, byte| (bits << 8) | u64::from(*byte));
    (add(hash, rest) >> 32) as u32
}

/// An ordered map with one item per key. See the module documentation.
pub struct Tree<T: Item> {
    root: Node<T>,
    len: usize,
}

impl<T: Item> Tree<T> {
    pub fn new() -> Self {
        Self { root: Node::default(), len: 0 }
    }

    /// Builds a tree of full nodes in linear time. Panics if the keys are not strictly ascending.
    pub fn from_sorted(items: impl IntoIterator<Item = T>) -> Self {
        let mut builder = Builder::default();
        for item in items {
            builder.push(item);
        }
        builder.finish()
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the tree has no items.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &T::Key) -> Option<&T> {
        self.root.get(key)
    }

    pub fn contains(&self, key: &T::Key) -> bool {
        self.get(key).is_some()
    }

    /// Returns the item with the lowest key.
    pub fn first(&self) -> Option<&T> {
        self.root.first()
    }

    /// Returns the item with the highest key.
    pub fn last(&self) -> Option<&T> {
        self.root.last()
    }

    /// Returns all items in ascending order.
    pub fn iter(&self) -> Iter<'_, T> {
        self.range(Bound::Unbounded, Bound::Unbounded)
    }

    /// Returns the items from the key `start` onward.
    pub fn from(&self, start: &T::Key) -> Iter<'_, T> {
        self.range(Bound::Included(start), Bound::Unbounded)
    }

    /// Returns the items between two bounds. Empty if the end comes before the start.
    pub fn range(&self, start: Bound<&T::Key>, end: Bound<&T::Key>) -> Iter<'_, T> {
        Iter::new(&self.root, start, end)
    }

    /// Returns the number of items between two bounds, without visiting each.
    pub fn count(&self, start: Bound<&T::Key>, end: Bound<&T::Key>) -> usize {
        self.root.items_until(end).saturating_sub(self.root.items_before(start))
    }

    /// Inserts an item, and returns the previous one with the same key.
    pub fn insert(&mut self, item: T) -> Option<T> {
        match self.root.insert(item, true) {
            Inserted::Replaced(before) => return Some(before),
            Inserted::Added => {}
            Inserted::Split(separator, right) => {
                let left = std::mem::take(&mut self.root);
                self.root = Node::Inner(Arc::new(Inner::new([separator], [left, right])));
            }
        }
        self.len += 1;
        None
    }

    /// Removes the item with this key, and returns it.
    pub fn remove(&mut self, key: &T::Key) -> Option<T> {
        if !self.contains(key) {
            return None; // avoids copying nodes when there is nothing to remove
        }
        let removed = self.root.remove(key);
        self.len -= 1;
        self.lower_root();
        removed
    }

    /// Removes up to `max` of the lowest items whose keys are less than `key`, and returns them in
    /// ascending order. Used to compact the history; removes whole leaves at a time.
    pub fn prune_below(&mut self, key: &T::Key, max: usize) -> Vec<T> {
        let mut pruned = Vec::new();
        if max == 0 || self.first().is_none_or(|first| first.key() >= key) {
            return pruned;
        }
        self.root.prune(key, max, &mut pruned);
        self.len -= pruned.len();
        if self.is_empty() {
            self.root = Node::default();
            return pruned;
        }
        self.lower_root();
        self.root.rebalance_left_edge();
        self.lower_root();
        pruned
    }

    /// Replaces a root that has a single child with that child.
    fn lower_root(&mut self) {
        while let Node::Inner(inner) = &self.root
            && let [child] = inner.children.as_slice()
        {
            self.root = child.clone();
        }
    }
}

/// Builds a tree of full nodes from items in ascending order.
pub struct Builder<T: Item> {
    /// The full leaves, each with its first key.
    leaves: Vec<(T::Separator, Node<T>)>,
    leaf: Leaf<T>,
    /// The last item of the last full leaf.
    before: Option<T>,
    len: usize,
}

impl<T: Item> Builder<T> {
    /// Appends an item. Panics unless its key is greater than all earlier keys.
    pub fn push(&mut self, item: T) {
        if let Some(last) = self.last() {
            assert!(last.key() < item.key(), "items are not in strictly ascending order");
        }
        if self.leaf.len() == LEAF_MAX {
            self.end_leaf();
        }
        self.leaf.push(item);
        self.len += 1;
    }

    /// Returns the item that was appended last.
    pub fn last(&self) -> Option<&T> {
        self.leaf.last().or(self.before.as_ref())
    }

    /// Returns the number of items so far.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no items yet.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn end_leaf(&mut self) {
        let leaf = std::mem::take(&mut self.leaf);
        if let Some(first) = leaf.first() {
            self.before = leaf.last().cloned();
            self.leaves.push((first.separator(), Node::Leaf(Arc::new(leaf))));
        }
    }

    pub fn finish(mut self) -> Tree<T> {
        self.end_leaf();
        // The nodes of one level from left to right, each with the first key in its subtree.
        let mut level = self.leaves;
        while level.len() > 1 {
            let mut remaining = level.len();
            let mut nodes = level.into_iter();
            level = Vec::with_capacity(remaining.div_ceil(INNER_MAX));
            while remaining > 0 {
                // An inner node needs at least two children, so avoid a remainder of one.
                let count = if remaining == INNER_MAX + 1 {
                    INNER_MAX - 1
                } else {
                    remaining.min(INNER_MAX)
                };
                remaining -= count;
                let (mut separators, children): (Vec<_>, Vec<_>) =
                    nodes.by_ref().take(count).unzip();
                let first = separators.remove(0);
                level.push((first, Node::Inner(Arc::new(Inner::new(separators, children)))));
            }
        }
        let root = level.pop().map_or_default(|(_, root)| root);
        Tree { root, len: self.len }
    }
}

impl<T: Item> Default for Builder<T> {
    fn default() -> Self {
        Builder { leaves: Vec::new(), leaf: Leaf::default(), before: None, len: 0 }
    }
}

impl<T: Item> Clone for Tree<T> {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), len: self.len }
    }
}

impl<T: Item> Default for Tree<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Item + fmt::Debug> fmt::Debug for Tree<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

impl<'a, T: Item> IntoIterator for &'a Tree<T> {
    type Item = &'a T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}
