//! The separators of an inner node, and searching among them.
//!
//! Neighboring keys usually share a prefix. Each separator therefore has an abbreviation: the first
//! four bytes after the prefix common to all separators. Abbreviations are contiguous in memory,
//! and a search compares full keys only when they are equal. Otherwise each of its four comparisons
//! would cost a cache miss, or two for a long key.

use std::{borrow::Borrow, cmp::Ordering, ops::Deref};

use smallvec::SmallVec;

use super::{INNER_MAX, Item};

type Keys<T> = SmallVec<<T as Item>::Separator, { INNER_MAX - 1 }>;

/// The sorted keys between the children of an inner node.
#[derive(Clone)]
#[repr(C)] // keeps the abbreviations next to the first key; every search reads both
pub(super) struct Separators<T: Item> {
    /// The abbreviation of each key. The remaining slots hold `u32::MAX`.
    abbreviations: [u32; INNER_MAX - 1],
    /// The length of the prefix common to all keys.
    shared_len: u32,
    keys: Keys<T>,
}

impl<T: Item> Separators<T> {
    pub(super) fn new(keys: impl IntoIterator<Item = T::Separator>) -> Self {
        let keys: Keys<T> = keys.into_iter().collect();
        let bytes = |at: usize| T::ordered_bytes(keys[at].borrow());
        let shared_len = keys.len().checked_sub(1).map_or(0, |last| {
            bytes(0).iter().zip(bytes(last)).take_while(|(first, last)| first == last).count()
        });
        let mut abbreviations = [u32::MAX; INNER_MAX - 1];
        for (at, abbreviation) in abbreviations[..keys.len()].iter_mut().enumerate() {
            *abbreviation = abbreviate(&bytes(at)[shared_len..]);
        }
        Separators { abbreviations, shared_len: shared_len as u32, keys }
    }

    /// Modifies the keys and recomputes their abbreviations.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Keys<T>)) {
        change(&mut self.keys);
        *self = Separators::new(std::mem::take(&mut self.keys));
    }

    /// Returns the number of separators less than or equal to `key`.
    pub(super) fn count_up_to(&self, key: &T::Key) -> usize {
        let count = |keys: &[T::Separator]| keys.partition_point(|other| other.borrow() <= key);
        let (bytes, shared_len) = (T::ordered_bytes(key), self.shared_len as usize);
        if bytes.len() <= shared_len || self.keys.is_empty() {
            return count(&self.keys);
        }
        let (start, rest) = bytes.split_at(shared_len);
        match start.cmp(&T::ordered_bytes(self.keys[0].borrow())[..shared_len]) {
            Ordering::Less => 0,
            Ordering::Greater => self.keys.len(),
            Ordering::Equal => {
                let own = abbreviate(rest);
                let below = self.abbreviations.iter().filter(|&&other| other < own).count();
                let up_to = self.abbreviations.iter().filter(|&&other| other <= own).count();
                below + count(&self.keys[below..up_to.min(self.keys.len())])
            }
        }
    }
}

impl<T: Item> Deref for Separators<T> {
    type Target = [T::Separator];

    fn deref(&self) -> &[T::Separator] {
        &self.keys
    }
}

/// Returns the first four bytes, zero-padded, as a number. The mapping preserves order.
fn abbreviate(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::*, prelude::*, sample::select};

    use super::*;

    #[derive(Clone)]
    struct ByteKey(Vec<u8>);

    impl Item for ByteKey {
        type Key = [u8];
        type Separator = Vec<u8>;
        fn key(&self) -> &[u8] {
            &self.0
        }
        fn separator(&self) -> Vec<u8> {
            self.0.clone()
        }
        fn tag(_: &[u8]) -> u32 {
            0
        }
        fn ordered_bytes(key: &[u8]) -> &[u8] {
            key
        }
    }

    proptest! {
        /// A small alphabet produces keys that share a prefix, end inside the common prefix, or
        /// have equal abbreviations.
        #[test]
        fn the_search_agrees_with_a_comparison_of_whole_keys(
            start in vec(select(&[0_u8, 1, 0xff][..]), 0..40),
            ends in btree_set(vec(select(&[0_u8, 0xff][..]), 0..8), 0..INNER_MAX),
            others in vec((0_usize..80, vec(select(&[0_u8, 1, 0xff][..]), 0..8)), 30),
        ) {
            let keys: Vec<Vec<u8>> = ends.iter().map(|end| [&start[..], end].concat()).collect();
            let separators = Separators::<ByteKey>::new(keys.clone());
            let cut = |len: usize| &start[..start.len().min(len)];
            let others = others.iter().map(|(len, end)| [cut(*len), end].concat());
            for key in others.chain(keys.clone()) {
                let expected = keys.iter().filter(|other| **other <= key).count();
                prop_assert_eq!(separators.count_up_to(&key), expected, "{:?}", key);
            }
        }
    }
}
