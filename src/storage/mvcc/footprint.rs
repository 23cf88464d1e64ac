//! Estimates the memory of a state. Unlike the size that the quota limits, it includes the
//! allocator's rounding, which depends on the length of each value.

use std::ops::{AddAssign, SubAssign};

use bytes::Bytes;

use super::record::{Change, DirRecord, KeyRecord, RevisionRecord, block_bytes};

/// The memory of a lease, including the leader's timers.
pub(super) const LEASE_BYTES: u64 = 320;

/// The memory of some records, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    /// The part that [`KeyRecord::allocated_bytes`] counts too.
    pub versions: u64,
    pub other: u64,
}

impl Footprint {
    /// Returns the memory of a current key.
    pub fn of_key(key: &KeyRecord) -> Footprint {
        const TREE_BYTES: u64 = 32;
        /// A full store must have room to delete its keys. Only small ones can be so many that this
        /// matters.
        const DELETION_BYTES: u64 = 40;
        const SMALL_KEY_BYTES: usize = 1024;
        const ATTACHMENT_BYTES: u64 = 112;
        let mut other = TREE_BYTES;
        if key.len() < SMALL_KEY_BYTES {
            other += DELETION_BYTES;
        }
        if key.lease.0 != 0 {
            other += ATTACHMENT_BYTES + block_bytes(key.key().len());
        }
        Footprint { versions: key.memory_bytes(), other }
    }

    pub fn of_dir(dir: &DirRecord) -> Footprint {
        Footprint { versions: 0, other: dir_bytes(&dir.path) }
    }

    /// Returns the memory that compacting a revision frees.
    pub fn of_revision(record: &RevisionRecord) -> Footprint {
        const RECORD_BYTES: u64 = 128;
        let before = record.changes.iter().filter_map(|change| change.before.as_ref());
        let dirs = record.dir.iter().flat_map(|dir| dir.removed_dirs.iter().chain([&dir.path]));
        let changes = (size_of::<Change>() * record.changes.len()) as u64;
        Footprint {
            versions: before.map(KeyRecord::memory_bytes).sum(),
            other: RECORD_BYTES + changes + dirs.map(dir_bytes).sum::<u64>(),
        }
    }

    pub fn total(self) -> u64 {
        self.versions + self.other
    }
}

fn dir_bytes(path: &Bytes) -> u64 {
    const RECORD_BYTES: u64 = 160;
    RECORD_BYTES + block_bytes(path.len())
}

impl AddAssign for Footprint {
    fn add_assign(&mut self, more: Footprint) {
        self.versions += more.versions;
        self.other += more.other;
    }
}

impl SubAssign for Footprint {
    fn sub_assign(&mut self, less: Footprint) {
        self.versions = self.versions.saturating_sub(less.versions);
        self.other = self.other.saturating_sub(less.other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{mvcc::codec, test_store::TestStore};

    #[test]
    fn blocks_are_rounded_as_the_allocator_does() {
        let blocks = [1, 80, 81, 3072, 3081, 100_000, 1_000_000].map(block_bytes);
        assert_eq!(blocks, [16, 80, 96, 3120, 3640, 116_508, 1 << 20]);
    }

    #[test]
    fn a_loaded_state_has_the_footprint_of_the_original() {
        let mut store = TestStore::new();
        store.grant(7).unwrap();
        for (round, len) in [(1, 10), (2, 3000), (3, 0)] {
            store.put("a", &"v".repeat(len));
            store.put_on("leased", 7).unwrap();
            store.v2_set(&format!("/dir/{len}/file"), 60);
            store.put("b", "1");
            store.delete("b");
            store.compact(4 * round).unwrap();
            store.state.free_compacted(usize::MAX);
            let mut loader = codec::Loader::default();
            codec::encode(&store.state, |record| loader.push(record)).unwrap();
            assert_eq!(loader.finish().unwrap().memory_bytes(), store.state.memory_bytes());
        }
    }
}
