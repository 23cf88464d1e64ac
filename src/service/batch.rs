//! Changes many keys in one revision, for `PATCH` and the `Batch` RPCs.
//!
//! A batch is logged as an ordinary transaction, which every release can apply. It may be longer
//! than `max-txn-ops` because it has no ranges, so each operation costs one lookup.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{ApiContext, caller::RequestContext, keys::KeyError, sizes};
use crate::{
    command::{
        CompareResult, CompareTarget, KeyRange, V3Compare, V3DeleteRange, V3Op, V3Put, V3RequestOp,
        V3Txn,
    },
    storage::v3::V3Outcome,
    types::{ConnectionId, LeaseId, Revision},
};

/// The change to one key of a batch.
#[derive(Debug, Default)]
pub struct KeyWrite {
    pub key: Bytes,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    pub lease: LeaseId,
    /// Whether the key keeps its present lease.
    pub keeps_lease: bool,
    /// The mod revision that the key must have; 0 if it must not exist.
    pub mod_revision: Option<i64>,
}

impl KeyWrite {
    /// Returns the size that counts toward `--max-request-bytes`.
    pub fn size(&self) -> usize {
        let value = self.value.as_deref().map_or(sizes::number(true), sizes::bytes);
        let lease = sizes::number(self.lease.0) + sizes::number(self.keeps_lease);
        let condition =
            self.mod_revision.map_or(0, |revision| sizes::number(true) + sizes::number(revision));
        sizes::nested(sizes::bytes(&self.key) + value + lease + condition)
    }
}

/// A condition that has failed.
#[derive(Debug)]
pub struct KeyConflict {
    pub key: Bytes,
    pub expected_revision: i64,
    /// 0 if the key does not exist.
    pub mod_revision: i64,
}

/// The result of a batch.
#[derive(Debug)]
pub struct BatchOutcome {
    /// The revision of the store afterwards.
    pub revision: Revision,
    /// False if a condition has failed, and nothing was changed.
    pub succeeded: bool,
    /// The conditions that still fail after a failed batch, in key order.
    pub conflicts: Vec<KeyConflict>,
}

impl ApiContext {
    /// Returns the maximum number of keys in a batch.
    pub(crate) fn batch_keys_max(&self) -> usize {
        self.settings.max_batch_keys.max(self.settings.max_txn_ops)
    }

    /// Changes keys in one revision and in the given order, if all conditions hold.
    pub(crate) async fn write_keys(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        writes: Vec<KeyWrite>,
    ) -> Result<BatchOutcome, KeyError> {
        if writes.len() > self.batch_keys_max() {
            return Err(KeyError::TooManyKeys);
        }
        self.check_size(writes.iter().map(KeyWrite::size).sum())?;
        self.monitoring.metrics.mvcc_txns.inc();
        let op = V3Op::Txn(transaction(&writes)?);
        let (revision, outcome) = self.write(caller, connection, op).await?;
        let V3Outcome::Txn(outcome) = outcome else { unreachable!("the outcome of a transaction") };
        let conflicts = if outcome.succeeded { Vec::new() } else { self.conflicts(writes) };
        Ok(BatchOutcome { revision, succeeded: outcome.succeeded, conflicts })
    }

    /// Returns the conditions that fail now, in key order. Reading them in the transaction would put
    /// a third copy of each key into the log.
    fn conflicts(&self, writes: Vec<KeyWrite>) -> Vec<KeyConflict> {
        let state = self.published.state.load();
        let conflict = |write: KeyWrite| {
            let expected_revision = write.mod_revision?;
            let mod_revision = state.key(&write.key).map_or(0, |key| key.mod_revision.0 as i64);
            let conflict = KeyConflict { key: write.key, expected_revision, mod_revision };
            (mod_revision != expected_revision).then_some(conflict)
        };
        let mut conflicts: Vec<_> = writes.into_iter().filter_map(conflict).collect();
        conflicts.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        conflicts
    }
}

/// Validates writes, and converts them.
fn transaction(writes: &[KeyWrite]) -> Result<V3Txn, KeyError> {
    let keys: BTreeSet<_> = writes.iter().map(|write| &write.key).collect();
    if keys.first().is_none_or(|first| first.is_empty()) {
        return Err(KeyError::EmptyKey);
    }
    if keys.len() < writes.len() {
        return Err(KeyError::DuplicateKey);
    }
    let mut txn = V3Txn::default();
    for write in writes {
        let keys = || KeyRange::one(write.key.clone());
        if let Some(revision) = write.mod_revision {
            let target = CompareTarget::Mod(revision);
            txn.compare.push(V3Compare { keys: keys(), result: CompareResult::Equal, target });
        }
        txn.success.push(match &write.value {
            None => V3RequestOp::DeleteRange(V3DeleteRange { keys: keys(), prev_kv: false }),
            Some(_) if write.keeps_lease && write.lease.0 != 0 => {
                return Err(KeyError::LeaseProvided);
            }
            Some(value) => V3RequestOp::Put(V3Put {
                key: write.key.clone(),
                value: value.clone(),
                lease: write.lease,
                ignore_lease: write.keeps_lease,
                ..V3Put::default()
            }),
        });
    }
    Ok(txn)
}
