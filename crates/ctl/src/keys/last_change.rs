//! Finds the last change that `history` lists, and recognizes one that took several transactions.
//!
//! No server records which transactions belong together. But a command fills each one before it
//! begins the next, writes its keys in order, and writes no key twice. Other clients may write in between,
//! and a transaction may have been filled with keys of other folders.

use std::collections::BTreeSet;

use bytes::Bytes;
use callboard_client::{
    context::Context, error::CommandError, output::shown, rpc::api::callboardpb::KeyChange,
};

use crate::keys::{
    history::{self, HistoryTarget},
    kept::{TRACK_HINT, revision_of},
    revision_times,
    transactions::{Write, WriteLease, request_bytes},
    write_limits::WriteLimits,
};

/// The longest pause between two transactions of one change.
const PAUSE_MAX_NANOS: i64 = 30_000_000_000;
/// The most transactions of other clients that are looked through for an earlier part.
const SKIPPED_MAX: usize = 200;
/// The most transactions for which the keys in other folders are looked up.
const LOOKUPS_MAX: usize = 10;

/// Finds a current or deleted key or folder, and the revision of its last change.
pub async fn find(context: &Context, name: &Bytes) -> Result<(HistoryTarget, i64), CommandError> {
    let (target, log) = history::find_with_changes(context, name, 1).await?;
    if let Some(last) = log.changes.first() {
        return Ok((target, revision_of(last)));
    }
    HistoryTarget::require(context, name, &[0]).await?;
    let message = format!("the history contains no changes to {}", shown(&target.name));
    let error = CommandError::failure(message).with_hint("its last change has been compacted");
    Err(if log.is_tracked { error } else { error.with_hint(TRACK_HINT) })
}

/// Fails if a folder's change at `revision` seems to be only the last part of a change.
pub async fn check_is_whole(
    context: &Context,
    folder: &HistoryTarget,
    revision: i64,
) -> Result<(), CommandError> {
    let earlier = earlier_parts(context, folder, revision).await?;
    let Some(first) = earlier.last() else { return Ok(()) };
    let count = earlier.len() + 1;
    Err(CommandError::failure(format!(
        "nothing was changed: revision {revision} seems to be the last of {count} transactions of one change"
    ))
    .with_hint(format!("to undo only the last, use --to {}", revision - 1))
    .with_hint(format!("to undo all of them, use --to {}", first - 1)))
}

/// Returns the revisions of the transactions that seem to be earlier parts of a folder's change at
/// `revision`, newest first.
async fn earlier_parts(
    context: &Context,
    folder: &HistoryTarget,
    revision: i64,
) -> Result<Vec<i64>, CommandError> {
    let mut limit = 64;
    loop {
        let mut log = history::last_changes(context, folder, limit).await?;
        let is_cut = log.changes.len() == limit;
        log.changes.retain(|change| revision_of(change) <= revision);
        if !log.has_details {
            revision_times::add_times(context, &mut log.changes).await;
        }
        let same_revision = |a: &KeyChange, b: &KeyChange| revision_of(a) == revision_of(b);
        let mut transactions: Vec<_> = log.changes.chunk_by(same_revision).collect();
        if is_cut {
            transactions.pop();
        }
        let largest = transactions.iter().skip(1).map(|changes| changes.len()).max().unwrap_or(0);
        let limits = WriteLimits::of_server(context, 2 * largest + 2).await?;
        let mut lookups = 0..LOOKUPS_MAX;
        let is_full_elsewhere = async |earlier: &[KeyChange], later: &[KeyChange]| {
            if lookups.next().is_none() {
                return false;
            }
            let Some(whole) = history::transaction_at(context, revision_of(&earlier[0])).await
            else {
                // Single writes are far more common than a change that is split between them.
                return earlier.len() > 1 && later.len() > 1;
            };
            let limits = WriteLimits::of_server(context, 2 * whole.len() + 2).await;
            is_full(&whole, &later[later.len() - 1], limits.unwrap_or(WriteLimits::ETCD))
        };
        let (parts, is_final) = find_parts(&transactions, limits, is_full_elsewhere).await;
        if is_final || !is_cut {
            return Ok(parts
                .into_iter()
                .map(|index| revision_of(&transactions[index][0]))
                .collect());
        }
        limit *= 8;
    }
}

/// Returns the indexes of the transactions that form one change with the first, which is the newest.
/// Also returns whether older transactions would make no difference.
async fn find_parts(
    transactions: &[&[KeyChange]],
    limits: WriteLimits,
    mut is_full_elsewhere: impl AsyncFnMut(&[KeyChange], &[KeyChange]) -> bool,
) -> (Vec<usize>, bool) {
    let keys_of = |changes: &[KeyChange]| -> BTreeSet<Bytes> {
        changes.iter().map(|change| write_of(change).key).collect()
    };
    let mut parts = Vec::new();
    let mut written = transactions.first().map_or_default(|last| keys_of(last));
    for (index, earlier) in transactions.iter().enumerate().skip(1) {
        let later_index = parts.last().copied().unwrap_or(0);
        let later = transactions[later_index];
        let mut keys = keys_of(earlier);
        let is_late = earlier[0].time != 0 && later[0].time - earlier[0].time > PAUSE_MAX_NANOS;
        if is_late || index - later_index > SKIPPED_MAX || !keys.is_disjoint(&written) {
            return (parts, true);
        }
        let is_in_order = earlier[0].user == later[0].user && keys.last() < written.first();
        let is_part = if is_full(earlier, &later[later.len() - 1], limits) {
            is_in_order || index == later_index + 1
        } else {
            is_in_order && is_full_elsewhere(earlier, later).await
        };
        if is_part {
            parts.push(index);
            written.append(&mut keys);
        }
    }
    (parts, false)
}

/// Whether a command could not have added `next` to a transaction. Some of its writes may be missing
/// from the list, such as those to keys with a lease.
fn is_full(transaction: &[KeyChange], next: &KeyChange, limits: WriteLimits) -> bool {
    let is_near = |amount: usize, limit: usize| amount * 10 >= limit * 9;
    let (count, half) = (transaction.len(), limits.operations / 2);
    let writes: Vec<Write> = transaction.iter().chain([next]).map(write_of).collect();
    is_near(count, limits.operations)
        // `mv` writes half of its keys in another folder.
        || (count == half && count > 1)
        // The history can have changes by commands that were limited to etcd's default.
        || count == WriteLimits::ETCD.operations
        || is_near(request_bytes(limits, &writes), limits.bytes)
}

fn write_of(change: &KeyChange) -> Write {
    let key_value = change.kv.clone().unwrap_or_default();
    Write {
        key: key_value.key,
        value: (!change.deleted).then_some(key_value.value),
        lease: WriteLease::Attach(0),
        expected_revision: Some(key_value.mod_revision),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use callboard_client::rpc::api::mvccpb::KeyValue;
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_full_transactions_of_other_keys_are_earlier_parts() {
        let of = |keys: Range<usize>, bytes: usize, second: i64| -> Vec<KeyChange> {
            let change = |number| {
                let (key, value) = (format!("/{number}").into(), vec![0; bytes].into());
                let kv = Some(KeyValue { key, value, ..KeyValue::default() });
                KeyChange { kv, time: second * 1_000_000_000, ..KeyChange::default() }
            };
            keys.map(change).collect()
        };
        let limits = WriteLimits { operations: 1000, bytes: 100_000, has_batches: true };
        for (row, (transactions, expected)) in [
            (
                vec![of(0..5, 1, 9), of(5..1005, 1, 8), of(1005..2005, 1, 8), of(3000..3005, 1, 7)],
                3,
            ),
            (vec![of(0..5, 1, 9), of(5..133, 1, 0)], 2),
            (vec![of(0..1, 40_000, 9), of(1..3, 40_000, 9)], 2),
            (vec![of(0..5, 1, 9), of(5..505, 1, 9)], 2),
            (vec![of(0..5, 1, 9), of(5..700, 1, 9)], 1),
            (vec![of(0..5, 1, 9), of(4..1004, 1, 9)], 1),
            (vec![of(0..5, 1, 90), of(5..1005, 1, 9)], 1),
            (vec![of(3000..3005, 1, 9), of(0..1, 1, 9), of(1000..2000, 1, 8)], 2),
            (vec![of(1..2, 1, 9), of(0..1, 1, 9), of(1000..2000, 1, 8)], 1),
            (vec![], 1),
        ]
        .into_iter()
        .enumerate()
        {
            let transactions: Vec<_> = transactions.iter().map(Vec::as_slice).collect();
            let (parts, _) =
                find_parts(&transactions, limits, async |_, _| false).now_or_never().unwrap();
            assert_eq!(1 + parts.len(), expected, "row {row}");
        }
    }
}
