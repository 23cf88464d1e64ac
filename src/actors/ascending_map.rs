//! A map for entries that are inserted and removed roughly in key order, such as pending proposals.
//! For that access pattern it is much cheaper than a `BTreeMap`.

use std::collections::VecDeque;

/// The entries, sorted by key. Inserting or removing in the middle shifts the entries on one side.
#[derive(Clone, Debug)]
pub struct AscendingMap<K, V>(VecDeque<(K, V)>);

impl<K, V> Default for AscendingMap<K, V> {
    fn default() -> Self {
        AscendingMap(VecDeque::new())
    }
}

impl<K: Ord + Copy, V> AscendingMap<K, V> {
    /// Adds an entry. Returns the previous value of its key.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.0.back().is_none_or(|(last, _)| *last < key) {
            self.0.push_back((key, value));
            return None;
        }
        match self.position(key) {
            Ok(at) => Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => {
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    /// Removes an entry, and returns its value.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let at = self.position(key).ok()?;
        self.0.remove(at).map(|(_, value)| value)
    }

    pub fn get(&self, key: K) -> Option<&V> {
        self.position(key).ok().map(|at| &self.0[at].1)
    }

    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        self.position(key).ok().map(|at| &mut self.0[at].1)
    }

    /// Removes the entry with the lowest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        self.0.pop_front()
    }

    /// Removes the entries for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(K, &V) -> bool) {
        self.0.retain(|(key, value)| keep(*key, value));
    }

    /// Returns the entry with the lowest key.
    pub fn first(&self) -> Option<(K, &V)> {
        self.0.front().map(|(key, value)| (*key, value))
    }

    /// Returns all entries, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.0.iter().map(|(key, value)| (*key, value))
    }

    /// Returns all entries, in ascending order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.0.iter_mut().map(|(key, value)| (*key, value))
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn position(&self, key: K) -> Result<usize, usize> {
        match self.0.front() {
            Some((first, _)) if *first == key => Ok(0), // the common case
            _ => self.0.binary_search_by_key(&key, |(key, _)| *key),
        }
    }
}

impl<K: Ord + Copy, V> Extend<(K, V)> for AscendingMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Copy, V> FromIterator<(K, V)> for AscendingMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = AscendingMap::default();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for AscendingMap<K, V> {
    type Item = (K, V);
    type IntoIter = std::collections::vec_deque::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_has_the_entries_of_an_ordinary_map() {
        let (mut map, mut expected) = (AscendingMap::default(), BTreeMap::new());
        let mut random = 1_u32;
        for step in 0..10_000_u32 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let key = step / 2 + (random >> 29);
            if random & 0x0100_0000 == 0 {
                assert_eq!(map.insert(key, step), expected.insert(key, step));
            } else {
                let key = key.saturating_sub(random >> 27);
                assert_eq!(map.get(key), expected.get(&key));
                assert_eq!(map.get_mut(key), expected.get_mut(&key));
                assert_eq!(map.remove(key), expected.remove(&key));
            }
            assert_eq!(map.first(), expected.first_key_value().map(|(key, value)| (*key, value)));
            assert_eq!(map.len(), expected.len());
        }
        map.retain(|key, _| key % 3 > 0);
        expected.retain(|key, _| key % 3 > 0);
        assert_eq!(map.pop_first(), expected.pop_first());
        assert!(!map.is_empty());
        assert!(map.iter().eq(expected.iter().map(|(key, value)| (*key, value))));
        assert!(map.into_iter().eq(expected));
    }
}
