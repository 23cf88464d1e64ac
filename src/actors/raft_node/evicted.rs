//! Tracks retained log entries that have left memory and remain only in the WAL.

use std::collections::VecDeque;

use crate::{
    storage::wal::EntryRange,
    types::{Index, Term},
};

/// The size at which a span is closed, and thus the granularity of the size limit.
const SPAN_BYTES: u64 = 1 << 20;

/// Consecutive entries of one term.
#[derive(Debug)]
struct Span {
    last: Index,
    term: Term,
    bytes: u64,
}

/// The indexes, terms and sizes of the entries that precede those in memory.
#[derive(Debug)]
pub(super) struct EvictedEntries {
    /// Index and term of the entry before the first.
    before: (Index, Term),
    spans: VecDeque<Span>,
    bytes: u64,
}

impl EvictedEntries {
    /// Creates an empty sequence that begins after this entry.
    pub(super) fn after(index: Index, term: Term) -> EvictedEntries {
        EvictedEntries { before: (index, term), spans: VecDeque::new(), bytes: 0 }
    }

    /// Returns the index before the first entry.
    pub(super) fn offset(&self) -> Index {
        self.before.0
    }

    /// Returns the last index, or [`Self::offset`] if there is no entry.
    pub(super) fn last(&self) -> Index {
        self.spans.back().map_or(self.before.0, |span| span.last)
    }

    /// Adds the next entry.
    pub(super) fn push(&mut self, index: Index, term: Term, bytes: u64) {
        self.bytes += bytes;
        match self.spans.back_mut() {
            Some(span) if span.term == term && span.bytes < SPAN_BYTES => {
                span.last = index;
                span.bytes += bytes;
            }
            _ => self.spans.push_back(Span { last: index, term, bytes }),
        }
    }

    /// Returns the term of an entry, or of the one before the first.
    pub(super) fn term(&self, index: Index) -> Option<Term> {
        if index <= self.before.0 {
            return (index == self.before.0).then_some(self.before.1);
        }
        let at = self.spans.partition_point(|span| span.last < index);
        self.spans.get(at).map(|span| span.term)
    }

    /// Returns the entries from `first` to the end of its term, or `None` if `first` is not
    /// tracked.
    pub(super) fn range_from(&self, first: Index) -> Option<EntryRange> {
        let term = self.term(first).filter(|_| first > self.before.0)?;
        let end = self.spans.partition_point(|span| span.term <= term);
        Some(EntryRange { first, last: self.spans[end - 1].last, term })
    }

    /// Drops the entries up to `index`, and further ones while the rest exceeds `bytes_max`.
    pub(super) fn compact(&mut self, index: Index, bytes_max: u64) {
        while let Some(span) =
            self.spans.pop_front_if(|span| span.last <= index || self.bytes > bytes_max)
        {
            self.before = (span.last, span.term);
            self.bytes -= span.bytes;
        }
        if let Some(span) = self.spans.front().filter(|_| index > self.before.0) {
            self.before = (index, span.term);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 11 to 14 of term 2 and 15 to 16 of term 4, each half a span in size.
    fn evicted() -> EvictedEntries {
        let mut evicted = EvictedEntries::after(Index(10), Term(1));
        for index in 11..=16 {
            evicted.push(Index(index), Term(if index < 15 { 2 } else { 4 }), SPAN_BYTES / 2);
        }
        evicted
    }

    #[test]
    fn terms_and_ranges_are_looked_up() {
        let evicted = evicted();
        for (index, term, last) in [
            (9, None, None),
            (10, Some(1), None),
            (11, Some(2), Some(14)),
            (14, Some(2), Some(14)),
            (15, Some(4), Some(16)),
            (17, None, None),
        ] {
            assert_eq!(evicted.term(Index(index)), term.map(Term), "{index}");
            let range = evicted.range_from(Index(index));
            assert_eq!(range.map(|range| range.last), last.map(Index), "{index}");
        }
    }

    #[test]
    fn compaction_honors_index_and_size() {
        for (index, bytes_max, before) in [
            (5, u64::MAX, (10, 1)),
            (13, u64::MAX, (13, 2)),
            (99, u64::MAX, (16, 4)),
            (5, 2 * SPAN_BYTES, (12, 2)),
            (5, 0, (16, 4)),
        ] {
            let mut evicted = evicted();
            evicted.compact(Index(index), bytes_max);
            assert_eq!(evicted.before, (Index(before.0), Term(before.1)), "{index}, {bytes_max}");
            assert_eq!(evicted.last(), Index(16));
        }
    }
}
