//! The `Batch` service, which changes many keys in one revision. These RPCs are a Callboard
//! extension.
//!
//! A batch is logged as an ordinary transaction, which every release can apply. It may be longer
//! than `max-txn-ops` because it has no ranges, so each operation costs one lookup.

use std::collections::BTreeSet;

use prost::Message as _;

use super::{
    RpcHandlers, check, convert,
    error::RpcError,
    pb::{
        callboardpb::{
            GetWriteLimitsRequest, GetWriteLimitsResponse, KeyConflict, KeyWrite, WriteKeysRequest,
            WriteKeysResponse,
        },
        etcdserverpb::PutRequest,
    },
};
use crate::{
    command::{
        CompareResult, CompareTarget, KeyRange, V3Compare, V3DeleteRange, V3Op, V3RequestOp, V3Txn,
    },
    service::{access::Confirm, caller::RequestContext},
    storage::v3::V3Outcome,
};

impl RpcHandlers {
    /// Returns the maximum number of keys in a batch.
    pub fn batch_keys_max(&self) -> usize {
        self.api.settings.max_batch_keys.max(self.api.settings.max_txn_ops)
    }

    /// Returns the limits of [`Self::write_keys`].
    pub async fn get_write_limits(
        &self,
        caller: &RequestContext,
        _request: GetWriteLimitsRequest,
    ) -> Result<GetWriteLimitsResponse, RpcError> {
        self.api.require_user(caller, Confirm::IfPossible).await?;
        let number = |limit: usize| limit.try_into().unwrap_or(i64::MAX);
        Ok(GetWriteLimitsResponse {
            header: self.header_now(),
            keys_max: number(self.batch_keys_max()),
            bytes_max: number(self.api.settings.max_request_bytes),
        })
    }

    /// Changes keys in one revision and in the order of the request, if all conditions hold.
    pub async fn write_keys(
        &self,
        caller: &RequestContext,
        request: WriteKeysRequest,
    ) -> Result<WriteKeysResponse, RpcError> {
        if request.writes.len() > self.batch_keys_max() {
            return Err(RpcError::TooManyOps);
        }
        self.check_size(request.encoded_len())?;
        self.api.monitoring.metrics.mvcc_txns.inc();
        let writes = request.writes;
        let op = V3Op::Txn(transaction(&writes)?);
        let (revision, outcome) = self.change(caller, op).await?;
        let V3Outcome::Txn(outcome) = outcome else { unreachable!("the outcome of a transaction") };
        let conflicts = if outcome.succeeded { Vec::new() } else { self.conflicts(writes) };
        Ok(WriteKeysResponse {
            header: self.header(revision),
            succeeded: outcome.succeeded,
            conflicts,
        })
    }

    /// Returns the conditions that fail now, in key order. Reading them in the transaction would put
    /// a third copy of each key into the log.
    fn conflicts(&self, writes: Vec<KeyWrite>) -> Vec<KeyConflict> {
        let state = self.api.published.state.load();
        let conditions = writes.into_iter().filter(|it| it.conditional).map(|write| KeyConflict {
            mod_revision: state.key(&write.key).map_or(0, |it| it.mod_revision.0 as i64),
            expected_revision: write.mod_revision,
            key: write.key,
        });
        let mut conflicts: Vec<_> =
            conditions.filter(|it| it.mod_revision != it.expected_revision).collect();
        conflicts.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        conflicts
    }
}

/// Validates writes, and converts them.
fn transaction(writes: &[KeyWrite]) -> Result<V3Txn, RpcError> {
    let keys: BTreeSet<_> = writes.iter().map(|write| &write.key).collect();
    if keys.first().is_none_or(|first| first.is_empty()) {
        return Err(RpcError::EmptyKey);
    }
    if keys.len() < writes.len() {
        return Err(RpcError::DuplicateKey);
    }
    let mut txn = V3Txn::default();
    for write in writes {
        let keys = || KeyRange::one(write.key.clone());
        if write.conditional {
            let target = CompareTarget::Mod(write.mod_revision);
            txn.compare.push(V3Compare { keys: keys(), result: CompareResult::Equal, target });
        }
        txn.success.push(if write.delete {
            V3RequestOp::DeleteRange(V3DeleteRange { keys: keys(), prev_kv: false })
        } else {
            let KeyWrite { key, value, lease, ignore_lease, .. } = write.clone();
            let put = PutRequest { key, value, lease, ignore_lease, ..PutRequest::default() };
            check::put(&put)?;
            V3RequestOp::Put(convert::put(put))
        });
    }
    Ok(txn)
}
