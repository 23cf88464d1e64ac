//! Authorizes watches, and ends those whose client has lost the permission.
//!
//! Patroni, etcd3gw and other clients ignore the field `canceled`, so a stream that has no watch
//! left also ends with the error.

use super::{
    super::{responses, watcher::Watch},
    WatchStream,
};
use crate::{
    audit_log::AuditedOperation,
    command::KeyRange,
    http::v3::{
        audit::Auditable as _,
        error::{Code, RpcError},
        pb::etcdserverpb::WatchCreateRequest,
    },
    service::{
        access::{AccessError, Confirm},
        auth::VerifiedUser,
    },
};

impl WatchStream {
    /// Authorizes a new watch, and returns its user.
    pub(super) async fn authorize_create(
        &self,
        keys: &KeyRange,
    ) -> Result<Option<VerifiedUser>, AccessError> {
        // A denial that cannot be confirmed ends the stream, which must not affect other watches.
        let confirm = if self.watches.is_empty() {
            self.api().confirmation_for(&self.caller)
        } else {
            Confirm::IfPossible
        };
        self.api().require_watch(&self.caller, keys, confirm).await
    }

    /// Responds to a create request that was not authorized.
    pub(super) async fn deny_create(
        &mut self,
        request: &WatchCreateRequest,
        error: AccessError,
    ) -> Result<(), RpcError> {
        if matches!(error, AccessError::Failed(_)) {
            // etcd's Go client would not retry after "no leader" or "too many requests".
            return Err(RpcError::Timeout);
        }
        let error = self.denial.insert(error.into());
        self.rpcs.audit_rejected_watch(&self.caller, error, || request.operation());
        self.sender.send_canceled(responses::rejected(self.rpcs.header_now()), error).await
    }

    /// Returns whether a watch may still read its keys. If not, it is canceled.
    pub(super) async fn is_authorized(&mut self, tag: u64) -> Result<bool, RpcError> {
        self.reauthorize_all().await?;
        Ok(self.watches.contains_key(&tag))
    }

    /// Reauthorizes the watches if users or roles have changed, and cancels those that may no
    /// longer read their keys.
    pub(super) async fn reauthorize_all(&mut self) -> Result<(), RpcError> {
        while self.auth_revision != self.api().auth_revision() {
            self.dissolve_group();
            if !self.find_revoked().is_empty() {
                // A member that is behind may be applying a revocation that has been undone.
                self.api().wait_for_auth_state(Confirm::Briefly).await?;
                Box::pin(self.cancel_revoked()).await?;
            }
        }
        Ok(())
    }

    /// Returns the tags of the watches that may not read their keys, with the reasons.
    fn find_revoked(&mut self) -> Vec<(u64, RpcError)> {
        let api = &self.rpcs.api;
        self.auth_revision = api.auth_revision();
        let check = |watch: &Watch| api.reauthorize_watch(watch.user.as_ref(), &watch.keys);
        self.watches
            .iter()
            .filter_map(|(tag, watch)| Some((*tag, check(watch).err()?.into())))
            .collect()
    }

    async fn cancel_revoked(&mut self) -> Result<(), RpcError> {
        let revoked = self.find_revoked();
        // etcd's Go client discards the reason for a cancellation. After `Unavailable`, it logs in
        // and creates its watches again, and reports the reason if that fails.
        let must_reconnect = self.caller.is_go_client && revoked.len() == self.watches.len();
        for (tag, error) in revoked {
            let Some(Watch { keys, watch_id, .. }) = self.watches.get(&tag).map(Box::as_ref) else {
                continue;
            };
            let operation =
                || AuditedOperation::rejections_only("watch").range(&keys.key, &keys.range_end);
            self.rpcs.audit_rejected_watch(&self.caller, &error, operation);
            let canceled = responses::canceled(self.rpcs.header_now(), *watch_id);
            self.remove(tag);
            if !must_reconnect {
                self.sender.send_canceled(canceled, &error).await?;
            }
            if self.watches.is_empty() {
                return Err(if must_reconnect {
                    error.with_code(Code::Unavailable)
                } else {
                    error
                });
            }
        }
        Ok(())
    }
}
