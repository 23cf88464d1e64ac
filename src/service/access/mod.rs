//! Authorizes requests to `/v3`, gRPC and `/kv`. While authentication is disabled, everything is
//! allowed; otherwise a request needs a token, a client certificate or a verified password. There
//! is no guest access, unlike in v2 ([`super::v2_access`]).
//!
//! Users and roles may change after a check, so requests are rechecked: a write when it is applied
//! ([`crate::storage::v3`]), a linearizable read after its wait, and a watch or other stream after
//! every change to users or roles ([`ApiContext::auth_revision`]).
//!
//! The `authorize` methods use this member's state, which may be stale. Their denials reach a client
//! only after a read index; see [`ApiContext::confirm_denial`] and the `require` methods.

use std::sync::Arc;

use bytes::Bytes;
use callboard_common::lease_id::aliased_ids;

use super::{
    ApiContext,
    auth::{VerifiedUser, certificate::CommonName},
    caller::RequestContext,
    error::RequestError,
    load::trace,
};
use crate::{
    command::{AuthInfo, KeyRange, TrialChange, V3Op, V3Txn},
    memory::BudgetClient,
    storage::{
        mvcc::{
            State,
            auth::{EffectivePermissions, KeySpan},
        },
        v3::{self, MissingPermission},
    },
    types::{LeaseId, TrialId},
};

mod denial;
mod explanation;
mod priority;

pub use denial::Confirm;
pub use explanation::Denial;

/// The key that `etcdctl endpoint health` and similar checks read.
const HEALTH_KEY: &str = "health";

/// The reason why access was denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// The request has no token, certificate or password.
    #[error("user name is empty")]
    UserEmpty,
    /// The token is unknown, has expired, or belongs to a deleted user.
    #[error("invalid auth token")]
    InvalidToken,
    /// The token predates a change to users or roles.
    #[error("revision of auth store is old")]
    OldRevision,
    /// The user's roles do not permit the operation.
    #[error("permission denied")]
    Denied(Box<Denial>),
    /// Like `Denied`, without an explanation.
    #[error("permission denied")]
    PermissionDenied,
    /// A denial could not be confirmed.
    #[error(transparent)]
    Failed(#[from] RequestError),
}

impl AccessError {
    fn lacks(user: &VerifiedUser, permission: MissingPermission) -> AccessError {
        AccessError::Denied(Box::new(Denial::Lacks { user: Arc::clone(&user.name), permission }))
    }
}

/// A caller and its current permissions.
struct AuthorizedUser {
    state: Arc<State>,
    user: VerifiedUser,
    permissions: Arc<EffectivePermissions>,
    /// Whether the caller's token predates a change to users or roles.
    is_outdated: bool,
}

impl AuthorizedUser {
    /// Rejects an outdated token, because key access requires a current one.
    fn for_keys(self) -> Result<AuthorizedUser, AccessError> {
        if self.is_outdated { Err(AccessError::OldRevision) } else { Ok(self) }
    }

    fn check(
        &self,
        permits: impl FnOnce(&State, &EffectivePermissions) -> Result<(), MissingPermission>,
    ) -> Result<(), AccessError> {
        permits(&self.state, &self.permissions).map_err(|it| AccessError::lacks(&self.user, it))
    }
}

/// The authorization for a streamed response, rechecked before each chunk.
pub struct StreamAuthorization {
    api: Arc<ApiContext>,
    user: Option<VerifiedUser>,
    access: Access,
}

/// The access that a streamed response requires.
pub enum Access {
    /// Read access to these keys.
    Read(KeyRange),
    Root,
}

impl StreamAuthorization {
    /// Checks the access against the current users and roles.
    pub fn recheck(&self) -> Result<(), AccessError> {
        match &self.access {
            Access::Read(keys) => self.api.reauthorize_watch(self.user.as_ref(), keys),
            Access::Root => self.api.recheck(self.user.as_ref(), permits_root),
        }
    }
}

fn permits_root(_: &State, permissions: &EffectivePermissions) -> Result<(), MissingPermission> {
    if permissions.is_root() { Ok(()) } else { Err(MissingPermission::Root) }
}

fn has_only_certificate(caller: &RequestContext) -> bool {
    caller.token.is_none()
        && caller.authenticated.is_none()
        && caller.certificate.as_ref().is_some_and(CommonName::is_credential)
}

impl ApiContext {
    /// Looks up the caller's user and permissions. Returns `None` if authentication is disabled.
    fn authenticate(&self, caller: &RequestContext) -> Result<Option<AuthorizedUser>, AccessError> {
        let state = self.published.state.load();
        if !state.auth().enabled() {
            return Ok(None);
        }
        let found = self.identify(&state, caller)?;
        trace::identify(&found.user.name);
        Ok(Some(found))
    }

    fn identify(
        &self,
        state: &Arc<State>,
        caller: &RequestContext,
    ) -> Result<AuthorizedUser, AccessError> {
        let (auth, certificate) = (state.auth(), caller.certificate.as_ref());
        let mut is_outdated = false;
        let (permissions, user) = match (&caller.authenticated, &caller.token) {
            (Some(user), _) => {
                (user.permissions(auth).ok_or(AccessError::InvalidToken)?, user.clone())
            }
            (None, Some(token)) => {
                let found = self.authenticator.identify(&self.published, token);
                let found = found.ok_or(AccessError::InvalidToken)?;
                is_outdated = found.pinned && found.auth_revision < auth.revision();
                let error =
                    if is_outdated { AccessError::OldRevision } else { AccessError::InvalidToken };
                let permissions = auth.permissions_of(&found.user, found.auth_revision);
                (permissions.ok_or(error)?, VerifiedUser::by_password(auth, found.user))
            }
            (None, None) => {
                let user =
                    VerifiedUser::by_certificate(certificate).ok_or(AccessError::UserEmpty)?;
                let unknown = || AccessError::Denied(Denial::UnknownUser(user.name.clone()).into());
                (user.permissions(auth).ok_or_else(unknown)?, user)
            }
        };
        let (user, permissions) = (user.with_certificate(certificate), Arc::clone(permissions));
        Ok(AuthorizedUser { state: Arc::clone(state), user, permissions, is_outdated })
    }

    /// Identifies the caller while authentication is disabled, so that its request or stream can
    /// continue if authentication is enabled meanwhile.
    fn optional_user(&self, state: &Arc<State>, caller: &RequestContext) -> Option<VerifiedUser> {
        if has_only_certificate(caller) {
            return VerifiedUser::by_certificate(caller.certificate.as_ref());
        }
        self.identify(state, caller).ok().map(|found| found.user)
    }

    /// Returns the caller's name, or `None` if authentication is disabled.
    pub fn user_of(&self, caller: &RequestContext) -> Result<Option<String>, AccessError> {
        Ok(self.authenticate(caller)?.map(|found| found.user.name.to_string()))
    }

    /// Returns the caller's name for the audit log, empty if it has none.
    pub fn name_of(&self, caller: &RequestContext) -> String {
        self.user_of(caller).ok().flatten().unwrap_or_default()
    }

    /// Returns the client that is charged for the caller's large reads: the user, or else the
    /// address.
    pub fn budget_client(&self, caller: &RequestContext) -> BudgetClient {
        let address = || BudgetClient::Address(caller.remote.map(|remote| remote.ip()));
        self.user_of(caller).ok().flatten().map_or_else(address, BudgetClient::User)
    }

    /// Returns whether authentication is enabled in this member's state.
    pub fn is_auth_enabled(&self) -> bool {
        self.published.state.load().auth().enabled()
    }

    /// Waits until this member knows the login that issued the caller's token, if it can learn of it.
    pub async fn wait_for_token(&self, caller: &RequestContext) {
        if let Some(token) = &caller.token
            && self.authenticator.may_have_missed(&self.published, token)
        {
            // Boxed because this path is rare and would enlarge the future of every call.
            if !self.is_auth_enabled() {
                Box::pin(self.wait_for_new_credentials(caller)).await;
            }
            if self.is_auth_enabled() {
                Box::pin(self.wait_for_login(token)).await;
            }
        }
    }

    /// Returns a value that changes whenever users or roles do. Earlier authorizations must then be
    /// rechecked.
    pub fn auth_revision(&self) -> u64 {
        self.published.state.load().auth().stamp()
    }

    /// Authorizes a write. Returns the user to record in the log entry, which is optional while
    /// authentication is disabled.
    pub fn authorize(
        &self,
        caller: &RequestContext,
        op: &V3Op,
    ) -> Result<Option<AuthInfo>, AccessError> {
        let Some(found) = self.authenticate(caller)? else {
            let state = self.published.state.load();
            return Ok(self
                .optional_user(&state, caller)
                .map(|user| user.into_auth_info(state.auth())));
        };
        let has_keys = matches!(op, V3Op::Put(_) | V3Op::DeleteRange(_) | V3Op::Txn(_));
        let found = if has_keys { found.for_keys()? } else { found };
        found.check(|state, held| v3::permits(state, held, op))?;
        Ok(Some(found.user.into_auth_info(found.state.auth())))
    }

    /// Authorizes a request about a trial, which belongs to its author and to root. Returns the user
    /// for the log entry.
    pub fn authorize_trial(
        &self,
        caller: &RequestContext,
        id: TrialId,
        change: Option<&TrialChange>,
    ) -> Result<Option<AuthInfo>, AccessError> {
        let Some(found) = self.authenticate(caller)? else {
            let state = self.published.state.load();
            let user = self.optional_user(&state, caller);
            return Ok(user.map(|user| user.into_auth_info(state.auth())));
        };
        let found = found.for_keys()?;
        found.check(|state, held| {
            let status = state.trials().status(id);
            if status.is_some_and(|it| it.author() != Some(&found.user.name)) && !held.is_root() {
                return Err(MissingPermission::Root);
            }
            change.map_or(Ok(()), |change| v3::permits_trial(state, held, change))
        })?;
        Ok(Some(found.user.into_auth_info(found.state.auth())))
    }

    /// Authorizes a read or a watch of these keys.
    pub fn authorize_read(
        &self,
        caller: &RequestContext,
        keys: &KeyRange,
    ) -> Result<(), AccessError> {
        match self.authenticate(caller) {
            Ok(None) => Ok(()),
            Ok(Some(found)) => found.for_keys()?.check(|_, held| v3::permits_read(held, keys)),
            // Health checks accept only this error. For other keys, a certificate without a name
            // gets `UserEmpty`, after which clients that have a password log in.
            Err(_) if has_only_certificate(caller) && keys.key == HEALTH_KEY => {
                Err(AccessError::PermissionDenied)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the part of a range that the caller may read. Fails if no part is readable.
    pub fn readable_part(
        &self,
        caller: &RequestContext,
        keys: &KeySpan,
    ) -> Result<Vec<KeySpan>, AccessError> {
        let Some(found) = self.authenticate(caller)? else { return Ok(vec![keys.clone()]) };
        let found = found.for_keys()?;
        let readable = found.permissions.readable_part(keys);
        if readable.is_empty() {
            let range_end = keys.to.clone().unwrap_or(Bytes::from_static(&[0]));
            let keys = KeyRange { key: keys.from.clone(), range_end };
            return Err(AccessError::lacks(&found.user, MissingPermission::Read(keys)));
        }
        Ok(readable)
    }

    /// Authorizes every operation in both branches of a transaction. As in etcd, anyone may send an
    /// empty transaction.
    pub fn authorize_txn(&self, caller: &RequestContext, txn: &V3Txn) -> Result<(), AccessError> {
        if *txn == V3Txn::default() && caller.token.is_none() {
            return Ok(());
        }
        let Some(found) = self.authenticate(caller)? else { return Ok(()) };
        found.for_keys()?.check(|state, held| v3::permits_txn(state, held, txn))
    }

    /// Requires a user, or a client certificate with any name, as probes have.
    pub async fn require_credentials(
        &self,
        caller: &RequestContext,
        confirm: Confirm,
    ) -> Result<(), AccessError> {
        if self.authenticate(caller).is_ok() || has_only_certificate(caller) {
            return Ok(());
        }
        self.require_user(caller, confirm).await
    }

    /// Requires any user with valid credentials.
    pub async fn require_user(
        &self,
        caller: &RequestContext,
        confirm: Confirm,
    ) -> Result<(), AccessError> {
        self.confirm_denial(confirm, || self.authenticate(caller).map(drop)).await
    }

    /// Requires a user with the `root` role.
    pub async fn require_root(
        &self,
        caller: &RequestContext,
        confirm: Confirm,
    ) -> Result<(), AccessError> {
        self.confirm_denial(confirm, || self.authorize_root(caller)).await
    }

    /// Requires read access to the keys of a stream. Returns its [user](Self::stream_user).
    pub async fn require_watch(
        &self,
        caller: &RequestContext,
        keys: &KeyRange,
        confirm: Confirm,
    ) -> Result<Option<VerifiedUser>, AccessError> {
        let check = || self.authorize_read(caller, keys).and_then(|()| self.stream_user(caller));
        self.confirm_denial(confirm, check).await
    }

    /// Authorizes users with the `root` role.
    pub fn authorize_root(&self, caller: &RequestContext) -> Result<(), AccessError> {
        self.authenticate(caller)?.map_or(Ok(()), |found| found.check(permits_root))
    }

    /// Authorizes listing the watchers of some keys, which requires write access to all of them.
    pub fn authorize_watcher_list(
        &self,
        caller: &RequestContext,
        keys: &KeyRange,
    ) -> Result<(), AccessError> {
        match self.authenticate(caller)? {
            Some(found) if !found.permissions.may_write(keys) => {
                Err(AccessError::lacks(&found.user, MissingPermission::Write(keys.clone())))
            }
            _ => Ok(()),
        }
    }

    /// Authorizes listing all leases, which requires read access to the keys of every lease.
    pub fn authorize_lease_list(&self, caller: &RequestContext) -> Result<(), AccessError> {
        let Some(found) = self.authenticate(caller)? else { return Ok(()) };
        found.check(|state, held| {
            state.leases().try_for_each(|lease| v3::permits_lease_keys(state, held, lease.id))
        })
    }

    /// Returns the user of a newly authorized stream for later rechecks, because a stream may
    /// outlive its token. The user is optional while authentication is disabled.
    pub fn stream_user(
        &self,
        caller: &RequestContext,
    ) -> Result<Option<VerifiedUser>, AccessError> {
        let user = self.authenticate(caller)?.map(|found| found.user);
        Ok(user.or_else(|| self.optional_user(&self.published.state.load(), caller)))
    }

    /// Returns the authorization for a streamed response that has just been authorized.
    pub fn stream_authorization(
        self: &Arc<Self>,
        user: Option<VerifiedUser>,
        access: Access,
    ) -> StreamAuthorization {
        StreamAuthorization { api: Arc::clone(self), user, access }
    }

    /// Checks a watch of these keys against the current users and roles.
    pub fn reauthorize_watch(
        &self,
        user: Option<&VerifiedUser>,
        keys: &KeyRange,
    ) -> Result<(), AccessError> {
        self.recheck(user, |_, held| v3::permits_read(held, keys))
    }

    /// Checks that a user may read the keys that were found for a lease. A denial names none of them.
    pub fn reauthorize_lease_keys(
        &self,
        user: Option<&VerifiedUser>,
        keys: &[Bytes],
    ) -> Result<(), AccessError> {
        self.recheck(user, |_, held| {
            let may_read = keys.iter().all(|key| held.may_read_key(key));
            may_read.then_some(()).ok_or(MissingPermission::ReadKeysOfLease)
        })
    }

    /// Checks keep-alives for these leases against the current users, roles and keys. Renewing a
    /// lease keeps its keys alive, so it requires write access to them.
    pub fn reauthorize_keep_alive(
        &self,
        user: Option<&VerifiedUser>,
        leases: &[i64],
    ) -> Result<(), AccessError> {
        self.recheck(user, |state, held| {
            let mut leases = leases.iter().map(|&id| state.resolve_lease_alias(LeaseId(id)));
            leases.try_for_each(|id| v3::permits_lease(state, held, id))
        })
    }

    /// Whether this member must catch up before it can check keep-alives for these leases. An alias
    /// that it cannot resolve may stand for any key on the leader, so only `root` needs no check.
    pub fn has_unchecked_alias(&self, user: Option<&VerifiedUser>, leases: &[i64]) -> bool {
        let state = self.published.state.load();
        let is_unknown = |&id: &i64| {
            aliased_ids(id).is_some()
                && state.lease(state.resolve_lease_alias(LeaseId(id))).is_none()
        };
        state.auth().enabled()
            && leases.iter().any(is_unknown)
            && !user.and_then(|it| it.permissions(state.auth())).is_some_and(|it| it.is_root())
    }

    /// Checks a user's current permissions, unless authentication is disabled.
    fn recheck(
        &self,
        user: Option<&VerifiedUser>,
        permits: impl FnOnce(&State, &EffectivePermissions) -> Result<(), MissingPermission>,
    ) -> Result<(), AccessError> {
        let state = self.published.state.load();
        if !state.auth().enabled() {
            return Ok(());
        }
        let user = user.ok_or(AccessError::UserEmpty)?;
        let permissions = user.permissions(state.auth()).ok_or(AccessError::InvalidToken)?;
        permits(&state, permissions).map_err(|it| AccessError::lacks(user, it))
    }
}
