//! Plans and applies the changes that a document makes to the store.

use std::ops::RangeInclusive;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::{
        diff::{DiffSummary, KeyDiff},
        shown,
    },
    progress::Progress,
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};
use futures_util::{StreamExt as _, stream};

use crate::keys::{
    folders::range_of,
    range::Pages,
    transactions::{
        OPERATIONS_MAX, Outcome, Transaction, Write, WriteLease, lower_operations_max,
        operations_max, read_keys,
    },
};

/// The number of concurrent transactions when ordering does not matter.
const PARALLEL_TRANSACTIONS: usize = 8;

/// A key that is to be changed.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannedChange {
    pub key: Bytes,
    /// The key's current state in the store.
    pub before: Option<KeyValue>,
    /// The new value, or `None` to delete the key. The key keeps its lease or TTL.
    pub after: Option<Bytes>,
}

impl PlannedChange {
    pub fn difference(&self) -> KeyDiff<'_> {
        let before = self.before.as_ref().map(|key| &key.value[..]);
        KeyDiff { key: &self.key, before, after: self.after.as_deref() }
    }

    fn write(&self, is_guarded: bool) -> Write {
        let revision = self.before.as_ref().map_or(0, |before| before.mod_revision);
        Write {
            key: self.key.clone(),
            value: self.after.clone(),
            lease: WriteLease::of(self.before.as_ref()),
            expected_revision: is_guarded.then_some(revision),
        }
    }
}

/// Counts changes.
pub fn summary(changes: &[PlannedChange]) -> DiffSummary {
    let mut summary = DiffSummary::default();
    for change in changes {
        summary.add(&change.difference());
    }
    summary
}

/// Returns the changes needed to store `entries`, which must be sorted by key.
pub async fn to_write(
    context: &Context,
    entries: Vec<(Bytes, Bytes)>,
) -> Result<Vec<PlannedChange>, CommandError> {
    let progress = Progress::counting(context, entries.len() as u64, "Comparing");
    let mut changes = Vec::new();
    for entries in entries.chunks(OPERATIONS_MAX) {
        let keys = entries.iter().map(|(key, _)| key.clone());
        let before = read_keys(context, keys, 0).await?;
        for ((key, value), before) in entries.iter().zip(before) {
            if before.as_ref().is_none_or(|before| before.value != value) {
                changes.push(PlannedChange {
                    key: key.clone(),
                    before,
                    after: Some(value.clone()),
                });
            }
        }
        progress.add(entries.len() as u64);
    }
    Ok(changes)
}

/// Returns the changes that delete every key in a folder that is not in `entries`. Leased keys are
/// kept: they belong to running programs and expire when those exit.
pub async fn to_delete(
    context: &Context,
    folder: &Bytes,
    entries: &[Bytes],
) -> Result<Vec<PlannedChange>, CommandError> {
    let request = RangeRequest { keys_only: true, ..range_of(folder) };
    let mut pages = Pages::new(context, request);
    let mut keys = Vec::new();
    while let Some(page) = pages.next().await? {
        let outdated = page.kvs.into_iter().filter(|key_value| {
            key_value.lease == 0 && entries.binary_search(&key_value.key).is_err()
        });
        keys.extend(outdated.map(|key_value| key_value.key));
    }
    let mut changes = Vec::new();
    for keys in keys.chunks(OPERATIONS_MAX) {
        let before = read_keys(context, keys.iter().cloned(), 0).await?;
        let before = before.into_iter().flatten().filter(|key_value| key_value.lease == 0);
        changes.extend(before.map(|before| PlannedChange {
            key: before.key.clone(),
            before: Some(before),
            after: None,
        }));
    }
    Ok(changes)
}

/// Groups the changes into as few transactions as possible.
fn split(
    changes: &[PlannedChange],
    is_guarded: bool,
    limit: usize,
) -> impl Iterator<Item = (&[PlannedChange], Transaction)> {
    let mut rest = changes;
    std::iter::from_fn(move || {
        let mut transaction = Transaction::default();
        let count = rest
            .iter()
            .take(limit)
            .take_while(|change| transaction.add(&[change.write(is_guarded)]));
        let (changes, after) = rest.split_at(count.count());
        rest = after;
        (!changes.is_empty()).then_some((changes, transaction))
    })
}

/// Warns if [`write()`] needs several transactions. Commands call this before they prompt.
pub fn warn_if_split(context: &Context, changes: &[PlannedChange], is_guarded: bool) {
    if split(changes, is_guarded, operations_max(context)).nth(1).is_some() {
        context.note(format_args!(
            "{} keys do not fit in one transaction, so other clients may see a partial update",
            changes.len()
        ));
    }
}

/// Names the revision that precedes a change of several transactions. A plain `revert` would undo
/// only the last of them.
pub fn note_undo_revision(context: &Context, revision: i64) {
    context.note(format_args!("to undo all transactions, use `revert` with --to {revision}"));
}

/// Returns the current revision if the changes need several transactions. After a failure, the
/// responses do not reveal it, because a transaction without a response may have been the first.
async fn revision_before_split(
    context: &Context,
    changes: &[PlannedChange],
    is_guarded: bool,
) -> Option<i64> {
    split(changes, is_guarded, operations_max(context)).nth(1)?;
    let key = changes[0].key.clone();
    let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
    Some(context.call(request).await.ok()?.header?.revision)
}

/// Applies the changes in as few transactions as possible. If `is_guarded`, the transactions run
/// sequentially, and each fails if one of its keys has changed since the comparison. Returns the
/// revisions from the first transaction to the last.
pub async fn write(
    context: &Context,
    changes: &[PlannedChange],
    is_guarded: bool,
) -> Result<RangeInclusive<i64>, CommandError> {
    let undo_revision = revision_before_split(context, changes, is_guarded).await;
    let progress = Progress::counting(context, changes.len() as u64, "Writing");
    let parallel = if is_guarded { 1 } else { PARALLEL_TRANSACTIONS };
    let mut outcomes = stream::iter(split(changes, is_guarded, operations_max(context)))
        .map(|(changes, transaction)| async move { (changes, transaction.commit(context).await) })
        .buffered(parallel);
    let (mut written, mut first, mut last) = (0, i64::MAX, 0);
    while let Some((changed, outcome)) = outcomes.next().await {
        let error = match outcome {
            Ok(Outcome::Written { revision }) => {
                (first, last) = (first.min(revision), last.max(revision));
                written += changed.len();
                progress.add(changed.len() as u64);
                continue;
            }
            Ok(Outcome::Conflict { keys }) => {
                let first = shown(keys.first().unwrap_or(&changed[0].key));
                let message = match keys.len() {
                    0 | 1 => format!("{first} was modified concurrently"),
                    count => format!("{first} and {} more were modified concurrently", count - 1),
                };
                CommandError::failure(message).with_hint("run the command again")
            }
            // The puts and the deletes were read separately, and may only exceed the limit together.
            Err(error)
                if written == 0
                    && is_guarded
                    && lower_operations_max(context, &error, changed.len()) =>
            {
                drop(progress);
                warn_if_split(context, changes, is_guarded);
                return Box::pin(write(context, changes, is_guarded)).await;
            }
            Err(error) => {
                let first = shown(&changed[0].key);
                error.with_hint(format!("the failed transaction begins with {first}"))
            }
        };
        if written == 0 && is_guarded {
            return Err(error.with_hint("nothing was written"));
        }
        if let Some(revision) = undo_revision {
            note_undo_revision(context, revision);
        }
        return Err(error.with_hint(format!("{written} of {} keys were written", changes.len())));
    }
    if first < last {
        note_undo_revision(context, first - 1);
    }
    Ok(first..=last)
}
