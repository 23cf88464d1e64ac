//! Limits the results of a transaction's ranges. A small request can read the store thousands of
//! times over.
//!
//! A read-only transaction fails when it exceeds the limit. One that writes cannot fail for that
//! reason once it is in the log, so it is checked before it is proposed, and then gets all its results.

use std::{
    cell::{Cell, OnceCell},
    cmp::Reverse,
    collections::BinaryHeap,
};

use super::{
    RangeOutcome, V3Error,
    range::{limit_of, range, range_cost},
};
use crate::{
    command::{V3Range, V3RequestOp, V3Txn},
    storage::mvcc::State,
};

/// The keys that a transaction may return from a store of any size.
const KEYS_MIN: usize = 1 << 20;
/// How many ranges of a writing transaction may return the same key. Other clients can create keys
/// after the check, and the results for each then take less memory than its put has reserved.
const OVERLAP_MAX: usize = 16;
/// gRPC cannot send a larger response.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// The most that a response needs for a key besides its name and value.
const KEY_FIELDS_BYTES: usize = 64;

/// Whether a transaction that writes evaluates its ranges. This has no effect on the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeResults {
    /// A caller waits for the results.
    Build,
    Skip,
}

/// Fails if a transaction returns too many `keys` from a store that has, or once had, `key_count`.
fn check_limit(keys: usize, key_count: usize) -> Result<usize, V3Error> {
    if keys > KEYS_MIN + 2 * key_count { Err(V3Error::TxnReadsTooMuch) } else { Ok(keys) }
}

/// Evaluates a range of a transaction, whose result stays in memory while the others are evaluated.
pub(super) fn read_range(state: &State, query: &V3Range) -> Result<RangeOutcome, V3Error> {
    let mut outcome = range(state, query)?;
    outcome.keys.shrink_to_fit(); // a sorted range has held all keys, whatever its limit is
    Ok(outcome)
}

/// Evaluates the ranges of a read-only transaction, until their results exceed the limit.
pub(super) struct RangeReader {
    returned: usize,
    /// The most keys that the store is known to have had. An earlier revision can have more than the
    /// current one.
    key_count: usize,
}

impl RangeReader {
    pub(super) fn new(state: &State) -> RangeReader {
        RangeReader { returned: 0, key_count: state.key_count() }
    }

    pub(super) fn read(&mut self, state: &State, query: &V3Range) -> Result<RangeOutcome, V3Error> {
        let outcome = read_range(state, query)?;
        self.returned += outcome.keys.len();
        self.key_count = self.key_count.max(outcome.keys.len());
        check_limit(self.returned, self.key_count).map(|_| outcome)
    }
}

/// Estimates how many keys a transaction reads, so that it can be rejected before it is proposed.
/// Counts the current keys, and those that the transaction creates.
pub fn check_txn_reads(state: &State, txn: &V3Txn) -> Result<usize, V3Error> {
    let created = OnceCell::new();
    let keys = sum_ranges(txn, &|query| estimate(state, txn, &created, query));
    check_limit(keys, state.key_count())
}

fn estimate<'a>(
    state: &State,
    txn: &'a V3Txn,
    created: &OnceCell<Vec<&'a [u8]>>,
    query: &V3Range,
) -> usize {
    let current = range_cost(state, &V3Range { revision: 0, ..query.clone() });
    if !returns_several(query) || query.revision > 0 {
        return current;
    }
    let created = created.get_or_init(|| created_keys(state, txn));
    let first = created.partition_point(|key| *key < &query.keys.key[..]);
    let in_range = created[first..].partition_point(|key| query.keys.contains(key));
    current + in_range.min(limit_of(query).saturating_sub(current))
}

/// Returns whether keys that are created after [`check_txn_reads`] could be returned many times over.
pub fn has_too_much_overlap(txn: &V3Txn) -> bool {
    let limit = |query: &V3Range| if query.limit > 0 { limit_of(query) } else { 0 };
    let has_small_limits = sum_ranges(txn, &limit) <= KEYS_MIN;
    let can_grow =
        |query: &V3Range| returns_several(query) && !(query.limit > 0 && has_small_limits);
    if sum_ranges(txn, &|query| can_grow(query).into()) <= OVERLAP_MAX {
        return false;
    }
    let mut ranges: Vec<_> = operations(txn)
        .filter_map(|op| match op {
            V3RequestOp::Range(query) if can_grow(query) => Some(&query.keys),
            _ => None,
        })
        .collect();
    ranges.sort_unstable();
    // The ends of the ranges that contain the start of the current one. Open ranges sort last.
    let mut ends = BinaryHeap::new();
    ranges.into_iter().any(|keys| {
        ends.push(Reverse((keys.is_open(), &keys.range_end)));
        while ends.peek().is_some_and(|Reverse(end)| *end <= (false, &keys.key)) {
            ends.pop();
        }
        ends.len() > OVERLAP_MAX
    })
}

/// Returns the latest revision at which a transaction reads several keys, or 0 if it names none.
pub fn last_revision_read(txn: &V3Txn) -> u64 {
    let last = Cell::new(0);
    sum_ranges(txn, &|query| {
        if returns_several(query) {
            last.set(query.revision.max(last.get()));
        }
        0
    });
    last.get() as u64
}

/// Returns whether the ranges of a transaction could add up to more than a response can hold.
pub fn may_exceed_response(state: &State, txn: &V3Txn) -> bool {
    let ranges = sum_ranges(txn, &|query| (!query.count_only).into());
    ranges.saturating_mul(state.size_bytes() as usize) > RESPONSE_BYTES_MAX
}

/// Like [`check_txn_reads`], but also counts the keys at earlier revisions, and checks the size of the
/// response. It evaluates the ranges of both branches, and holds one result at a time.
pub fn measure_txn_reads(state: &State, txn: &V3Txn) -> Result<usize, V3Error> {
    let (created, key_count) = (OnceCell::new(), Cell::new(state.key_count()));
    // A range that fails here is in the other branch, or fails the whole transaction.
    let read = |query: &V3Range| range(state, query).unwrap_or_default().keys;
    let keys = sum_ranges(txn, &|query| {
        if query.revision <= 0 || !returns_several(query) {
            return estimate(state, txn, &created, query);
        }
        let keys = read(query).len();
        key_count.set(keys.max(key_count.get()));
        keys
    });
    check_limit(keys, key_count.get())?;
    let bytes_of = |query: &V3Range| -> usize {
        let sizes = read(query).into_iter().map(|record| {
            let value_len = if query.keys_only { 0 } else { record.value().len() };
            KEY_FIELDS_BYTES + record.key().len() + value_len
        });
        sizes.sum()
    };
    if may_exceed_response(state, txn) && sum_ranges(txn, &bytes_of) > RESPONSE_BYTES_MAX {
        return Err(V3Error::TxnReadsTooMuch);
    }
    Ok(keys)
}

fn returns_several(query: &V3Range) -> bool {
    !query.keys.is_one() && !query.count_only
}

/// Returns the sum of `amount_of` over the ranges of the larger branch.
fn sum_ranges(txn: &V3Txn, amount_of: &dyn Fn(&V3Range) -> usize) -> usize {
    let branch = |ops: &[V3RequestOp]| -> usize {
        let amounts = ops.iter().map(|op| match op {
            V3RequestOp::Range(query) => amount_of(query),
            V3RequestOp::Txn(inner) => sum_ranges(inner, amount_of),
            V3RequestOp::Put(_) | V3RequestOp::DeleteRange(_) => 0,
        });
        amounts.fold(0, usize::saturating_add)
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// Returns the operations of all branches, in no particular order.
fn operations(txn: &V3Txn) -> impl Iterator<Item = &V3RequestOp> {
    let mut pending = vec![txn];
    let txns = std::iter::from_fn(move || {
        let txn = pending.pop()?;
        for op in txn.success.iter().chain(&txn.failure) {
            if let V3RequestOp::Txn(inner) = op {
                pending.push(inner);
            }
        }
        Some(txn)
    });
    txns.flat_map(|txn| txn.success.iter().chain(&txn.failure))
}

/// Returns the keys that any branch creates, in ascending order.
fn created_keys<'a>(state: &State, txn: &'a V3Txn) -> Vec<&'a [u8]> {
    let keys = operations(txn).filter_map(|op| match op {
        V3RequestOp::Put(put) if state.key(&put.key).is_none() => Some(&put.key[..]),
        _ => None,
    });
    let mut keys: Vec<_> = keys.collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
