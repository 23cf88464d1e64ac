//! Compaction, which discards the history up to a revision, and defragmentation.

use std::ops::Bound;

use bytes::Bytes;

use super::{
    State,
    record::{KeyRecord, RevisionRecord},
};
use crate::{
    storage::{
        revision_floor::{self, TooHigh},
        tree::Tree,
    },
    types::Revision,
};

/// The highest revision that the command `RaiseRevision` sets. No cluster reaches it through its
/// own writes, and it keeps the lease IDs of v2 TTLs, which are derived from revisions, far from
/// overflowing.
pub const RAISED_REVISION_MAX: u64 = 1 << 60;

/// The reason that a compaction failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    #[error("required revision has been compacted")]
    AlreadyCompacted,
    /// The revision does not exist yet.
    #[error("required revision is a future revision")]
    Future,
}

impl State {
    /// Compacts history up to `revision`. The memory is freed later, in small steps, by
    /// [`State::free_compacted`].
    pub(crate) fn compact(&mut self, revision: Revision) -> Result<Revision, CompactError> {
        if revision <= self.compacted {
            return Err(CompactError::AlreadyCompacted);
        }
        if revision > self.revision {
            return Err(CompactError::Future);
        }
        self.compacted_record =
            self.history.get(&revision).map(RevisionRecord::kept_after_compaction);
        self.compacted = revision;
        self.erase_purged_values();
        Ok(revision)
    }

    /// Copies some of the keys below `before` to new memory, and returns the last key that it has
    /// visited, or `None` at the end. The allocator puts the copies into the gaps that deleted
    /// versions have left, so that it can release other pages. The state's contents do not change.
    ///
    /// The keys are visited in descending order. They are mostly loaded and deleted in ascending order,
    /// in which each copy would land in the page of its original, and no page would become empty.
    /// Like `None`, an empty `before` starts with the highest key.
    pub fn relocate_keys(&mut self, before: Option<&[u8]>) -> Option<Bytes> {
        /// These limits keep a step below a millisecond.
        const KEYS_MAX: usize = 1000;
        const BYTES_MAX: usize = 1 << 20;
        let end = before.filter(|key| !key.is_empty()).map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        let keys = self.keys.range(Bound::Unbounded, end).rev().take(KEYS_MAX).take_while(|key| {
            let has_room = bytes < BYTES_MAX;
            bytes += key.len();
            has_room
        });
        let keys: Vec<KeyRecord> = keys.cloned().collect();
        // The history shares later versions, so a copy would free nothing.
        for key in keys.iter().filter(|key| key.mod_revision <= self.compacted) {
            self.keys.insert(key.relocated());
        }
        keys.last().map(|key| Bytes::copy_from_slice(key.key()))
    }

    /// Raises the revision to `revision` and compacts all history up to it. Does nothing unless
    /// `revision` is above the current revision and at most [`RAISED_REVISION_MAX`]. As after any
    /// compaction, the memory is freed later.
    pub(crate) fn skip_to_revision(&mut self, revision: Revision) {
        if revision > self.revision && revision.0 <= RAISED_REVISION_MAX {
            (self.revision, self.compacted, self.compacted_record) = (revision, revision, None);
        }
    }

    /// Raises the revision by `by` and compacts all history up to the new revision. This is used
    /// after a restore, because clients may have seen revisions of the lost cluster that are later
    /// than the restored one. Their watches then fail instead of silently missing changes, and no
    /// revision is reused.
    pub fn raise_revision(&mut self, by: u64) -> Result<(), TooHigh> {
        revision_floor::check(self.revision, by)?;
        self.revision = Revision(self.revision.0 + by);
        self.compacted = self.revision;
        self.compacted_record = None;
        self.no_deletions_after = None;
        self.history = Tree::new();
        self.history_bytes = 0;
        self.history_footprint = <_>::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{mvcc::codec, test_store::TestStore};

    #[test]
    fn raising_the_revision_keeps_keys_and_drops_history() {
        let mut store = TestStore::new();
        store.put("a", "1");
        store.put("a", "2");
        store.v2_set("/dir/file", 60);
        store.state.raise_revision(1000).unwrap();
        assert_eq!((store.state.revision, store.state.compacted), (Revision(1004), Revision(1004)));
        assert_eq!(store.read("a", 0), "a=2");
        assert_eq!(store.read("a", 4), "required revision has been compacted");
        let mut loader = codec::Loader::default();
        codec::encode(&store.state, |record| loader.push(record)).unwrap();
        store.state = loader.finish().unwrap();
        assert_eq!(store.put("a", "3"), Revision(1005));
        assert_eq!(store.state.history_len(), 1);
    }

    #[test]
    fn skipping_to_a_revision_frees_history_incrementally() {
        let mut store = TestStore::new();
        store.put("a", "1");
        store.put("a", "2");
        for ignored in [0, 3, RAISED_REVISION_MAX + 1] {
            store.state.skip_to_revision(Revision(ignored));
            assert_eq!(store.read("a", 2), "a=1", "{ignored}");
        }
        store.state.skip_to_revision(Revision(900_000_000));
        assert_eq!(store.read("a", 3), "required revision has been compacted");
        assert_eq!(store.put("a", "3"), Revision(900_000_001));
        assert_eq!(store.read("a", 900_000_000), "a=2");

        // Members that have freed different amounts still have the same state.
        let digest = codec::digest(&store.state);
        assert_eq!(store.state.history_len(), 3);
        store.state.free_compacted(usize::MAX);
        assert_eq!((store.state.history_len(), codec::digest(&store.state)), (1, digest));
        let mut loader = codec::Loader::default();
        codec::encode(&store.state, |record| loader.push(record)).unwrap();
        assert_eq!(codec::digest(&loader.finish().unwrap()), digest);
    }

    #[test]
    fn revision_cannot_be_raised_beyond_the_maximum() {
        for by in [u64::MAX, i64::MAX as u64, (1 << 48) - 1] {
            let mut store = TestStore::new();
            assert!(store.state.raise_revision(by).is_err());
            assert_eq!(store.state.revision, Revision(1));
        }
        assert!(TestStore::new().state.raise_revision((1 << 48) - 2).is_ok());
    }
}
