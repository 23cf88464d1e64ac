//! A leaf: items in ascending order, each with a tag.
//!
//! A tag is a hash of the item's key. A search compares the tags, which are contiguous in memory,
//! and then usually just one key. Comparing keys directly would cost a cache miss each time,
//! because most items only hold a pointer to their key.

use std::ops::Deref;

use smallvec::SmallVec;

use super::Item;

/// The maximum number of items in a leaf. Copying a leaf increments every item's reference count,
/// at one cache miss each, so leaves are small. Tuned together with `INNER_MAX`; see the `tree`
/// module documentation.
pub(super) const LEAF_MAX: usize = 16;

#[derive(Clone)]
pub(super) struct Leaf<T: Item> {
    items: SmallVec<T, LEAF_MAX>,
    /// The tag of each item. The remaining slots are unused.
    tags: [u32; LEAF_MAX],
}

impl<T: Item> Default for Leaf<T> {
    fn default() -> Self {
        Leaf { items: SmallVec::new(), tags: [0; LEAF_MAX] }
    }
}

impl<T: Item> Deref for Leaf<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl<T: Item> Leaf<T> {
    /// Returns the position of the item with this key.
    pub(super) fn find(&self, key: &T::Key) -> Option<usize> {
        let tag = T::tag(key);
        let tags = self.tags[..self.len()].iter().enumerate();
        let mut similar = tags.filter(|(_, other)| **other == tag).map(|(at, _)| at);
        similar.find(|&at| self[at].key() == key)
    }

    /// Returns the position of the item with this key, or the position at which to insert it.
    pub(super) fn search(&self, key: &T::Key) -> Result<usize, usize> {
        self.find(key).ok_or_else(|| self.partition_point(|item| item.key() < key))
    }

    /// Inserts an item into a leaf that is not full.
    pub(super) fn insert(&mut self, at: usize, item: T) {
        self.tags.copy_within(at..self.items.len(), at + 1);
        self.tags[at] = T::tag(item.key());
        self.items.insert(at, item);
    }

    /// Replaces an item with another that has the same key, and returns the old one.
    pub(super) fn replace(&mut self, at: usize, item: T) -> T {
        std::mem::replace(&mut self.items[at], item)
    }

    /// Appends an item to a leaf that is not full.
    pub(super) fn push(&mut self, item: T) {
        self.insert(self.len(), item);
    }

    pub(super) fn remove(&mut self, at: usize) -> T {
        self.tags.copy_within(at + 1..self.items.len(), at);
        self.items.remove(at)
    }

    /// Splits off the items from `at` onward into a new leaf.
    pub(super) fn split_off(&mut self, at: usize) -> Leaf<T> {
        let mut right = Leaf::default();
        right.tags[..self.len() - at].copy_from_slice(&self.tags[at..self.len()]);
        right.items.extend(self.items.drain(at..));
        right
    }

    /// Removes all items.
    pub(super) fn take_items(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.items).into_iter()
    }
}

impl<T: Item> Extend<T> for Leaf<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        items.into_iter().for_each(|item| self.push(item));
    }
}
