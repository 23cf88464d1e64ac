//! Undoes a change that this command has written, from the values that it has replaced. That needs
//! neither the history nor tracking.

use std::time::{Duration, Instant};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{FailureKind, api::mvccpb::KeyValue},
};
use tokio::time::sleep;

use crate::keys::{
    transactions::{OPERATIONS_MAX, Outcome, Transaction, Write, WriteLease, read_keys},
    write_limits::WriteLimits,
    writer::conflict,
};

/// How long an outage is waited out. The watchers keep the bad values until the change is undone.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A key that a command writes or deletes.
pub struct ReplacedKey {
    pub key: Bytes,
    /// The value before the change, or `None` if the key did not exist.
    pub before: Option<Bytes>,
    /// The lease that restores the earlier one.
    pub lease: WriteLease,
    /// Whether the key exists after the change.
    pub is_kept: bool,
}

/// Whether a change to these keys can be undone in one revision.
pub async fn fits(context: &Context, keys: &[ReplacedKey]) -> Result<bool, CommandError> {
    Ok(transaction(context, keys, i64::MAX).await?.is_some())
}

/// Restores the keys in one revision, unless one has changed since `revision`. Returns the new
/// revision, or `None` if the response with it was lost.
pub async fn undo(
    context: &Context,
    keys: &[ReplacedKey],
    revision: i64,
) -> Result<Option<i64>, CommandError> {
    let (deadline, mut is_uncertain) = (Instant::now() + OUTAGE_MAX, false);
    loop {
        let attempt = async {
            let too_large = || CommandError::failure("the keys do not fit in one transaction");
            let transaction = transaction(context, keys, revision).await?.ok_or_else(too_large)?;
            match transaction.commit(context).await? {
                Outcome::Written { revision } => Ok(Some(revision)),
                // The conditions make a second attempt safe, but the first may have succeeded.
                Outcome::Conflict { .. } if is_uncertain && is_restored(context, keys).await? => {
                    Ok(None)
                }
                Outcome::Conflict { keys } => Err(conflict(&keys)),
                Outcome::Unsupported => Err(CommandError {
                    kind: Some(FailureKind::Outage),
                    ..CommandError::failure("the member runs an older release")
                }),
            }
        };
        match attempt.await {
            Err(error) if error.kind == Some(FailureKind::Outage) && Instant::now() < deadline => {}
            result => return result,
        }
        is_uncertain = true;
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the keys that have been written or deleted since `revision`, and those of `unchanged` that
/// have another value.
pub async fn changed_since(
    context: &Context,
    keys: &[ReplacedKey],
    unchanged: &[(Bytes, Bytes)],
    revision: i64,
) -> Result<Vec<Bytes>, CommandError> {
    let is_later = |now: &KeyValue| now.mod_revision > revision;
    let has_changed =
        |key: &ReplacedKey, now: Option<KeyValue>| now.map_or(key.is_kept, |it| is_later(&it));
    let mut found = differing(context, keys, |it| &it.key, has_changed).await?;
    let differs = |(_, value): &(Bytes, Bytes), now: Option<KeyValue>| {
        now.is_none_or(|it| is_later(&it) || it.value != value)
    };
    found.extend(differing(context, unchanged, |it| &it.0, differs).await?);
    Ok(found)
}

async fn is_restored(context: &Context, keys: &[ReplacedKey]) -> Result<bool, CommandError> {
    let differs = |key: &ReplacedKey, now: Option<KeyValue>| key.before != now.map(|it| it.value);
    Ok(differing(context, keys, |it| &it.key, differs).await?.is_empty())
}

async fn differing<T>(
    context: &Context,
    items: &[T],
    key_of: fn(&T) -> &Bytes,
    differs: impl Fn(&T, Option<KeyValue>) -> bool,
) -> Result<Vec<Bytes>, CommandError> {
    let mut found = Vec::new();
    for items in items.chunks(OPERATIONS_MAX) {
        let current = read_keys(context, items.iter().map(|it| key_of(it).clone()), 0).await?;
        for (item, now) in items.iter().zip(current) {
            found.extend(differs(item, now).then(|| key_of(item).clone()));
        }
    }
    Ok(found)
}

/// Returns the transaction that undoes the change in `revision`, or `None` if it is too large.
async fn transaction(
    context: &Context,
    keys: &[ReplacedKey],
    revision: i64,
) -> Result<Option<Transaction>, CommandError> {
    let mut transaction = Transaction::new(WriteLimits::of_server(context, keys.len()).await?);
    let fits = keys.iter().all(|ReplacedKey { key, before, lease, is_kept }| {
        let expected_revision = Some(if *is_kept { revision } else { 0 });
        let (key, value, lease) = (key.clone(), before.clone(), *lease);
        transaction.add(&[Write { key, value, lease, expected_revision }])
    });
    Ok(fits.then_some(transaction))
}
