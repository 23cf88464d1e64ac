//! The Lock service. The contender with the oldest key under the lock's name holds the lock.

use bytes::Bytes;

use super::{
    RpcHandlers,
    contender::{compare_created, contender_key, first_created, get, put, without_code},
    error::{Code, RpcError},
    pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};
use crate::{
    command::{KeyRange, V3DeleteRange, V3Op, V3RequestOp, V3Txn},
    service::{caller::RequestContext, limits::RequestClass},
    types::Revision,
};

/// The caller's lease expired while it was waiting.
const SESSION_EXPIRED: RpcError = RpcError::new(Code::Unknown, "mutex: session is expired");

impl RpcHandlers {
    /// Waits until the caller holds the lock. Returns immediately if its lease already holds it.
    pub async fn lock(
        &self,
        caller: &RequestContext,
        request: LockRequest,
    ) -> Result<LockResponse, RpcError> {
        let _permit = self.api.limits.acquire_scoped(RequestClass::Held)?;
        let LockRequest { name, lease } = request;
        let authorization = self.authorize_contender(caller, &name).await.map_err(without_code)?;
        let lease = self.lease_or_new(caller, lease).await.map_err(without_code)?;
        let key = contender_key(&name, lease);
        let first_contender = || V3RequestOp::Range(first_created(KeyRange::children_of(&name)));
        let txn = V3Txn {
            compare: vec![compare_created(&key, Revision(0))],
            success: vec![put(&key, Bytes::new(), lease), first_contender()],
            failure: vec![get(&key), first_contender()],
        };
        let (revision, _, contender, guard) =
            self.write_contender(caller, key.clone(), txn).await.map_err(without_code)?;
        let Some(guard) = guard else {
            return Ok(LockResponse { header: self.header(revision), key });
        };
        let acquired_at =
            self.wait_until_first(&authorization, &name, &contender).await.map_err(without_code)?;
        guard.disarm();
        let revision = acquired_at.ok_or(SESSION_EXPIRED)?;
        Ok(LockResponse { header: self.header(revision), key })
    }

    /// Releases a lock. Succeeds even if the key does not exist.
    pub async fn unlock(
        &self,
        caller: &RequestContext,
        request: UnlockRequest,
    ) -> Result<UnlockResponse, RpcError> {
        if request.key.is_empty() {
            return Err(without_code(RpcError::EmptyKey));
        }
        let op =
            V3Op::DeleteRange(V3DeleteRange { keys: KeyRange::one(request.key), prev_kv: false });
        let (revision, _) = self.change(caller, op).await.map_err(without_code)?;
        Ok(UnlockResponse { header: self.header(revision) })
    }
}
