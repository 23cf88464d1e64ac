//! Describes a slow RPC for the log. Its first keys are read from the encoded request, so that fast
//! RPCs pay nothing, and one that was rejected for its length is not decoded.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::{
    error::RpcError,
    lists::{BRANCHES, COMPARE, DEPTH_MAX, NESTED_TXN, fields, list},
    pb::etcdserverpb::Compare,
};
use crate::{
    http::chunked::EncodedResponse,
    service::{ApiContext, load::slow_log::SlowRequest},
};

/// Logs the current request. `method` is its gRPC path, and `request` its Protobuf message.
pub fn log(
    api: &ApiContext,
    method: &str,
    request: &[u8],
    result: &Result<EncodedResponse, RpcError>,
    took: Duration,
) {
    let request_bytes = request.len() as u64;
    let keys = match method.strip_prefix("/etcdserverpb.KV/") {
        None if method == "/callboardpb.Batch/WriteKeys" => {
            list(request, 1).next().map(|write| keys_of(write, false))
        }
        Some("Range" | "DeleteRange") => Some(keys_of(request, true)),
        Some("Put") => Some(keys_of(request, false)),
        Some("Txn") => first_keys(request, 0),
        _ => None,
    };
    let (key, range_end) = keys.unwrap_or_default();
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

/// Returns the key and the range end of an operation. They are the first fields of its message.
fn keys_of(operation: &[u8], is_range: bool) -> (Bytes, Bytes) {
    let field = |number| Bytes::copy_from_slice(list(operation, number).last().unwrap_or_default());
    (field(1), if is_range { field(2) } else { Bytes::new() })
}

/// Returns the key and the range end of a transaction's first operation, or else of its first condition.
fn first_keys(txn: &[u8], depth: usize) -> Option<(Bytes, Bytes)> {
    /// The number of `RequestOp.request_put`.
    const PUT: u32 = 2;
    let mut operations = BRANCHES.into_iter().flat_map(|branch| list(txn, branch));
    let of_operation = operations.find_map(|operation| match fields(operation).next()?.ok()? {
        (NESTED_TXN, _) if depth == DEPTH_MAX => None,
        (NESTED_TXN, nested) => first_keys(nested, depth + 1),
        (number, request) => Some(keys_of(request, number != PUT)),
    });
    of_operation.or_else(|| {
        let compare = Compare::decode(list(txn, COMPARE).next()?).ok()?;
        Some((compare.key, compare.range_end))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::pb::etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
    };

    #[test]
    fn a_transaction_is_described_by_its_first_keys() {
        let (key, range_end) = (|| Bytes::from("a"), || Bytes::from("b"));
        let put = PutRequest { key: key(), value: "secret".into(), ..<_>::default() };
        let range = RangeRequest { key: key(), range_end: range_end(), ..<_>::default() };
        let delete = DeleteRangeRequest { key: key(), range_end: range_end(), prev_kv: true };
        let txn = |request| TxnRequest {
            compare: vec![Compare { key: "c".into(), ..<_>::default() }],
            failure: vec![RequestOp { request }],
            ..<_>::default()
        };
        for (request, key, range_end) in [
            (None, "c", ""),
            (Some(Request::RequestPut(put)), "a", ""),
            (Some(Request::RequestRange(range)), "a", "b"),
            (Some(Request::RequestTxn(txn(Some(Request::RequestDeleteRange(delete))))), "a", "b"),
        ] {
            let keys = first_keys(&txn(request).encode_to_vec(), 0);
            assert_eq!(keys, Some((key.into(), range_end.into())));
        }
    }
}
