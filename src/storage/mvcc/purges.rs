//! The keys that `track --purge` has named. They are neither stored nor compared between members.
//!
//! The replicated state has only the revision of the last purge. A member knows the keys of the
//! purges that it has applied, but not of those that precede a snapshot which it has loaded.

use std::sync::Arc;

use super::record::KeySeparator;
use crate::{
    storage::tree::{Item, Iter, Tree, tag_of_bytes},
    types::Revision,
};

/// The last purge of a key.
#[derive(Debug)]
pub struct Purge {
    pub key: Box<[u8]>,
    pub revision: Revision,
}

/// The purges whose values the history may still have. Clones share all data.
#[derive(Clone, Debug)]
pub struct Purges {
    /// Purges up to this revision may have named other keys too.
    pub unknown_until: Revision,
    keys: Tree<Arc<Purge>>,
}

impl Purges {
    pub(super) fn new(unknown_until: Revision) -> Purges {
        Purges { unknown_until, keys: Tree::new() }
    }

    pub(super) fn add(&mut self, key: &[u8], revision: Revision) {
        self.keys.insert(Arc::new(Purge { key: key.into(), revision }));
    }

    /// Returns the revision of a key's last known purge.
    pub fn of_key(&self, key: &[u8]) -> Option<Revision> {
        self.keys.get(key).map(|purge| purge.revision)
    }

    /// Returns the purges of the keys from `start` onward, in ascending order of the keys.
    pub fn starting_at(&self, start: &[u8]) -> Iter<'_, Arc<Purge>> {
        self.keys.from(start)
    }
}

impl Item for Arc<Purge> {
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
