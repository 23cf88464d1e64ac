//! Builds the operations that replicate changes, and writes those that are too large for a guarded
//! transaction.

use bytes::Bytes;

use super::{
    cluster::{Position, is_lease_missing, revision_of},
    migration::{Interruption, Migration},
};
use crate::{
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            etcdserverpb::{
                DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
                response_op::Response,
            },
            mvccpb::KeyValue,
        },
        server_error::ServerErrorKind,
    },
};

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

/// Whether an operation deletes keys.
pub fn is_delete(operation: &RequestOp) -> bool {
    matches!(operation.request, Some(Request::RequestDeleteRange(_)))
}

/// Returns the key that an operation changes.
pub fn key_of(operation: &RequestOp) -> &[u8] {
    match &operation.request {
        Some(Request::RequestPut(put)) => &put.key,
        Some(Request::RequestDeleteRange(delete)) => &delete.key,
        _ => &[],
    }
}

/// Returns the leases of all puts.
pub fn leases_of(operations: &[RequestOp]) -> impl Iterator<Item = i64> {
    operations.iter().filter_map(|operation| match &operation.request {
        Some(Request::RequestPut(put)) if put.lease != 0 => Some(put.lease),
        _ => None,
    })
}

/// Writes operations that exceed the target's request size limit once the position and its guard
/// are added. `position` is checked in a separate request instead, and the operations are split if
/// they are still too large. Returns the target revisions that were created.
pub async fn write_unguarded(
    migration: &Migration<'_>,
    position: &Position,
    operations: Vec<RequestOp>,
) -> Result<Vec<i64>, Interruption> {
    let Migration { target, leases, .. } = migration;
    let mut revisions = Vec::new();
    let mut parts = vec![&operations[..]];
    while let Some(part) = parts.pop() {
        leases.ensure(leases_of(part)).await?;
        let stored = target.position().await?.0.unwrap_or_default();
        if stored.written_at != position.written_at {
            return Err(Interruption::Again);
        }
        let is_too_large = |error: &RpcError| {
            error.is(ServerErrorKind::RequestTooLarge)
                || error.is(ServerErrorKind::TooManyOperations)
        };
        match send(migration, part).await {
            Ok(revision) => revisions.extend(revision),
            Err(error) if is_too_large(&error) && part.len() > 1 => {
                let (low, high) = part.split_at(part.len() / 2);
                parts.extend([high, low]);
            }
            Err(error) if is_too_large(&error) => return Err(too_large(migration, error)),
            Err(error) if is_lease_missing(&error) => {
                leases.forget(leases_of(part));
                parts.push(part);
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(revisions)
}

/// Sends operations in the smallest possible request. Returns the new revision, if there is one.
async fn send(
    migration: &Migration<'_>,
    operations: &[RequestOp],
) -> Result<Option<i64>, RpcError> {
    if let [RequestOp { request: Some(Request::RequestPut(put)) }] = operations {
        let response = migration.target.try_call(put.clone()).await?;
        return Ok(response.header.map(|header| header.revision));
    }
    let request = TxnRequest { success: operations.to_vec(), ..TxnRequest::default() };
    let response = migration.target.try_call(request).await?;
    let has_changed = response.responses.iter().any(|it| match &it.response {
        Some(Response::ResponseDeleteRange(delete)) => delete.deleted > 0,
        _ => true,
    });
    Ok(has_changed.then(|| revision_of(&response)))
}

/// Returns the failure for a change that exceeds the target's request size limit by itself.
pub fn too_large(migration: &Migration<'_>, error: RpcError) -> Interruption {
    let name = migration.target.name();
    let hint = format!("restart the members of {name} with a higher --max-request-bytes");
    Interruption::Failed(CommandError::from(error).with_hint(hint))
}
