//! The wait queue shared by locks and elections, as in etcd's recipes.
//!
//! Each contender writes a key, attached to its lease, under the name of the lock or election. The
//! owner of the oldest key holds the lock or is the leader. The others wait until all keys created
//! before theirs are deleted.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    pb::etcdserverpb::LeaseGrantRequest,
};
use crate::{
    command::{
        Command, CompareResult, CompareTarget, KeyRange, SortOrder, SortTarget, V3Command,
        V3Compare, V3DeleteRange, V3Op, V3Put, V3Range, V3RequestOp, V3Txn,
    },
    service::{
        ApiContext,
        access::{Access, Confirm, StreamAuthorization},
        caller::RequestContext,
        error::RequestError,
        feed::{ChangeFeed, FeedError},
    },
    storage::{
        mvcc::{State, record::KeyRecord, watch::Topic},
        v3::{self, OpOutcome, TxnOutcome, V3Outcome},
    },
    types::{LeaseId, Revision},
};

/// The TTL, in seconds, of the lease granted to a caller that does not supply one.
const SESSION_TTL: i64 = 60;

/// Replaces an error's code with `Unknown`, as etcd does: its recipes use an in-process client,
/// which loses the code. "Too many requests" keeps its code, because clients rely on it to retry.
pub fn without_code(error: impl Into<RpcError>) -> RpcError {
    match error.into() {
        error @ (RpcError::TooManyRequests | RpcError::Unwritable) => error,
        error => error.with_code(Code::Unknown),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContenderKey {
    pub key: Bytes,
    pub created: Revision,
}

/// Returns a contender's key: `name`, a slash and the lease ID in hex. A negative ID gets a minus
/// sign, as in Go.
pub fn contender_key(name: &[u8], LeaseId(id): LeaseId) -> Bytes {
    let sign = if id < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", id.unsigned_abs()).as_bytes()].concat().into()
}

/// Queries the oldest key of a range.
pub fn first_created(keys: KeyRange) -> V3Range {
    V3Range {
        keys,
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..V3Range::default()
    }
}

/// Compares the create revision of a key. Revision 0 matches if the key does not exist.
pub fn compare_created(key: &Bytes, revision: Revision) -> V3Compare {
    V3Compare {
        keys: KeyRange::one(key.clone()),
        result: CompareResult::Equal,
        target: CompareTarget::Create(revision.0 as i64),
    }
}

/// Writes a key that is attached to a lease.
pub fn put(key: &Bytes, value: Bytes, lease: LeaseId) -> V3RequestOp {
    V3RequestOp::Put(V3Put { key: key.clone(), value, lease, ..V3Put::default() })
}

pub fn get(key: &Bytes) -> V3RequestOp {
    V3RequestOp::Range(V3Range { keys: KeyRange::one(key.clone()), ..V3Range::default() })
}

pub fn delete(key: &Bytes) -> V3RequestOp {
    let keys = KeyRange::one(key.clone());
    V3RequestOp::DeleteRange(V3DeleteRange { keys, prev_kv: false })
}

impl RpcHandlers {
    /// Returns the caller's lease, or grants a new one if `lease` is 0.
    pub(super) async fn lease_or_new(
        &self,
        caller: &RequestContext,
        lease: i64,
    ) -> Result<LeaseId, RpcError> {
        if lease != 0 {
            return Ok(LeaseId(lease));
        }
        let request = LeaseGrantRequest { id: 0, ttl: SESSION_TTL };
        Ok(LeaseId(self.lease_grant(caller, request).await?.id))
    }

    /// Proposes a transaction that writes in both branches. Returns its revision and outcome.
    pub(super) async fn write_txn(
        &self,
        caller: &RequestContext,
        txn: V3Txn,
    ) -> Result<(Revision, TxnOutcome), RpcError> {
        let (revision, outcome) = self.change(caller, V3Op::Txn(txn)).await?;
        let V3Outcome::Txn(outcome) = outcome else { unreachable!("the outcome of a transaction") };
        Ok((revision, outcome))
    }

    /// Proposes the transaction that enqueues a contender. Its first operation writes or reads the
    /// contender's key; an optional second one queries the oldest key in the queue.
    ///
    /// Returns a guard unless the second operation shows that the contender is first. The
    /// transaction completes even if the caller disconnects in the meantime; the guard then deletes
    /// the key.
    pub(super) async fn write_contender(
        &self,
        caller: &RequestContext,
        key: Bytes,
        txn: V3Txn,
    ) -> Result<(Revision, TxnOutcome, ContenderKey, Option<ContenderGuard>), RpcError> {
        let (rpcs, caller) = (self.clone(), caller.clone());
        let task = actix::spawn(async move {
            let (revision, outcome) = rpcs.write_txn(&caller, txn).await?;
            let own_key = first_key(outcome.responses.first());
            let created = own_key.map_or(revision, |own_key| own_key.create_revision);
            let oldest = first_key(outcome.responses.get(1));
            let contender = ContenderKey { key, created };
            let guard = oldest
                .is_none_or(|oldest| oldest.create_revision != created)
                .then(|| ContenderGuard::new(&rpcs, contender.clone()));
            Ok((revision, outcome, contender, guard))
        });
        task.await.map_err(|_| RpcError::Stopped)? // the member is shutting down
    }

    /// Authorizes the caller to read all keys under `name`, which is required to wait on them. The
    /// authorization is rechecked during the wait.
    pub(super) async fn authorize_contender(
        &self,
        caller: &RequestContext,
        name: &[u8],
    ) -> Result<StreamAuthorization, RpcError> {
        let keys = KeyRange::children_of(name);
        let user = self.api.require_watch(caller, &keys, Confirm::Always).await?;
        Ok(self.api.stream_authorization(user, Access::Read(keys)))
    }

    /// Waits until no key under `name` is older than the contender's. Returns the revision at which
    /// that was true, or `None` if the contender's own key was deleted. Fails if the caller loses
    /// permission to read the keys.
    pub(super) async fn wait_until_first(
        &self,
        authorization: &StreamAuthorization,
        name: &[u8],
        contender: &ContenderKey,
    ) -> Result<Option<Revision>, RpcError> {
        // The preceding key in the queue. This contender cannot advance until it is deleted.
        let previous_query = V3Range {
            sort_order: SortOrder::Descend,
            max_create_revision: contender.created.0 as i64 - 1,
            ..first_created(KeyRange::children_of(name))
        };
        let exists = |state: &State, key: &[u8]| state.key(key).is_some();
        let mut auth_changes = self.api.published.auth_stamp.subscribe();
        loop {
            self.api.confirm_denial(Confirm::Briefly, || authorization.recheck()).await?;
            let state = self.api.published.state.load_full();
            if !exists(&state, &contender.key) {
                return Ok(None);
            }
            let Some(previous) = first_match(&state, &previous_query) else { break };
            let keys = [Bytes::copy_from_slice(previous.key()), contender.key.clone()];
            let [mut previous, mut own] = keys.map(|key| {
                ChangeFeed::new(&self.api, Topic::Keys(KeyRange::one(key)), state.revision)
            });
            drop(state); // it keeps old versions alive
            let changed = |next| match next {
                Ok(_) | Err(FeedError::Compacted) => Ok(()),
                Err(error) => Err(error),
            };
            tokio::select! {
                next = previous.next() => changed(next)?,
                next = own.next() => changed(next)?,
                Ok(()) = auth_changes.changed() => {} // checked at the start of the loop
                () = self.api.published.disk.unwritable() => return Err(RpcError::Unwritable),
            }
        }
        // The published state may be stale: the contender's key or permission may already be gone.
        self.api.read_index().await?;
        authorization.recheck()?;
        let state = self.api.published.state.load();
        Ok(exists(&state, &contender.key).then_some(state.revision))
    }
}

/// Returns the first key that a query finds.
pub fn first_match(state: &State, range: &V3Range) -> Option<KeyRecord> {
    v3::range(state, range).ok()?.keys.into_iter().next()
}

/// Returns the first key of a range within a transaction.
pub fn first_key(outcome: Option<&OpOutcome>) -> Option<&KeyRecord> {
    match outcome {
        Some(OpOutcome::Range(range)) => range.keys.first(),
        _ => None,
    }
}

/// Deletes a waiting contender's key on drop, so that its successors need not wait for its lease to
/// expire. The member deletes the key on its own behalf, because the caller may have lost
/// permission to do so.
pub struct ContenderGuard {
    /// None once the wait has ended.
    contender: Option<ContenderKey>,
    api: Arc<ApiContext>,
}

impl ContenderGuard {
    pub fn new(rpcs: &RpcHandlers, contender: ContenderKey) -> ContenderGuard {
        ContenderGuard { contender: Some(contender), api: Arc::clone(&rpcs.api) }
    }

    /// Keeps the key.
    pub fn disarm(mut self) {
        self.contender = None;
    }
}

impl Drop for ContenderGuard {
    fn drop(&mut self) {
        let Some(contender) = self.contender.take() else { return };
        // Without a runtime, the process is exiting; the key is deleted when its lease expires.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(release(Arc::clone(&self.api), contender));
    }
}

/// Deletes the key of a contender that has stopped waiting. After several failed attempts,
/// falls back to lease expiry.
async fn release(api: Arc<ApiContext>, ContenderKey { key, created }: ContenderKey) {
    const DELAYS_MS: [u64; 5] = [0, 100, 500, 2000, 5000];
    for delay in DELAYS_MS {
        tokio::time::sleep(Duration::from_millis(delay)).await;
        let op = V3Op::ReleaseContender { key: key.clone(), created };
        match api.propose(Command::V3(V3Command { caller: None, op })).await {
            Ok(_) => return,
            // The waiter was sent to another member, where it may be using the same key.
            Err(RequestError::Unwritable) => break,
            Err(error) => {
                tracing::debug!(%error, "failed to delete the key of a canceled waiter");
            }
        }
    }
    tracing::warn!("the key of a canceled waiter remains until its lease expires");
}

impl RpcHandlers {
    /// Deletes a contender's key, unless it has since been recreated. Returns the revision.
    pub(super) async fn delete_contender(
        &self,
        caller: &RequestContext,
        contender: &ContenderKey,
    ) -> Result<Revision, RpcError> {
        let txn = V3Txn {
            compare: vec![compare_created(&contender.key, contender.created)],
            success: vec![delete(&contender.key)],
            failure: Vec::new(),
        };
        Ok(self.write_txn(caller, txn).await?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_too_many_requests_keeps_its_code() {
        assert_eq!(without_code(RpcError::TooManyRequests).code(), Code::ResourceExhausted);
        for error in [RpcError::EmptyKey, RpcError::NoSpace] {
            let recoded = without_code(error.clone());
            assert_eq!((recoded.code(), recoded.message()), (Code::Unknown, error.message()));
        }
    }

    #[test]
    fn keys_end_with_the_lease_id_in_hex() {
        for (id, expected) in [(0x2f, "n/2f"), (-0x2f, "n/-2f"), (i64::MIN, "n/-8000000000000000")]
        {
            let key = contender_key(b"n", LeaseId(id));
            assert_eq!(key, expected);
            assert!(KeyRange::children_of(b"n").contains(&key));
        }
        assert!(
            !KeyRange::children_of(b"n").contains(b"n0")
                && !KeyRange::children_of(b"n").contains(b"n")
        );
    }
}
