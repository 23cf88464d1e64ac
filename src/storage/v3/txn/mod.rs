//! Transactions: evaluates the conditions, chooses a branch, and executes its operations, including
//! nested transactions.
//!
//! All conditions, including those of nested transactions, are evaluated on the state before the
//! transaction. Each operation sees the changes of the earlier ones, and all changes share one
//! revision.

use std::cmp::Ordering;

use super::{
    OpOutcome, RangeOutcome, TxnOutcome, V3Error, V3Outcome,
    historical_range::{RangeAtRevision, revision_of},
    range::range_cost,
    txn_reads::{RangeReader, RangeResults, read_range},
    write_txn::{V3WriteTxn, check_put},
};
use crate::{
    command::{
        CompareResult, CompareTarget, V3Compare, V3DeleteRange, V3Put, V3Range, V3RequestOp, V3Txn,
    },
    storage::mvcc::{State, record::KeyRecord},
    types::Revision,
};

/// Returns whether a transaction may write, that is, whether any branch has a put or a deletion.
pub fn writes(txn: &V3Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        V3RequestOp::Range(_) => false,
        V3RequestOp::Put(_) | V3RequestOp::DeleteRange(_) => true,
        V3RequestOp::Txn(inner) => writes(inner),
    })
}

/// Returns whether a transaction has a put in one of its branches.
pub fn has_put(txn: &V3Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        V3RequestOp::Range(_) | V3RequestOp::DeleteRange(_) => false,
        V3RequestOp::Put(_) => true,
        V3RequestOp::Txn(inner) => has_put(inner),
    })
}

/// The branch that a transaction executes, including those of its nested transactions.
struct Branch<'a> {
    succeeded: bool,
    ops: Vec<TxnStep<'a>>,
}

enum TxnStep<'a> {
    Range(&'a V3Range),
    Put(&'a V3Put),
    DeleteRange(&'a V3DeleteRange),
    Txn(Branch<'a>),
}

impl<'a> Branch<'a> {
    fn select(state: &State, txn: &'a V3Txn) -> Branch<'a> {
        let succeeded = txn.compare.iter().all(|compare| evaluate_compare(state, compare));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let ops = ops.iter().map(|op| match op {
            V3RequestOp::Range(query) => TxnStep::Range(query),
            V3RequestOp::Put(put) => TxnStep::Put(put),
            V3RequestOp::DeleteRange(delete) => TxnStep::DeleteRange(delete),
            V3RequestOp::Txn(inner) => TxnStep::Txn(Branch::select(state, inner)),
        });
        Branch { succeeded, ops: ops.collect() }
    }

    /// Checks that all operations can be executed, before anything is changed.
    fn check(&self, state: &State) -> Result<(), V3Error> {
        self.ops.iter().try_for_each(|step| match step {
            TxnStep::Range(query) => check_range(state, query),
            TxnStep::Put(put) => check_put(state, put),
            TxnStep::DeleteRange(_) => Ok(()),
            TxnStep::Txn(inner) => inner.check(state),
        })
    }

    /// Returns whether any range in the branch reads at a specific revision, which requires the
    /// state from before the transaction.
    fn reads_past(&self) -> bool {
        self.ops.iter().any(|step| match step {
            TxnStep::Range(query) => query.revision > 0,
            TxnStep::Txn(inner) => inner.reads_past(),
            TxnStep::Put(_) | TxnStep::DeleteRange(_) => false,
        })
    }
}

/// Executes a read-only transaction.
pub fn read_txn(state: &State, txn: &V3Txn) -> Result<TxnOutcome, V3Error> {
    let branch = Branch::select(state, txn);
    branch.check(state)?;
    read(state, &branch, &mut RangeReader::new(state))
}

fn read(
    state: &State,
    branch: &Branch<'_>,
    reader: &mut RangeReader,
) -> Result<TxnOutcome, V3Error> {
    let responses = branch.ops.iter().filter_map(|step| match step {
        TxnStep::Range(query) => Some(reader.read(state, query).map(OpOutcome::Range)),
        TxnStep::Txn(inner) => Some(read(state, inner, reader).map(OpOutcome::Txn)),
        TxnStep::Put(_) | TxnStep::DeleteRange(_) => None, // absent from a read-only transaction
    });
    Ok(TxnOutcome { succeeded: branch.succeeded, responses: responses.collect::<Result<_, _>>()? })
}

/// Executes a transaction that may write. The writes do not depend on `results`.
pub(super) fn write_txn(
    writer: &mut V3WriteTxn<'_>,
    txn: &V3Txn,
    results: RangeResults,
) -> Result<V3Outcome, V3Error> {
    let branch = Branch::select(writer.state(), txn);
    branch.check(writer.state())?;
    let is_awaited = results == RangeResults::Build;
    let before = (is_awaited && branch.reads_past()).then(|| writer.state().clone());
    let outcome = write(writer, &branch, before.as_ref(), results);
    Ok(match results {
        RangeResults::Build => V3Outcome::Txn(outcome),
        RangeResults::Skip => V3Outcome::TxnWithoutResults { succeeded: branch.succeeded },
    })
}

/// Executes a branch that has passed its check.
fn write(
    writer: &mut V3WriteTxn<'_>,
    branch: &Branch<'_>,
    before: Option<&State>,
    results: RangeResults,
) -> TxnOutcome {
    let mut responses = Vec::with_capacity(branch.ops.len());
    for step in &branch.ops {
        let response = match step {
            TxnStep::Range(_) if results == RangeResults::Skip => continue,
            TxnStep::Range(query) => {
                let has_revision = query.revision > 0;
                let state = before.filter(|_| has_revision).unwrap_or(writer.state());
                let outcome = read_range(state, query).expect("the check has found its revision");
                OpOutcome::Range(RangeOutcome { revision: writer.revision(), ..outcome })
            }
            TxnStep::Put(put) => {
                let prev = writer.put(put);
                OpOutcome::Put(writer.revision(), prev)
            }
            TxnStep::DeleteRange(delete) => {
                let (deleted, prev) = writer.delete_range(delete);
                OpOutcome::DeleteRange(writer.revision(), deleted, prev)
            }
            TxnStep::Txn(inner) => OpOutcome::Txn(write(writer, inner, before, results)),
        };
        responses.push(response);
    }
    TxnOutcome { succeeded: branch.succeeded, responses }
}

/// Checks that a range can be read. Inside a transaction, unlike in a standalone range request,
/// etcd also rejects negative revisions below the compacted one.
fn check_range(state: &State, query: &V3Range) -> Result<(), V3Error> {
    let least = if state.compacted == Revision(0) { -1 } else { state.compacted.0 as i64 };
    if query.revision < 0 && query.revision < least {
        return Err(V3Error::Compacted);
    }
    revision_of(state, query.revision).map(drop)
}

/// Estimates the cost of a read-only transaction: the number of keys and revisions to read.
pub fn read_txn_cost(state: &State, txn: &V3Txn) -> usize {
    let compares = txn.compare.iter().map(|compare| match compare.keys.bounds() {
        Some((from, to)) if !compare.keys.is_one() => state.keys.count(from, to),
        _ => 1,
    });
    let ops = txn.success.iter().chain(&txn.failure).map(|op| match op {
        V3RequestOp::Range(query) => range_cost(state, query),
        V3RequestOp::Txn(inner) => read_txn_cost(state, inner),
        V3RequestOp::Put(_) | V3RequestOp::DeleteRange(_) => 1,
    });
    compares.chain(ops).fold(0, usize::saturating_add)
}

/// Returns whether all keys in the range meet the condition. An empty range is treated as a single
/// missing key: its numeric fields are 0, and value comparisons are false, even for inequality.
fn evaluate_compare(state: &State, compare: &V3Compare) -> bool {
    let range = RangeAtRevision::new(state, &compare.keys, state.revision);
    let mut keys = range.iter(state, None).peekable();
    if keys.peek().is_none() {
        return evaluate_for_key(None, compare);
    }
    keys.all(|record| evaluate_for_key(Some(record), compare))
}

fn evaluate_for_key(record: Option<&KeyRecord>, compare: &V3Compare) -> bool {
    let number = |field: fn(&KeyRecord) -> i64, operand: i64| record.map_or(0, field).cmp(&operand);
    let ordering = match &compare.target {
        CompareTarget::Version(operand) => number(|r| r.version as i64, *operand),
        CompareTarget::Create(operand) => number(|r| r.create_revision.0 as i64, *operand),
        CompareTarget::Mod(operand) => number(|r| r.mod_revision.0 as i64, *operand),
        CompareTarget::Lease(operand) => number(|r| r.lease.0, *operand),
        CompareTarget::Value(operand) => match record {
            Some(record) => record.value().cmp(operand),
            None => return false,
        },
    };
    match compare.result {
        CompareResult::Equal => ordering == Ordering::Equal,
        CompareResult::Greater => ordering == Ordering::Greater,
        CompareResult::Less => ordering == Ordering::Less,
        CompareResult::NotEqual => ordering != Ordering::Equal,
    }
}

#[cfg(test)]
mod tests;
