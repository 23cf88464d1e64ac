//! Derives the space and the writes of prefixes from a state and its history, so that writes pay
//! nothing for them.
//!
//! The keys and the sorted changes are read in one pass. Only the best rows are kept, because a
//! store can have as many prefixes as keys.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    ops::Bound::{Included, Unbounded},
};

use callboard_common::activity::{KeyWrites, PrefixUsage, UsageOrder, UsageReport};

use super::{RATE_WINDOW, key_text};
use crate::{
    storage::mvcc::{State, record::KeyRecord},
    types::{Revision, UnixNanos},
};

/// The number of levels of prefixes, unless the request says otherwise.
pub const DEPTH_DEFAULT: usize = 2;
/// The number of most rewritten keys in a report.
const REWRITTEN_KEYS: usize = 10;
/// What the quota charges for a key in addition to its bytes.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// Selects the prefixes of a report.
#[derive(Clone, Debug)]
pub struct UsageQuery {
    /// Only keys with this prefix are counted.
    pub prefix: Vec<u8>,
    /// How many path segments after `prefix` distinguish the rows.
    pub depth: usize,
    /// The order of the rows.
    pub order: UsageOrder,
    /// The number of rows to skip.
    pub offset: usize,
    /// The maximum number of rows.
    pub limit: usize,
}

/// The figures of a key, or their sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Sums {
    keys: u64,
    bytes: u64,
    history_bytes: u64,
    writes: u64,
    recent_writes: u64,
}

impl Sums {
    fn add(&mut self, other: Sums) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.history_bytes += other.history_bytes;
        self.writes += other.writes;
        self.recent_writes += other.recent_writes;
    }

    /// Returns the figure for `order`, and the size to break ties.
    fn rank(self, order: UsageOrder) -> (u64, u64) {
        let size = self.bytes + self.history_bytes + KEY_OVERHEAD_BYTES * self.keys;
        let figure = match order {
            UsageOrder::Writes => self.recent_writes,
            UsageOrder::Size => size,
            UsageOrder::Keys => self.keys,
            UsageOrder::History => self.history_bytes,
        };
        (figure, size)
    }
}

/// A row, ordered by descending rank and then by name.
type Ranked<'a> = (Reverse<(u64, u64)>, &'a [u8], Sums);

/// The rows with the highest ranks.
struct Best<'a> {
    rows: BTreeSet<Ranked<'a>>,
    rows_max: usize,
    offered: usize,
}

impl<'a> Best<'a> {
    fn new(rows_max: usize) -> Best<'a> {
        Best { rows: BTreeSet::new(), rows_max, offered: 0 }
    }

    fn offer(&mut self, rank: (u64, u64), name: &'a [u8], sums: Sums) {
        self.offered += 1;
        self.rows.insert((Reverse(rank), name, sums));
        if self.rows.len() > self.rows_max {
            self.rows.pop_last();
        }
    }
}

/// Computes a report. Takes time in proportion to the keys with the prefix and the whole history.
pub fn report(state: &State, query: &UsageQuery, now: UnixNanos) -> UsageReport {
    let recent = UnixNanos(now.0.saturating_sub(RATE_WINDOW.as_nanos() as u64));
    let mut prefixes = Best::new(query.offset + query.limit);
    let (mut rewritten, mut sum) = (Best::new(REWRITTEN_KEYS), Sums::default());
    // The prefixes that later keys may still belong to. Each begins with the previous one.
    let mut open: Vec<(&[u8], Sums)> = Vec::new();
    for (key, of_key) in keys_and_changes(state, &query.prefix, recent) {
        while let Some((prefix, sums)) = open.pop_if(|(prefix, _)| !key.starts_with(prefix)) {
            prefixes.offer(sums.rank(query.order), prefix, sums);
        }
        let prefix = prefix_of(key, query.prefix.len(), query.depth);
        match open.last_mut() {
            Some((last, sums)) if *last == prefix => sums.add(of_key),
            _ => open.push((prefix, of_key)),
        }
        sum.add(of_key);
        if of_key.writes > 1 {
            rewritten.offer((of_key.recent_writes, of_key.writes), key, of_key);
        }
    }
    for (prefix, sums) in open {
        prefixes.offer(sums.rank(query.order), prefix, sums);
    }
    // After a compaction, the history may cover less than the usual period.
    let first = state.history_from(Revision(0)).next().filter(|_| state.compacted.0 > 0);
    let since = first.map_or(recent.0, |record| record.time.0.max(recent.0));
    let seconds = (now.0.saturating_sub(since) as f64 / 1e9).max(1.0);
    let usage = |prefix: &[u8], sums: Sums| PrefixUsage {
        prefix: key_text(prefix),
        keys: sums.keys,
        bytes: sums.bytes,
        history_bytes: sums.history_bytes,
        writes_per_second: sums.recent_writes as f64 / seconds,
    };
    let writes = |(_, key, sums): Ranked<'_>| KeyWrites {
        key: key_text(key),
        writes: sums.writes,
        history_bytes: sums.history_bytes,
        writes_per_second: sums.recent_writes as f64 / seconds,
    };
    let page = prefixes.rows.into_iter().skip(query.offset);
    UsageReport {
        revision: state.revision.0,
        sum: usage(&query.prefix, sum),
        prefixes: page.map(|(_, prefix, sums)| usage(prefix, sums)).collect(),
        total: prefixes.offered,
        next: (prefixes.offered > prefixes.rows_max).then(|| prefixes.rows_max.to_string()),
        most_rewritten: rewritten.rows.into_iter().map(writes).collect(),
    }
}

/// Returns the prefix that uses most of the storage quota.
pub fn largest_prefix(state: &State, now: UnixNanos) -> Option<PrefixUsage> {
    let (prefix, order) = (Vec::new(), UsageOrder::Size);
    let query = UsageQuery { prefix, depth: DEPTH_DEFAULT, order, offset: 0, limit: 1 };
    report(state, &query, now).prefixes.pop()
}

/// Yields the figures of each key that exists or is in the history, in ascending order.
fn keys_and_changes<'a>(
    state: &'a State,
    prefix: &'a [u8],
    recent: UnixNanos,
) -> impl Iterator<Item = (&'a [u8], Sums)> {
    let mut changes = Vec::new();
    for record in state.history_from(Revision(0)) {
        let size = |before: &Option<KeyRecord>| before.as_ref().map_or(0, KeyRecord::len);
        let versions: usize = record.changes.iter().map(|change| size(&change.before)).sum();
        let overhead = (record.superseded_bytes() - versions) / record.changes.len().max(1);
        for change in record.changes.iter().filter(|change| change.key().starts_with(prefix)) {
            let bytes = (size(&change.before) + overhead) as u32;
            changes.push((change.key(), bytes, record.time.0 >= recent.0));
        }
    }
    changes.sort_unstable_by_key(|(key, ..)| *key);
    let mut changes = changes.into_iter().peekable();
    let records = state.keys_between(Included(prefix), Unbounded);
    let mut records = records.take_while(|record| record.key().starts_with(prefix)).peekable();
    std::iter::from_fn(move || {
        let heads = [records.peek().map(|&it| it.key()), changes.peek().map(|(key, ..)| *key)];
        let (key, mut sums) = (heads.into_iter().flatten().min()?, Sums::default());
        if let Some(record) = records.next_if(|record| record.key() == key) {
            (sums.keys, sums.bytes) = (1, record.len() as u64);
        }
        while let Some((_, bytes, is_recent)) = changes.next_if(|(other, ..)| *other == key) {
            sums.history_bytes += u64::from(bytes);
            sums.writes += 1;
            sums.recent_writes += u64::from(is_recent);
        }
        Some((key, sums))
    })
}

/// Returns the start of `key` up to the last of at most `depth` slashes after its first `start`
/// bytes. A slash that directly follows those ends no segment, so it does not count.
fn prefix_of(key: &[u8], start: usize, depth: usize) -> &[u8] {
    let start = start + usize::from(key.get(start) == Some(&b'/'));
    let slashes = memchr::memchr_iter(b'/', &key[start..]).take(depth);
    &key[..slashes.last().map_or(start, |at| start + at + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_their_segments() {
        let cases = [
            ("/a/b/c/d", "", 2, "/a/b/"),
            ("/a/b/c/d", "/", 1, "/a/"),
            ("/a/b/c/d", "/a", 1, "/a/b/"),
            ("/a/b/c/d", "/a/", 9, "/a/b/c/"),
            ("/app/x", "/a", 1, "/app/"),
            ("/a", "", 2, "/"),
            ("plain", "", 2, ""),
            ("a/b", "", 2, "a/"),
            ("/a/", "/a/", 1, "/a/"),
        ];
        for (key, prefix, depth, expected) in cases {
            assert_eq!(
                prefix_of(key.as_bytes(), prefix.len(), depth),
                expected.as_bytes(),
                "{key}"
            );
        }
    }
}
