//! Limits the results of a transaction's ranges. A small request can read the store thousands of
//! times over, and its log entry is applied on every member and again at every startup.

use std::cell::OnceCell;

use super::{
    RangeOutcome, V3Error,
    range::{limit_of, range, range_cost},
};
use crate::{
    command::{V3Range, V3RequestOp, V3Txn},
    storage::mvcc::State,
};

/// Whether a transaction that writes evaluates its ranges. This has no effect on the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeResults {
    /// A caller waits for the results.
    Build,
    Skip,
}

/// Returns how many keys the ranges of one transaction may return from a store of `key_count` keys.
fn keys_max(key_count: usize) -> usize {
    (1 << 20) + 2 * key_count
}

/// Evaluates the ranges of one transaction, until their results exceed the limit.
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
        let mut outcome = range(state, query)?;
        outcome.keys.shrink_to_fit(); // a sorted range has held all keys, whatever its limit is
        self.returned += outcome.keys.len();
        self.key_count = self.key_count.max(outcome.keys.len());
        if self.returned > keys_max(self.key_count) {
            return Err(V3Error::TxnReadsTooMuch);
        }
        Ok(outcome)
    }
}

/// Estimates how many keys a transaction reads, so that it can be rejected before it is proposed.
/// Counts the current keys, and those that the transaction creates.
pub fn check_txn_reads(state: &State, txn: &V3Txn) -> Result<usize, V3Error> {
    let created = OnceCell::new();
    let keys = sum_ranges(txn, &|query| {
        let current = range_cost(state, &V3Range { revision: 0, ..query.clone() });
        if query.keys.is_one() || query.count_only || query.revision > 0 {
            return current;
        }
        let created = created.get_or_init(|| created_keys(state, txn));
        let first = created.partition_point(|key| *key < &query.keys.key[..]);
        let in_range = created[first..].partition_point(|key| query.keys.contains(key));
        current + in_range.min(limit_of(query).saturating_sub(current))
    });
    if keys > keys_max(state.key_count()) { Err(V3Error::TxnReadsTooMuch) } else { Ok(keys) }
}

/// Returns the sum of `keys_of` over the ranges of the larger branch.
fn sum_ranges(txn: &V3Txn, keys_of: &dyn Fn(&V3Range) -> usize) -> usize {
    let branch = |ops: &[V3RequestOp]| -> usize {
        let keys = ops.iter().map(|op| match op {
            V3RequestOp::Range(query) => keys_of(query),
            V3RequestOp::Txn(inner) => sum_ranges(inner, keys_of),
            V3RequestOp::Put(_) | V3RequestOp::DeleteRange(_) => 0,
        });
        keys.sum()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// Returns the keys that any branch creates, in ascending order.
fn created_keys<'a>(state: &State, txn: &'a V3Txn) -> Vec<&'a [u8]> {
    let (mut keys, mut pending) = (Vec::new(), vec![txn]);
    while let Some(txn) = pending.pop() {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                V3RequestOp::Put(put) if state.key(&put.key).is_none() => keys.push(&put.key[..]),
                V3RequestOp::Txn(inner) => pending.push(inner),
                _ => {}
            }
        }
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}
