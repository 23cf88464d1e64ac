//! Converts etcd's request messages to commands, and outcomes to its response messages.

use super::{
    error::{Code, RpcError},
    pb::{
        KeyValue,
        etcdserverpb::{
            self as pb, RangeResponse, ResponseHeader, ResponseOp, TxnResponse, compare,
            range_request, request_op::Request, response_op::Response,
        },
    },
};
use crate::{
    command::{
        CompareResult, CompareTarget, KeyRange, SortOrder, SortTarget, V3Compare, V3DeleteRange,
        V3Put, V3Range, V3RequestOp, V3Txn,
    },
    storage::{
        mvcc::record::KeyRecord,
        v3::{OpOutcome, RangeOutcome, TxnOutcome},
    },
    types::{LeaseId, Revision},
};

/// Converts a range request that [`super::check`] has accepted.
pub fn range(request: pb::RangeRequest) -> V3Range {
    V3Range {
        sort_order: match request.sort_order() {
            range_request::SortOrder::None => SortOrder::None,
            range_request::SortOrder::Ascend => SortOrder::Ascend,
            range_request::SortOrder::Descend => SortOrder::Descend,
        },
        sort_target: match request.sort_target() {
            range_request::SortTarget::Key => SortTarget::Key,
            range_request::SortTarget::Version => SortTarget::Version,
            range_request::SortTarget::Create => SortTarget::Create,
            range_request::SortTarget::Mod => SortTarget::Mod,
            range_request::SortTarget::Value => SortTarget::Value,
        },
        keys: KeyRange { key: request.key, range_end: request.range_end },
        limit: request.limit,
        revision: request.revision,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    }
}

/// Converts a put request that [`super::check`] has accepted.
pub fn put(request: pb::PutRequest) -> V3Put {
    let pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    V3Put { key, value, lease: LeaseId(lease), prev_kv, ignore_value, ignore_lease }
}

/// Converts a deletion request that [`super::check`] has accepted.
pub fn delete_range(request: pb::DeleteRangeRequest) -> V3DeleteRange {
    let pb::DeleteRangeRequest { key, range_end, prev_kv } = request;
    V3DeleteRange { keys: KeyRange { key, range_end }, prev_kv }
}

/// Converts a transaction that [`super::check`] has accepted. Fails if a comparison is invalid.
pub fn txn(request: pb::TxnRequest) -> Result<V3Txn, RpcError> {
    Ok(V3Txn {
        compare: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: request.success.into_iter().filter_map(op).collect::<Result<_, _>>()?,
        failure: request.failure.into_iter().filter_map(op).collect::<Result<_, _>>()?,
    })
}

fn op(op: pb::RequestOp) -> Option<Result<V3RequestOp, RpcError>> {
    Some(match op.request? {
        Request::RequestRange(request) => Ok(V3RequestOp::Range(range(request))),
        Request::RequestPut(request) => Ok(V3RequestOp::Put(put(request))),
        Request::RequestDeleteRange(request) => Ok(V3RequestOp::DeleteRange(delete_range(request))),
        Request::RequestTxn(request) => txn(request).map(V3RequestOp::Txn),
    })
}

fn compare(compare: pb::Compare) -> Result<V3Compare, RpcError> {
    use compare::{CompareResult as PbResult, CompareTarget as PbTarget, TargetUnion as Operand};
    const UNKNOWN: RpcError = RpcError::new(Code::InvalidArgument, "etcdserver: invalid compare");
    let number = |operand: Option<i64>| operand.unwrap_or(0);
    let operand = compare.target_union;
    let target = match PbTarget::try_from(compare.target).map_err(|_| UNKNOWN)? {
        PbTarget::Version => CompareTarget::Version(number(match operand {
            Some(Operand::Version(operand)) => Some(operand),
            _ => None,
        })),
        PbTarget::Create => CompareTarget::Create(number(match operand {
            Some(Operand::CreateRevision(operand)) => Some(operand),
            _ => None,
        })),
        PbTarget::Mod => CompareTarget::Mod(number(match operand {
            Some(Operand::ModRevision(operand)) => Some(operand),
            _ => None,
        })),
        PbTarget::Lease => CompareTarget::Lease(number(match operand {
            Some(Operand::Lease(operand)) => Some(operand),
            _ => None,
        })),
        PbTarget::Value => CompareTarget::Value(match operand {
            Some(Operand::Value(operand)) => operand,
            _ => bytes::Bytes::new(),
        }),
    };
    let result = match PbResult::try_from(compare.result).map_err(|_| UNKNOWN)? {
        PbResult::Equal => CompareResult::Equal,
        PbResult::Greater => CompareResult::Greater,
        PbResult::Less => CompareResult::Less,
        PbResult::NotEqual => CompareResult::NotEqual,
    };
    let keys = KeyRange { key: compare.key, range_end: compare.range_end };
    Ok(V3Compare { keys, result, target })
}

pub fn range_response(header: Option<ResponseHeader>, outcome: RangeOutcome) -> RangeResponse {
    let to_key_value: fn(KeyRecord) -> KeyValue =
        if outcome.keys_only { KeyValue::KeyOnly } else { KeyValue::Stored };
    RangeResponse {
        header,
        kvs: outcome.keys.into_iter().map(to_key_value).collect(),
        more: outcome.more,
        count: outcome.count as i64,
    }
}

pub fn txn_response(header: Option<ResponseHeader>, outcome: TxnOutcome) -> TxnResponse {
    TxnResponse {
        header,
        succeeded: outcome.succeeded,
        responses: outcome.responses.into_iter().map(response_op).collect(),
    }
}

/// As in etcd, the headers inside a transaction response contain only a revision, and the header of
/// a nested transaction is empty.
fn response_op(outcome: OpOutcome) -> ResponseOp {
    let header = |revision: Revision| {
        Some(ResponseHeader { revision: revision.0 as i64, ..ResponseHeader::default() })
    };
    let response = match outcome {
        OpOutcome::Range(outcome) => {
            Response::ResponseRange(range_response(header(outcome.revision), outcome))
        }
        OpOutcome::Put(revision, prev) => Response::ResponsePut(pb::PutResponse {
            header: header(revision),
            prev_kv: prev.map(KeyValue::Stored),
        }),
        OpOutcome::DeleteRange(revision, deleted, prev) => {
            Response::ResponseDeleteRange(pb::DeleteRangeResponse {
                header: header(revision),
                deleted: deleted as i64,
                prev_kvs: prev.into_iter().map(KeyValue::Stored).collect(),
            })
        }
        OpOutcome::Txn(outcome) => {
            Response::ResponseTxn(txn_response(Some(ResponseHeader::default()), outcome))
        }
    };
    ResponseOp { response: Some(response) }
}
