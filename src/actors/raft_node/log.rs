//! The in-memory tail of the Raft log; implements the `raft` crate's `Storage`.
//!
//! Entries are added when they are sent to WalWriter, before they are durable; the crate tracks
//! persistence itself. Applied entries are compacted once no member needs them. Those that are
//! still needed but do not fit in memory are evicted and read back from the WAL in chunks.

use std::{
    cell::{Cell, RefCell},
    cmp::min,
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
};

use callboard_common::replica::is_replica;
use raft::{
    Error, GetEntriesContext, RaftState, Result, Storage, StorageError,
    eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata},
};

use super::evicted::EvictedEntries;
use crate::{
    storage::wal::EntryRange,
    types::{Index, Term},
};

/// A buffer keeps room for this many entries, however few it holds.
pub(super) const CAPACITY_KEPT: usize = 4096;

/// The log entries in memory, and the newest snapshot for peers.
#[derive(Debug)]
pub struct LogStorage {
    /// The entries before `entries`.
    evicted: EvictedEntries,
    /// The evicted entries that were last read back for each peer.
    chunks: BTreeMap<u64, Vec<Entry>>,
    entries: VecDeque<Entry>,
    bytes: usize,
    hard_state: HardState,
    conf_state: ConfState,
    /// The newest snapshot on disk that can be sent.
    offered: Option<SnapshotMetadata>,
    /// A peer needs a snapshot at or after this index.
    snapshot_request: Cell<Option<Index>>,
    /// Peers to which no snapshot may be sent for now.
    held_back: BTreeSet<u64>,
    /// The replicas to which one snapshot may be sent.
    admitted_replicas: RefCell<BTreeSet<u64>>,
}

impl LogStorage {
    /// Creates an empty log that begins after `offset`.
    pub fn new(offset: Index, offset_term: Term, hard: HardState, conf: ConfState) -> Self {
        LogStorage {
            evicted: EvictedEntries::after(offset, offset_term),
            chunks: BTreeMap::new(),
            entries: VecDeque::new(),
            bytes: 0,
            hard_state: hard,
            conf_state: conf,
            offered: None,
            snapshot_request: Cell::new(None),
            held_back: BTreeSet::new(),
            admitted_replicas: RefCell::default(),
        }
    }

    /// Replaces the log with an installed snapshot.
    pub fn reset(&mut self, snapshot: &SnapshotMetadata) {
        self.evicted = EvictedEntries::after(Index(snapshot.index), Term(snapshot.term));
        self.chunks.clear();
        self.entries = VecDeque::new();
        self.bytes = 0;
        self.conf_state = snapshot.get_conf_state().clone();
        self.offered = Some(snapshot.clone());
    }

    /// Offers a snapshot that is on disk to peers.
    pub fn offer(&mut self, snapshot: SnapshotMetadata) {
        if self.offered.as_ref().is_none_or(|offered| offered.index <= snapshot.index) {
            self.offered = Some(snapshot);
        }
    }

    /// Stops offering the snapshot at `index`, whose file may be corrupt.
    pub fn withdraw(&mut self, index: Index) {
        self.offered.take_if(|offered| offered.index == index.0);
    }

    /// Returns the minimum snapshot index that a peer has needed since the last call, if any.
    pub fn take_snapshot_request(&self) -> Option<Index> {
        self.snapshot_request.take()
    }

    /// Sends no snapshot to this peer until it is released.
    pub fn hold_back(&mut self, peer: u64) {
        self.held_back.insert(peer);
    }

    /// Allows snapshots to this peer again.
    pub fn release(&mut self, peer: u64) {
        self.held_back.remove(&peer);
    }

    pub fn is_held_back(&self, peer: u64) -> bool {
        self.held_back.contains(&peer)
    }

    /// Allows one snapshot to each of these replicas, and none to the others.
    pub fn admit_replicas(&mut self, replicas: BTreeSet<u64>) {
        self.admitted_replicas = replicas.into();
    }

    /// Sets the voters and learners.
    pub fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Appends entries. They replace those with the same index, and all later ones.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let last = self.offset().0 + self.entries.len() as u64;
        assert!(
            first.index > self.offset().0 && first.index <= last + 1,
            "entries from {} do not fit a log of {}..={last}",
            first.index,
            self.offset().0 + 1,
        );
        let kept = (first.index - self.offset().0 - 1) as usize;
        for replaced in self.entries.drain(kept..) {
            self.bytes -= size(&replaced);
        }
        self.bytes += entries.iter().map(size).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Removes entries up to `index`.
    pub fn compact(&mut self, index: Index) {
        while self.evict_first(index) {}
        self.compact_evicted(index, u64::MAX);
    }

    /// Evicts the oldest entries up to `index` while memory holds more than `bytes_max`.
    pub fn evict(&mut self, index: Index, bytes_max: usize) {
        while self.bytes > bytes_max && self.evict_first(index) {}
    }

    /// Evicts the first entry in memory unless it is after `index`. Returns whether it did.
    fn evict_first(&mut self, index: Index) -> bool {
        let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index.0) else {
            return false;
        };
        self.bytes -= size(&entry);
        self.evicted.push(Index(entry.index), Term(entry.term), size(&entry) as u64);
        // A ring buffer cycles through its whole capacity, so all of it would stay resident.
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(CAPACITY_KEPT.max(2 * self.entries.len()));
        }
        true
    }

    /// Removes evicted entries up to `index`, and further ones while the rest exceeds `bytes_max`.
    pub fn compact_evicted(&mut self, index: Index, bytes_max: u64) {
        self.evicted.compact(index, bytes_max);
    }

    /// Returns whether any entry is retained only in the WAL.
    pub fn has_evicted(&self) -> bool {
        self.evicted.offset() < self.offset()
    }

    /// Returns the evicted entries from `first` to the end of its term, if `first` is evicted.
    pub fn evicted_range(&self, first: Index) -> Option<EntryRange> {
        self.evicted.range_from(first)
    }

    /// Replaces the entries that were read back for a peer.
    pub fn set_chunk(&mut self, peer: u64, entries: Vec<Entry>) {
        self.chunks.insert(peer, entries);
    }

    /// Returns the indexes of the entries that were last read back for a peer.
    pub fn chunk_of(&self, peer: u64) -> Option<RangeInclusive<u64>> {
        let chunk = self.chunks.get(&peer)?;
        Some(chunk.first()?.index..=chunk.last()?.index)
    }

    /// Frees the chunks of all peers for which `is_needed` is false.
    pub fn retain_chunks(&mut self, is_needed: impl Fn(u64) -> bool) {
        self.chunks.retain(|&peer, _| is_needed(peer));
    }

    /// Returns the index before the first entry in memory.
    pub fn offset(&self) -> Index {
        self.evicted.last()
    }

    /// Returns the size of the entries in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

fn size(entry: &Entry) -> usize {
    const ENTRY_BYTES: usize = 128; // the struct itself
    entry.data.len() + entry.context.len() + ENTRY_BYTES
}

/// Copies entries up to a total size, and at least one.
fn take_bytes<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        let is_first = bytes == 0;
        bytes += size(entry) as u64;
        is_first || bytes <= bytes_max
    };
    entries.take_while(fits).cloned().collect()
}

fn is_member(conf_state: &ConfState, id: u64) -> bool {
    conf_state.voters.contains(&id) || conf_state.learners.contains(&id)
}

impl Storage for LogStorage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.conf_state.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let (offset, bytes_max) = (self.offset().0, max_size.into().unwrap_or(u64::MAX));
        if low > offset {
            let end = min((high - offset - 1) as usize, self.entries.len());
            return Ok(take_bytes(self.entries.range((low - offset - 1) as usize..end), bytes_max));
        }
        if low <= self.evicted.offset().0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let from_low = self.chunks.values().find_map(|chunk| {
            let rest = chunk.get(low.checked_sub(chunk.first()?.index)? as usize..)?;
            (!rest.is_empty()).then_some(rest)
        });
        let from_low = from_low.ok_or(Error::Store(StorageError::LogTemporarilyUnavailable))?;
        Ok(take_bytes(from_low.iter().take((high - low) as usize), bytes_max))
    }

    fn term(&self, index: u64) -> Result<u64> {
        let Some(position) = index.checked_sub(self.offset().0 + 1) else {
            let term = self.evicted.term(Index(index));
            return term.map(|term| term.0).ok_or(Error::Store(StorageError::Compacted));
        };
        let entry = self.entries.get(position as usize);
        entry.map(|entry| entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.evicted.offset().0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.offset().0 + self.entries.len() as u64)
    }

    /// Returns the metadata of the offered snapshot. The snapshot must reach the start of the log
    /// and include `to` as a member, because a peer ignores a snapshot that does not list it.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let is_replica = is_replica(to, self.conf_state.learners.contains(&to));
        if self.is_held_back(to) || (is_replica && !self.admitted_replicas.borrow().contains(&to)) {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let least = request_index.max(self.evicted.offset().0);
        let offered = self.offered.as_ref().filter(|offered| offered.index >= least);
        let Some(offered) = offered.filter(|offered| is_member(offered.get_conf_state(), to))
        else {
            let older = offered.map_or(least, |offered| offered.index + 1);
            self.snapshot_request.set(Some(Index(older)));
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        self.admitted_replicas.borrow_mut().remove(&to);
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(offered.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: vec![0; 10].into(), ..Entry::default() }
    }

    fn log_of(indexes: std::ops::RangeInclusive<u64>) -> LogStorage {
        let mut log = LogStorage::new(
            Index(0),
            Term(0),
            HardState::default(),
            ConfState::from((vec![1], vec![])),
        );
        log.append(&indexes.map(|index| entry(index, 1)).collect::<Vec<_>>());
        log
    }

    fn indexes(log: &LogStorage, low: u64, high: u64, max: Option<u64>) -> Vec<u64> {
        let entries = log.entries(low, high, max, GetEntriesContext::empty(false)).unwrap();
        entries.iter().map(|entry| entry.index).collect()
    }

    #[test]
    fn slices_are_half_open_and_have_at_least_one_entry() {
        let log = log_of(1..=5);
        assert_eq!(indexes(&log, 2, 5, None), [2, 3, 4]);
        assert_eq!(indexes(&log, 2, 5, Some(0)), [2]);
        let two = 2 * size(&entry(1, 1)) as u64;
        assert_eq!(indexes(&log, 1, 6, Some(two)), [1, 2]);
    }

    #[test]
    fn a_conflicting_append_replaces_the_tail() {
        let mut log = log_of(1..=5);
        log.append(&[entry(3, 2)]);
        assert_eq!(log.last_index().unwrap(), 3);
        assert_eq!(log.term(3).unwrap(), 2);
        assert_eq!(log.bytes(), 3 * size(&entry(1, 1)));
    }

    #[test]
    fn a_snapshot_is_offered_to_its_members() {
        let mut log = log_of(1..=5);
        let mut offered = SnapshotMetadata { index: 3, term: 1, ..SnapshotMetadata::default() };
        offered.set_conf_state(ConfState::from((vec![1], vec![2])));
        log.offer(offered.clone());
        for (request, to, index, wanted) in [
            (0, 1, Some(3), None),
            (0, 2, Some(3), None),
            (3, 2, Some(3), None),
            (4, 2, None, Some(4)), // too old
            (0, 3, None, Some(4)), // it joined later
        ] {
            let snapshot = log.snapshot(request, to).ok();
            let found = snapshot.map(|snapshot| snapshot.get_metadata().index);
            assert_eq!(found, index, "{to} asks for {request}");
            assert_eq!(log.take_snapshot_request(), wanted.map(Index), "{to} asks for {request}");
        }
        log.compact(Index(4));
        assert!(log.snapshot(0, 1).is_err(), "the log begins after it");
        assert_eq!(log.take_snapshot_request(), Some(Index(4)));
    }

    #[test]
    fn the_memory_of_a_backlog_is_released() {
        let removals: [fn(&mut LogStorage); 3] = [
            |log| log.compact(Index(99_998)),
            |log| log.evict(Index(99_998), 0),
            |log| log.reset(&SnapshotMetadata { index: 99_998, term: 1, ..Default::default() }),
        ];
        for remove in removals {
            let mut log = log_of(1..=100_000);
            remove(&mut log);
            assert!(log.entries.capacity() <= CAPACITY_KEPT);
        }
    }

    #[test]
    fn compacted_entries_are_errors() {
        let mut log = log_of(1..=5);
        log.compact(Index(3));
        assert_eq!(log.first_index().unwrap(), 4);
        assert_eq!(log.term(3).unwrap(), 1, "the term before the first is kept");
        assert_eq!(log.term(2), Err(Error::Store(StorageError::Compacted)));
        assert_eq!(log.term(6), Err(Error::Store(StorageError::Unavailable)));
        log.compact(Index(9));
        assert_eq!((log.offset(), log.bytes()), (Index(5), 0));
    }
}
