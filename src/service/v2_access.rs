//! Authorizes requests to `/v2` with the same users and roles as v3. A request authenticates with a
//! user name and password, or with a client certificate. A request with neither gets the
//! permissions of the `guest` role, if it exists.
//!
//! The v2 pattern `/a/*` is the range of keys with the prefix `/a/`.
//! [`crate::storage::v2_tree::permissions`] defines what each request requires. A write is
//! rechecked when it is applied; a read is checked against the same state that it reads.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;

use super::{
    ApiContext,
    access::Confirm,
    auth::{Credential, PasswordError, VerifiedUser, certificate::CommonName},
    error::RequestError,
    load::trace,
};
use crate::{
    command::{AuthInfo, V2AuthInfo, V2Op},
    memory::BudgetClient,
    storage::{
        mvcc::{State, auth::EffectivePermissions},
        v2_tree::permissions::{self, RequestPath},
    },
    types::ClusterVersion,
};

/// Why a request to `/v2` was not authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum V2AccessError {
    /// The credentials are missing, wrong or insufficient.
    #[error("Insufficient credentials")]
    Unauthorized,
    /// The check itself failed.
    #[error(transparent)]
    Failed(#[from] RequestError),
}

pub struct Credentials {
    /// The `Authorization` header.
    pub authorization: Option<Arc<Credential>>,
    /// The client's address.
    pub remote: Option<IpAddr>,
    /// The common name of the client's certificate. Only used in the absence of
    /// [`Credentials::authorization`].
    pub certificate: Option<CommonName>,
}

/// The part of the tree that a request reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadScope {
    /// The path, without a trailing slash.
    pub path: Bytes,
    /// Whether the requested path had a trailing slash.
    pub has_slash: bool,
    /// Whether everything below the path is read, too.
    pub recursive: bool,
    pub is_watch: bool,
}

/// The kinds of credentials that a route accepts in addition to certificates.
#[derive(Clone, Copy)]
enum Accepted {
    Password,
    PasswordOrToken,
}

/// The authorized sender of a write.
#[derive(Debug)]
pub struct Writer {
    /// The user, or a guest.
    pub caller: V2AuthInfo,
    /// Whether the write can be rechecked when it is applied. If not, it is only allowed because of
    /// the path's trailing slash, which cluster version 0.4 does not consider then.
    pub is_checked_in_log: bool,
}

/// Authorization to read one path. Checked against the state being read, and again when users or
/// roles change.
#[derive(Clone, Debug)]
pub struct ReadGrant {
    /// `None` for a guest.
    user: Option<VerifiedUser>,
    remote: Option<IpAddr>,
    scope: ReadScope,
    /// Whether a watch must omit the events of the key at the path itself.
    pub skips_key: bool,
}

impl Credentials {
    /// Returns the client that is charged for the write of `writer` if it is large.
    pub fn budget_client(&self, writer: &Writer) -> BudgetClient {
        match &writer.caller {
            V2AuthInfo::User(caller) => BudgetClient::User(caller.user.clone()),
            V2AuthInfo::Guest => BudgetClient::Address(self.remote),
        }
    }

    /// Identifies the user. Returns `None` for a guest, and for invalid credentials while
    /// authentication is disabled.
    async fn user(
        &self,
        api: &ApiContext,
        accepted: Accepted,
    ) -> Result<Option<VerifiedUser>, V2AccessError> {
        let (state, certificate) = (&api.published.state, self.certificate.as_ref());
        let is_enabled = state.load().auth().enabled();
        let exists = |name: &str| state.load().auth().users().contains_key(name);
        let authorization = self.authorization.as_deref();
        let user = match (authorization, authorization.and_then(Credential::login), accepted) {
            (None, ..) => {
                VerifiedUser::by_certificate(certificate).filter(|user| exists(&user.name))
            }
            (_, Some((user, _)), _) if !is_enabled && !exists(user) => None,
            (Some(login), Some(_), _) => {
                match api.verify_login(self.remote, login, Confirm::Always).await {
                    Ok(user) => user,
                    Err(PasswordError::Wrong | PasswordError::NoPassword) => {
                        return Err(V2AccessError::Unauthorized);
                    }
                    Err(PasswordError::TooMany) => return Err(RequestError::LimitExceeded.into()),
                    Err(PasswordError::Failed(error)) => return Err(error.into()),
                }
            }
            _ if !is_enabled => None,
            (.., Accepted::Password) => {
                return Err(V2AccessError::Unauthorized);
            }
            (Some(token), None, Accepted::PasswordOrToken) => {
                if api.authenticator.may_have_missed(&api.published, token) {
                    Box::pin(api.wait_for_login(token)).await;
                }
                let (found, state) =
                    (api.authenticator.identify(&api.published, token), state.load());
                let found = found
                    .filter(|it| state.auth().permissions_of(&it.user, it.auth_revision).is_some());
                let name = found.ok_or(V2AccessError::Unauthorized)?.user;
                Some(VerifiedUser::by_password(state.auth(), name))
            }
        };
        if is_enabled && let Some(user) = &user {
            trace::identify(&user.name);
        }
        Ok(user.map(|user| user.with_certificate(certificate)))
    }

    pub async fn authorize(
        &self,
        api: &ApiContext,
        scope: &ReadScope,
        confirm: Confirm,
    ) -> Result<ReadGrant, V2AccessError> {
        let check = async || {
            let user = self.user(api, Accepted::Password).await?;
            let mut grant =
                ReadGrant { user, remote: self.remote, scope: scope.clone(), skips_key: false };
            let state = api.published.state.load();
            if grant.is_still_valid(&state) {
                return Ok(grant);
            }
            grant.skips_key = true;
            if grant.is_still_valid(&state) { Ok(grant) } else { Err(V2AccessError::Unauthorized) }
        };
        confirm_denial(api, confirm, check).await
    }

    pub async fn authorize_write(
        &self,
        api: &ApiContext,
        at: RequestPath<'_>,
        op: &V2Op,
    ) -> Result<Writer, V2AccessError> {
        confirm_denial(api, Confirm::Always, async || self.check_write(api, at, op).await).await
    }

    async fn check_write(
        &self,
        api: &ApiContext,
        at: RequestPath<'_>,
        op: &V2Op,
    ) -> Result<Writer, V2AccessError> {
        let caller = self.caller(api).await?;
        let is_allowed = |at: RequestPath<'_>| {
            let state = api.published.state.load();
            permissions::is_authorized(&state, &caller, |held| {
                permissions::may_request_write(&state, held, at, op)
            })
        };
        let log_assumes_slash =
            api.published.state.load().cluster_version() >= ClusterVersion::V0_5;
        if is_allowed(RequestPath { has_slash: at.has_slash && log_assumes_slash, ..at }) {
            return Ok(Writer { caller, is_checked_in_log: true });
        }
        if at.has_slash && !log_assumes_slash && is_allowed(at) {
            // This is the only check, so this member must have applied all earlier revocations.
            api.read_index().await?;
            if is_allowed(at) {
                return Ok(Writer { caller, is_checked_in_log: false });
            }
        }
        Err(V2AccessError::Unauthorized)
    }

    async fn caller(&self, api: &ApiContext) -> Result<V2AuthInfo, V2AccessError> {
        if !api.published.state.load().auth().enabled() {
            return Ok(V2AuthInfo::Guest); // credentials are ignored while auth is disabled
        }
        let Some(user) = self.user(api, Accepted::Password).await? else {
            return Ok(V2AuthInfo::Guest);
        };
        let state = api.published.state.load();
        user.permissions(state.auth()).ok_or(V2AccessError::Unauthorized)?;
        Ok(V2AuthInfo::User(user.into_auth_info(state.auth())))
    }

    /// Authorizes users with the `root` role. Returns the user to record in the log entry, or
    /// `None` if authentication is disabled.
    pub async fn authorize_root(
        &self,
        api: &ApiContext,
    ) -> Result<Option<AuthInfo>, V2AccessError> {
        let check = async || self.check_root(api, Accepted::Password).await;
        confirm_denial(api, Confirm::Always, check).await
    }

    /// Authorizes users with the `root` role, accepting tokens too. Used for routes that are not
    /// part of etcd's v2 API.
    pub async fn authorize_root_or_token(&self, api: &ApiContext) -> Result<(), V2AccessError> {
        let check = async || self.check_root(api, Accepted::PasswordOrToken).await;
        confirm_denial(api, Confirm::Briefly, check).await.map(drop)
    }

    /// Whether the caller is a user with the `root` role, according to this member's own data.
    pub async fn is_root(&self, api: &ApiContext) -> bool {
        matches!(self.check_root(api, Accepted::PasswordOrToken).await, Ok(Some(_)))
    }

    async fn check_root(
        &self,
        api: &ApiContext,
        accepted: Accepted,
    ) -> Result<Option<AuthInfo>, V2AccessError> {
        api.require_members()?; // a member that has just joined does not know the users yet
        if !api.published.state.load().auth().enabled() {
            return Ok(None);
        }
        let user = self.user(api, accepted).await?.ok_or(V2AccessError::Unauthorized)?;
        let state = api.published.state.load();
        if user.permissions(state.auth()).is_some_and(|permissions| permissions.is_root()) {
            Ok(Some(user.into_auth_info(state.auth())))
        } else {
            Err(V2AccessError::Unauthorized)
        }
    }
}

/// Like [`ApiContext::confirm_denial`], for a check that has to wait.
async fn confirm_denial<T>(
    api: &ApiContext,
    confirm: Confirm,
    check: impl AsyncFn() -> Result<T, V2AccessError>,
) -> Result<T, V2AccessError> {
    match check().await {
        Err(V2AccessError::Unauthorized) => {}
        result => return result,
    }
    api.wait_for_auth_state(confirm).await?;
    check().await
}

impl ReadGrant {
    /// Returns the client that is charged for the read if it is large.
    pub fn budget_client(&self) -> BudgetClient {
        let name = self.user.as_ref().map(|user| user.name.to_string());
        name.map_or(BudgetClient::Address(self.remote), BudgetClient::User)
    }

    /// Whether the read is still allowed by the users and roles of `state`.
    pub fn is_still_valid(&self, state: &State) -> bool {
        let ReadScope { path, has_slash, recursive, is_watch } = &self.scope;
        let at = RequestPath { path, has_slash: *has_slash };
        let may_read = |held: &EffectivePermissions| {
            if *is_watch {
                permissions::may_watch_path(state, held, at, *recursive)
                    && (self.skips_key || permissions::may_read_key(held, at))
            } else {
                permissions::may_read_path(state, held, at, *recursive)
            }
        };
        match &self.user {
            Some(user) if state.auth().enabled() => {
                user.permissions(state.auth()).is_some_and(|held| may_read(held))
            }
            _ => permissions::is_authorized(state, &V2AuthInfo::Guest, may_read),
        }
    }
}
