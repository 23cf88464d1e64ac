//! Lets watches that catch up skip the parts of the history in which their keys did not change.
//!
//! After a restart, thousands of watches of quiet keys resume at old revisions. The history is
//! divided into blocks. Once several watches have read a block, its changed keys are sorted, and all
//! later watches need only a binary search. The index is dropped when nothing uses it.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::{command::KeyRange, storage::mvcc::State, types::Revision};

const BLOCK_REVISIONS: u64 = 1024;
/// A block is indexed after this many reads, which together cost about as much as sorting it.
const READS_MIN: u32 = 4;
/// A block whose keys take more is not indexed, because sorting them would delay other requests.
const BLOCK_BYTES_MAX: usize = 1 << 20;
/// Beyond this number of blocks, the compacted ones are not kept.
const BLOCKS_MAX: usize = 4096;
/// The memory of a key besides its bytes.
const KEY_BYTES: usize = 32;
/// The index is dropped after this many calls of [`HistoryIndex::expire`] without a use.
const IDLE_CHECKS_MAX: u32 = 100;

/// The keys that blocks of revisions have changed.
#[derive(Debug)]
pub struct HistoryIndex {
    blocks: Mutex<Blocks>,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct Blocks {
    by_number: BTreeMap<u64, Block>,
    bytes: usize,
    idle_checks: u32,
}

#[derive(Debug)]
enum Block {
    /// It has been read this many times.
    Read(u32),
    /// The sorted keys that its revisions have changed, from `first` on. Earlier ones were compacted.
    Indexed {
        first: Revision,
        keys: Box<[Box<[u8]>]>,
    },
    TooLarge,
}

impl HistoryIndex {
    /// Creates an index that adds no further blocks once it has `bytes_max`.
    pub fn new(bytes_max: usize) -> HistoryIndex {
        HistoryIndex { blocks: Mutex::default(), bytes_max }
    }

    /// Returns a revision up to which `keys` have not changed since `from`, exclusive. The caller
    /// reads the history from there. `from` must not be compacted in `state`.
    pub fn skip(&self, state: &State, keys: &KeyRange, mut from: Revision) -> Revision {
        let end_of = |from: Revision| Revision((from.0 / BLOCK_REVISIONS + 1) * BLOCK_REVISIONS);
        if end_of(from) > state.revision {
            return from; // the usual case takes no lock
        }
        let mut blocks = self.lock();
        blocks.idle_checks = 0;
        while end_of(from) <= state.revision {
            let (number, has_room) = (from.0 / BLOCK_REVISIONS, blocks.bytes < self.bytes_max);
            match blocks.by_number.entry(number).or_insert(Block::Read(0)) {
                Block::Indexed { first, keys: changed } if *first <= from => {
                    if overlaps(changed, keys) {
                        break;
                    }
                    from = end_of(from);
                }
                Block::Read(count) if *count < READS_MIN => {
                    *count += 1;
                    break;
                }
                Block::Read(_) if has_room => {
                    let (block, bytes) = index_block(state, number);
                    blocks.by_number.insert(number, block);
                    blocks.bytes += bytes;
                    break; // one block at a time
                }
                _ => break,
            }
        }
        from
    }

    /// Drops the index if it has been idle, or if it began before a compaction up to `compacted` and
    /// is at its limit. The blocks that are still needed come back.
    pub fn expire(&self, compacted: Revision) {
        let mut blocks = self.lock();
        let Some((&oldest, _)) = blocks.by_number.first_key_value() else { return };
        blocks.idle_checks += 1;
        let is_full = blocks.bytes >= self.bytes_max || blocks.by_number.len() > BLOCKS_MAX;
        if blocks.idle_checks > IDLE_CHECKS_MAX
            || (is_full && oldest < compacted.0 / BLOCK_REVISIONS)
        {
            let expired = std::mem::take(&mut *blocks);
            tokio::task::spawn_blocking(move || drop(expired));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Blocks> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a complete block's index, and its size.
fn index_block(state: &State, number: u64) -> (Block, usize) {
    let first = Revision(number * BLOCK_REVISIONS).max(state.oldest_revision());
    let records =
        state.history_from(first).take_while(|it| it.revision.0 / BLOCK_REVISIONS == number);
    let (mut keys, mut bytes) = (Vec::new(), 0);
    for change in records.flat_map(|record| record.changes.iter()) {
        bytes += KEY_BYTES + change.key().len();
        if bytes > BLOCK_BYTES_MAX {
            return (Block::TooLarge, 0);
        }
        keys.push(change.key());
    }
    keys.sort_unstable();
    keys.dedup();
    let bytes = keys.iter().map(|key| KEY_BYTES + key.len()).sum();
    (Block::Indexed { first, keys: keys.into_iter().map(Box::from).collect() }, bytes)
}

/// Whether any of the sorted keys is in the range.
fn overlaps(sorted: &[Box<[u8]>], range: &KeyRange) -> bool {
    let at = sorted.partition_point(|key| **key < *range.key);
    sorted.get(at).is_some_and(|key| range.contains(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::test_store::TestStore;

    #[test]
    fn only_revisions_without_a_change_to_the_keys_are_skipped() {
        let (mut store, index) = (TestStore::new(), HistoryIndex::new(1 << 20));
        for revision in 2..5000 {
            store.put(if [1023, 3072].contains(&revision) { "quiet" } else { "busy" }, "v");
        }
        let older = store.state.clone();
        store.state.compact(Revision(1023)).unwrap();
        let range = |key: &'static str, end: &'static str| KeyRange {
            key: key.into(),
            range_end: end.into(),
        };
        let skip = |state: &State, keys: &KeyRange, from| index.skip(state, keys, Revision(from)).0;
        assert_eq!(
            skip(&store.state, &range("other", ""), 1024),
            1024,
            "one watch builds no index"
        );
        for _ in 0..100 {
            skip(&store.state, &range("other", ""), 1024);
        }
        for (keys, from, expected) in [
            (range("other", ""), 1024, 4096),
            (range("c", "quiet"), 1500, 4096),
            (range("quiet", ""), 1024, 3072),
            (range("quiet", ""), 3073, 3073),
            (range("q", "\0"), 2047, 3072),
            (range("\0", "\0"), 1024, 1024),
            (range("other", ""), 4500, 4500),
        ] {
            assert_eq!(skip(&store.state, &keys, from), expected, "{keys:?} from {from}");
        }
        // A block that was indexed after a compaction says nothing about the revisions before it.
        store.state.compact(Revision(3100)).unwrap();
        let index = HistoryIndex::new(1 << 20);
        (0..10).for_each(|_| _ = index.skip(&store.state, &range("quiet", ""), Revision(3101)));
        assert_eq!(index.skip(&store.state, &range("quiet", ""), Revision(3101)), Revision(4096));
        assert_eq!(index.skip(&older, &range("quiet", ""), Revision(3072)), Revision(3072));
    }
}
