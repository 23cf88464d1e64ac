//! Describes a slow RPC for the log. The request is decoded again, so that fast ones pay nothing.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::{
    error::RpcError,
    pb::callboardpb::WriteKeysRequest,
    pb::etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, request_op::Request,
    },
};
use crate::{
    http::chunked::EncodedResponse,
    service::{ApiContext, load::slow_log::SlowRequest},
};

/// Logs the current request. `method` is its gRPC path, and `request` its Protobuf message.
pub fn log(
    api: &ApiContext,
    method: &str,
    request: Bytes,
    result: &Result<EncodedResponse, RpcError>,
    took: Duration,
) {
    let request_bytes = request.len() as u64;
    let operation = match method.strip_prefix("/etcdserverpb.KV/") {
        None if method == "/callboardpb.Batch/WriteKeys" => {
            let first =
                WriteKeysRequest::decode(request).ok().and_then(|it| it.writes.into_iter().next());
            first.map(|it| Request::RequestPut(PutRequest { key: it.key, ..PutRequest::default() }))
        }
        Some("Range") => RangeRequest::decode(request).ok().map(Request::RequestRange),
        Some("Put") => PutRequest::decode(request).ok().map(Request::RequestPut),
        Some("DeleteRange") => {
            DeleteRangeRequest::decode(request).ok().map(Request::RequestDeleteRange)
        }
        Some("Txn") => TxnRequest::decode(request).ok().map(Request::RequestTxn),
        _ => None,
    };
    let (key, range_end) = operation.and_then(first_keys).unwrap_or_default();
    let response_bytes = match result {
        Ok(EncodedResponse::Whole(bytes)) => bytes.len(),
        Ok(EncodedResponse::Chunked(chunks)) => chunks.message_len,
        Err(_) => 0,
    };
    api.monitoring.slow_log.log(&SlowRequest {
        method,
        took,
        key: &key,
        range_end: &range_end,
        request_bytes,
        response_bytes: response_bytes as u64,
        error: result.as_ref().err().map(RpcError::message),
    });
}

/// Returns the key and the range end of an operation, or of a transaction's first one.
fn first_keys(operation: Request) -> Option<(Bytes, Bytes)> {
    match operation {
        Request::RequestRange(range) => Some((range.key, range.range_end)),
        Request::RequestPut(put) => Some((put.key, Bytes::new())),
        Request::RequestDeleteRange(delete) => Some((delete.key, delete.range_end)),
        Request::RequestTxn(txn) => {
            let compared = txn.compare.into_iter().next().map(|it| (it.key, it.range_end));
            let mut operations = txn.success.into_iter().chain(txn.failure);
            operations.find_map(|op| first_keys(op.request?)).or(compared)
        }
    }
}
