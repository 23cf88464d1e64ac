//! Syncs the target's keys to the source: writes keys that are missing or differ, and deletes extra
//! ones. This also resumes an interrupted copy.

use std::cell::RefCell;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::poll_immediate, stream::FuturesUnordered};
use prost::Message as _;

use super::{
    Interruption, Migration,
    cluster::{Position, is_compacted, revision_of},
    pairs::{self, KeySource},
    status::Phase,
};
use crate::rpc::{
    api::{
        etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, request_op::Request},
        mvccpb::KeyValue,
    },
    server_error::ServerErrorKind,
};

/// The number of concurrent transactions.
const PARALLEL_TRANSACTIONS: usize = 8;
/// The target transaction size.
const TRANSACTION_BYTES: usize = 256 << 10;

/// Copies all keys as of one source revision. Returns the resulting position.
pub async fn copy_keys(migration: &Migration<'_>) -> Result<Position, Interruption> {
    let Migration { source, target, status, .. } = migration;
    status.phase.set(Phase::Copying);
    let mut position =
        Position { from: source.id.clone(), run: migration.run, ..Position::default() };
    let before = target.position().await?.0.unwrap_or_default();
    let started = position.transaction(&before, Vec::new());
    let response = target.try_call(started).await?;
    if !response.succeeded {
        return Err(Interruption::Again);
    }
    position.written_at = revision_of(&response);
    loop {
        status.keys.set(0);
        let revision = source.revision().await?;
        // The first key not yet compared.
        let next = RefCell::new(Bytes::new());
        let mut read_revision = revision;
        loop {
            let copied = copy_from(migration, &position, read_revision, &next).await;
            match copied {
                Ok(()) => break,
                Err(Interruption::Compacted) => read_revision = source.revision().await?,
                Err(error) => return Err(error),
            }
        }
        if read_revision == revision {
            let before = position.clone();
            position.revision = revision;
            position.expected_at = target.revision().await? + 1;
            let finished = position.transaction(&before, Vec::new());
            let response = target.try_call(finished).await?;
            if !response.succeeded {
                return Err(Interruption::Again);
            }
            position.written_at = revision_of(&response);
            return Ok(position);
        }
        // The copied keys are from different revisions, but there is now less left to write.
        migration.context.note("the source has compacted its history; comparing the keys again");
    }
}

async fn copy_from(
    migration: &Migration<'_>,
    position: &Position,
    revision: i64,
    next: &RefCell<Bytes>,
) -> Result<(), Interruption> {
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
            if pair.is_equal() {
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
            writes.push(write(migration, position, full));
            // Polling sends the request.
            if let Some(Some(written)) = poll_immediate(writes.next()).await {
                written?;
            }
        };
        if !batch.operations.is_empty() {
            writes.push(write(migration, position, batch));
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
    position: &Position,
    batch: Batch,
) -> Result<(), Interruption> {
    let count = batch.operations.len() as u64;
    let leases: Vec<i64> = leases_of(&batch.operations).collect();
    let request = position.guard(batch.operations);
    loop {
        migration.leases.ensure(leases.iter().copied()).await?;
        match migration.target.call(request.clone()).await {
            Ok(response) if response.succeeded => break,
            // Another process has started writing to the target.
            Ok(_) => return Err(Interruption::Again),
            Err(error) if is_lease_missing(&error) => migration.leases.forget(leases.clone()),
            Err(error) => return Err(error.into()),
        }
    }
    migration.status.written.update(|written| written + count);
    Ok(())
}

/// Returns the leases of all puts.
pub fn leases_of(operations: &[RequestOp]) -> impl Iterator<Item = i64> {
    operations.iter().filter_map(|operation| match &operation.request {
        Some(Request::RequestPut(put)) if put.lease != 0 => Some(put.lease),
        _ => None,
    })
}

/// Whether a request failed because one of its leases does not exist on the server.
pub fn is_lease_missing(error: &crate::rpc::RpcError) -> bool {
    error.is(ServerErrorKind::LeaseNotFound)
}

/// Returns the operation that writes a key as it is.
pub fn put(key_value: KeyValue) -> RequestOp {
    let KeyValue { key, value, lease, .. } = key_value;
    let put = PutRequest { key, value, lease, ..PutRequest::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

/// Returns the operation that deletes one key.
pub fn delete(key: Bytes) -> RequestOp {
    delete_range(key, Bytes::new())
}

/// Returns the operation that deletes a range of keys.
pub fn delete_range(key: Bytes, range_end: Bytes) -> RequestOp {
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
}
