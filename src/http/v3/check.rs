//! Stateless request validation: the same checks as etcd, in the same order.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;

use super::{
    error::RpcError,
    pb::etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
    },
};

pub fn range(request: &RangeRequest) -> Result<(), RpcError> {
    if request.key.is_empty() {
        return Err(RpcError::EmptyKey);
    }
    let is_known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if is_known { Ok(()) } else { Err(RpcError::InvalidSortOption) }
}

pub fn put(request: &PutRequest) -> Result<(), RpcError> {
    if request.key.is_empty() {
        return Err(RpcError::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(RpcError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(RpcError::LeaseProvided);
    }
    Ok(())
}

/// Checks a deletion request.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), RpcError> {
    if request.key.is_empty() { Err(RpcError::EmptyKey) } else { Ok(()) }
}

/// Checks a transaction. Each operation list is limited to `ops_max` entries, minus those of the
/// enclosing transactions. Unlike in etcd, an outermost list of only [plain writes](plain_value_bytes) may
/// have `plain_ops_max` entries.
pub fn txn(request: &TxnRequest, ops_max: usize, plain_ops_max: usize) -> Result<(), RpcError> {
    operations(request, ops_max, plain_ops_max)?;
    puts_and_deletes(&request.success)?;
    puts_and_deletes(&request.failure)?;
    Ok(())
}

/// Returns the size of the values in a list, if it has only plain writes. These cost one
/// lookup each, and neither copy nor return a stored value.
pub fn plain_value_bytes(list: &[RequestOp]) -> Option<usize> {
    let bytes = list.iter().map(|op| match op.request.as_ref()? {
        Request::RequestPut(put) if !put.prev_kv && !put.ignore_value => Some(put.value.len()),
        Request::RequestDeleteRange(delete) if !delete.prev_kv && delete.range_end.is_empty() => {
            Some(0)
        }
        _ => None,
    });
    bytes.sum()
}

fn operations(request: &TxnRequest, ops_max: usize, plain_ops_max: usize) -> Result<(), RpcError> {
    let counted_len = |list: &[RequestOp]| {
        let is_long = list.len() > ops_max && list.len() <= plain_ops_max;
        if is_long && plain_value_bytes(list).is_some() { ops_max } else { list.len() }
    };
    let longest_list =
        request.compare.len().max(counted_len(&request.success)).max(counted_len(&request.failure));
    if longest_list > ops_max {
        return Err(RpcError::TooManyOps);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(RpcError::EmptyKey);
    }
    request.success.iter().chain(&request.failure).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete_range(request),
        Some(Request::RequestTxn(request)) => operations(request, ops_max - longest_list, 0),
        None => Err(RpcError::KeyNotFound),
    })
}

/// Returns the keys that a list of operations puts and those that it deletes. Fails if a key is put
/// twice, or both put and deleted. The two branches of a transaction may use the same keys.
fn puts_and_deletes(list: &[RequestOp]) -> Result<(BTreeSet<&Bytes>, Intervals<'_>), RpcError> {
    let mut deleted = Intervals::default();
    for op in list {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            deleted.add_range(&delete.key, &delete.range_end);
        }
    }
    let mut puts: BTreeSet<&Bytes> = BTreeSet::new();
    for op in list {
        let Some(Request::RequestTxn(inner)) = &op.request else { continue };
        let (then_puts, then_deleted) = puts_and_deletes(&inner.success)?;
        let (else_puts, else_deleted) = puts_and_deletes(&inner.failure)?;
        if then_puts.iter().chain(&else_puts).any(|key| puts.contains(key) || deleted.contains(key))
        {
            return Err(RpcError::DuplicateKey);
        }
        puts.extend(then_puts);
        puts.extend(else_puts);
        deleted.merge(then_deleted);
        deleted.merge(else_deleted);
    }
    for op in list {
        if let Some(Request::RequestPut(put)) = &op.request
            && (deleted.contains(&put.key) || !puts.insert(&put.key))
        {
            return Err(RpcError::DuplicateKey);
        }
    }
    Ok((puts, deleted))
}

/// A set of keys, stored as disjoint ranges and single keys. As in etcd, a range end of one zero
/// byte is not treated as unbounded here.
#[derive(Default)]
struct Intervals<'a> {
    /// Maps each range's start (inclusive) to its end (exclusive).
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
    keys: BTreeSet<&'a [u8]>,
}

impl<'a> Intervals<'a> {
    fn add_range(&mut self, key: &'a [u8], end: &'a [u8]) {
        if end.is_empty() {
            self.keys.insert(key);
        } else if key < end {
            self.insert(key, end);
        }
    }

    fn insert(&mut self, mut from: &'a [u8], mut to: &'a [u8]) {
        if let Some((&before, &end)) = self.ranges.range(..=from).next_back()
            && end >= from
        {
            (from, to) = (before, to.max(end));
        }
        let overlapping = (Bound::Included(from), Bound::Included(to));
        let merged: Vec<&[u8]> =
            self.ranges.range::<[u8], _>(overlapping).map(|(&at, _)| at).collect();
        for at in merged {
            to = to.max(self.ranges.remove(at).unwrap_or(to));
        }
        self.ranges.insert(from, to);
    }

    fn merge(&mut self, other: Intervals<'a>) {
        self.keys.extend(other.keys);
        for (from, to) in other.ranges {
            self.insert(from, to);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
            || self.ranges.range(..=key).next_back().is_some_and(|(_, &to)| key < to)
    }
}
