//! WAL statistics, used for metrics and to decide when the next snapshot is due.

use std::collections::VecDeque;

use crate::types::Index;

/// Counters since the WAL was opened, and its current size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Bytes written, in whole sectors.
    pub bytes_appended: u64,
    /// Batches written.
    pub batches: u64,
    /// Syncs of the open segment.
    pub syncs: u64,
    /// Segments started.
    pub cuts: u64,
    /// Segments on disk.
    pub segments: u64,
    /// Bytes that the segments use on disk.
    pub segment_bytes: u64,
    /// Obsolete segments kept for reuse.
    pub spares: u64,
    pub last_index: Index,
}

/// The minimum number of bytes between two marks.
const MARK_BYTES: u64 = 64 << 10;

/// Estimates how many bytes of log follow an index.
#[derive(Debug, Default)]
pub(super) struct ByteMarks {
    total: u64,
    /// Pairs of an index and the number of bytes before its entry. Both increase monotonically.
    marks: VecDeque<(Index, u64)>,
}

impl ByteMarks {
    /// Adds a batch of `len` bytes, whose first entry is `first`.
    pub(super) fn add(&mut self, first: Option<Index>, len: u64) {
        if let Some(first) = first {
            while self.marks.back().is_some_and(|(index, _)| *index >= first) {
                self.marks.pop_back(); // the leader has replaced these entries
            }
            if self.marks.back().is_none_or(|(_, at)| self.total - at >= MARK_BYTES) {
                self.marks.push_back((first, self.total));
            }
        }
        self.total += len;
    }

    /// Returns the number of bytes appended after `index`. Never underestimates, and overestimates
    /// by at most [`MARK_BYTES`] plus one batch.
    pub(super) fn since(&self, index: Index) -> u64 {
        let position = self.marks.partition_point(|(first, _)| *first <= index.next());
        let before = position.checked_sub(1).and_then(|at| self.marks.get(at));
        before.map_or(self.total, |(_, at)| self.total - at)
    }

    /// Drops the marks that are needed only for indices below `index`.
    pub(super) fn release(&mut self, index: Index) {
        while self.marks.get(1).is_some_and(|(second, _)| *second <= index.next()) {
            self.marks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_since_is_never_too_low() {
        let mut marks = ByteMarks::default();
        for index in 1..=1000 {
            marks.add(Some(Index(index)), 1000);
        }
        assert_eq!(marks.since(Index(0)), 1_000_000);
        for index in 0..1000 {
            let exact = (1000 - index) * 1000;
            let found = marks.since(Index(index));
            assert!((exact..=exact + MARK_BYTES + 1000).contains(&found), "{index}: {found}");
        }
        marks.release(Index(900));
        assert!(marks.marks.len() < 5);
        assert!(marks.since(Index(950)) >= 50_000);
    }
}
