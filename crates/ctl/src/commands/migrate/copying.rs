//! Syncs the target's keys to the source: writes keys that are missing or differ, and deletes extra
//! ones. This also resumes an interrupted copy.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::poll_immediate, stream::FuturesUnordered};
use prost::Message as _;

use super::{
    cluster::{MERGED_KEY, Position, is_compacted, is_lease_missing, revision_of},
    migration::{Interruption, Migration},
    operations::{delete, leases_of, put, write_unguarded},
    pairs::{self, KeySource},
    status::Phase,
    watch::check_not_compacted,
};
use crate::rpc::{
    api::{etcdserverpb::RequestOp, mvccpb::KeyValue},
    server_error::ServerErrorKind,
};

/// The number of concurrent transactions.
const PARALLEL_TRANSACTIONS: usize = 8;
/// The target transaction size.
const TRANSACTION_BYTES: usize = 256 << 10;

/// Copies all keys as of one source revision. Returns the resulting position. Keys that clients
/// write to the target after its revision `known_until`, or else during the copy, are left for the
/// next merge.
pub async fn copy_keys(
    migration: &Migration<'_>,
    known_until: Option<i64>,
) -> Result<Position, Interruption> {
    let Migration { source, target, status, .. } = migration;
    status.phase.set(Phase::Copying);
    let mut position = Position {
        from: source.id.clone(),
        run: migration.run,
        is_renumbered: true,
        ..Position::default()
    };
    let before = target.position().await?.0.unwrap_or_default();
    let started = position.transaction(&before, Vec::new());
    let response = target.try_call(started).await?;
    if !response.succeeded {
        return Err(Interruption::Again);
    }
    position.written_at = revision_of(&response);
    let baseline = known_until.unwrap_or(position.written_at - 1);
    let copy = KeyCopy {
        position,
        next: RefCell::default(),
        baseline,
        target_revision: Cell::new(baseline + 1),
        is_first_pass: Cell::new(true),
    };
    loop {
        status.keys.set(0);
        let revision = source.revision().await?;
        copy.next.take();
        let mut read_revision = revision;
        loop {
            match copy_from(migration, &copy, read_revision).await {
                Ok(()) => break,
                Err(Interruption::Compacted) => read_revision = source.revision().await?,
                Err(error) => return Err(error),
            }
        }
        let is_first_pass = copy.is_first_pass.replace(false);
        if read_revision != revision {
            // The copied keys are from different revisions, but there is now less left to write.
            migration
                .context
                .note("the source has compacted its history; comparing the keys again");
            continue;
        }
        let mut known_until = target.revision().await?;
        if known_until != copy.target_revision.get() {
            // Clients have written to the target. Merging their changes requires its history.
            match check_not_compacted(target, baseline).await {
                Ok(()) => known_until = baseline,
                Err(Interruption::Compacted) if is_first_pass => continue,
                Err(Interruption::Compacted) => {}
                Err(error) => return Err(error),
            }
        }
        let mut position =
            Position { revision, expected_at: known_until + 1, ..copy.position.clone() };
        let response = target.try_call(position.transaction(&copy.position, Vec::new())).await?;
        if !response.succeeded {
            return Err(Interruption::Again);
        }
        position.written_at = revision_of(&response);
        return Ok(position);
    }
}

/// A copy in progress.
struct KeyCopy {
    /// The stored position, which marks the start of the copy.
    position: Position,
    /// The target revision after which the writes of clients are preserved.
    baseline: i64,
    /// The first key not yet compared.
    next: RefCell<Bytes>,
    /// The target's revision, unless clients have written to it.
    target_revision: Cell<i64>,
    /// Whether no key has been compared twice, so that any newer key at the target is a client's.
    is_first_pass: Cell<bool>,
}

async fn copy_from(
    migration: &Migration<'_>,
    copy: &KeyCopy,
    revision: i64,
) -> Result<(), Interruption> {
    let KeyCopy { baseline, next, is_first_pass, .. } = copy;
    let source = KeySource { cluster: migration.source, revision };
    let target = KeySource { cluster: migration.target, revision: 0 };
    let first = next.borrow().clone();
    pairs::read(source, target, first, async |mut pairs| {
        let mut writes = FuturesUnordered::new();
        let mut batch = Batch::default();
        let end = loop {
            let pair = match pairs.next().await {
                Ok(Some(pair)) => pair,
                Ok(None) => break Ok(()),
                Err(error) if is_compacted(&error) => break Err(Interruption::Compacted),
                Err(error) => break Err(error.into()),
            };
            migration.status.keys.update(|keys| keys + 1);
            next.replace([&pair.key()[..], &[0]].concat().into());
            let is_newer = pair.target.as_ref().is_some_and(|it| it.mod_revision > *baseline);
            if pair.is_equal() || (is_newer && is_first_pass.get()) {
                continue;
            }
            let key = pair.key().clone();
            let operation = match pair.source {
                Some(key_value) => put(key_value),
                None => delete(key),
            };
            // A value near the request limit needs a separate transaction.
            let fits = batch.operations.len() < migration.operations_max
                && batch.bytes + operation.encoded_len() <= TRANSACTION_BYTES;
            if fits || batch.operations.is_empty() {
                batch.add(operation);
                continue;
            }
            let full = std::mem::take(&mut batch);
            batch.add(operation);
            if writes.len() == PARALLEL_TRANSACTIONS {
                writes.next().await.unwrap_or(Ok(()))?;
            }
            writes.push(write(migration, copy, full));
            // Polling sends the request.
            if let Some(Some(written)) = poll_immediate(writes.next()).await {
                written?;
            }
        };
        if !batch.operations.is_empty() {
            writes.push(write(migration, copy, batch));
        }
        while let Some(written) = writes.next().await {
            written?;
        }
        end
    })
    .await
}

#[derive(Default)]
struct Batch {
    operations: Vec<RequestOp>,
    bytes: usize,
}

impl Batch {
    fn add(&mut self, operation: RequestOp) {
        self.bytes += operation.encoded_len();
        self.operations.push(operation);
    }
}

/// Writes keys that no other transaction writes, so it is safe to retry.
async fn write(
    migration: &Migration<'_>,
    copy: &KeyCopy,
    batch: Batch,
) -> Result<(), Interruption> {
    let count = batch.operations.len() as u64;
    let leases: Vec<i64> = leases_of(&batch.operations).collect();
    let mut request = copy.position.guard(batch.operations);
    request.success.push(put(KeyValue { key: MERGED_KEY, ..KeyValue::default() }));
    let revisions = loop {
        migration.leases.ensure(leases.iter().copied()).await?;
        match migration.target.call(request.clone()).await {
            Ok(response) if response.succeeded => break 1,
            // Another process has started writing to the target.
            Ok(_) => return Err(Interruption::Again),
            Err(error) if is_lease_missing(&error) => migration.leases.forget(leases.clone()),
            Err(error) if error.is(ServerErrorKind::RequestTooLarge) => {
                request.success.pop();
                break write_unguarded(migration, &copy.position, request.success).await?.len();
            }
            Err(error) => return Err(error.into()),
        }
    };
    copy.target_revision.update(|revision| revision + revisions as i64);
    migration.status.written.update(|written| written + count);
    Ok(())
}
