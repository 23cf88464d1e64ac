//! Authorizes requests to `/v2` with the same users and roles as v3. A request authenticates with a
//! user name and password, or with a client certificate. A request with neither gets the
//! permissions of the `guest` role, if it exists.
//!
//! The v2 pattern `/a/*` is the range of keys with the prefix `/a/`.
//! [`crate::storage::v2_tree::permissions`] defines what each request requires. A write is
//! rechecked when it is applied; a read is checked against the same state that it reads.

use std::net::IpAddr;

use bytes::Bytes;

use super::{
    ApiContext,
    activity::trace,
    auth::{AuthenticatedUser, PasswordError, certificate::CommonName},
    error::RequestError,
};
use crate::{
    command::{AuthInfo, V2AuthInfo, V2Op},
    service::budget::BudgetClient,
    storage::{
        mvcc::State,
        v2_tree::permissions::{self, RequestPath},
    },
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
    pub authorization: Authorization,
    /// The client's address.
    pub remote: Option<IpAddr>,
    /// The common name of the client's certificate. Only used in the absence of
    /// [`Credentials::authorization`].
    pub certificate: Option<CommonName>,
}

/// A request's `Authorization` header.
pub enum Authorization {
    /// The header is absent.
    Missing,
    /// `Basic`, with a user name and password.
    Password {
        /// The user's name.
        user: String,
        password: String,
    },
    /// Any other value, which may be a token.
    Token(String),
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
    /// the path's trailing slash, which the log does not record.
    pub is_checked_in_log: bool,
}

/// Authorization to read one path. Checked against the state being read, and again when users or
/// roles change.
#[derive(Clone, Debug)]
pub struct ReadGrant {
    caller: V2AuthInfo,
    remote: Option<IpAddr>,
    scope: ReadScope,
}

/// Returns the client in whose turn a large request runs.
fn budget_client(caller: &V2AuthInfo, remote: Option<IpAddr>) -> BudgetClient {
    match caller {
        V2AuthInfo::User(caller) => BudgetClient::User(caller.user.clone()),
        V2AuthInfo::Guest => BudgetClient::Address(remote),
    }
}

impl Credentials {
    /// Returns the client in whose turn the write of `writer` runs if it is large.
    pub fn budget_client(&self, writer: &Writer) -> BudgetClient {
        budget_client(&writer.caller, self.remote)
    }

    /// Identifies the user. Returns `None` for a guest.
    async fn user(
        &self,
        api: &ApiContext,
        accepted: Accepted,
    ) -> Result<Option<AuthenticatedUser>, V2AccessError> {
        let user = match (&self.authorization, accepted) {
            (Authorization::Missing, _) => Ok(self.user_of_certificate(api)),
            (Authorization::Password { user, password }, _) => {
                match api
                    .authenticator
                    .check_password(&api.published, self.remote, user, password)
                    .await
                {
                    Ok(user) => Ok(Some(user)),
                    Err(PasswordError::Wrong | PasswordError::NoPassword) => {
                        Err(V2AccessError::Unauthorized)
                    }
                    Err(PasswordError::TooMany) => Err(RequestError::LimitExceeded.into()),
                    Err(PasswordError::Stopping) => Err(RequestError::Stopped.into()),
                }
            }
            (Authorization::Token(_), Accepted::Password) => Err(V2AccessError::Unauthorized),
            (Authorization::Token(token), Accepted::PasswordOrToken) => {
                if api.authenticator.is_ahead(&api.published, token) {
                    _ = api.read_index().await; // on failure, the token is rejected
                }
                let user = api.authenticator.identify(&api.published, token);
                user.map(Some).ok_or(V2AccessError::Unauthorized)
            }
        }?;
        Ok(user.inspect(|found| trace::identify(&found.user)))
    }

    fn user_of_certificate(&self, api: &ApiContext) -> Option<AuthenticatedUser> {
        let user = self.certificate.as_ref().and_then(CommonName::user)?.to_owned();
        let state = api.published.state.load();
        let auth = state.auth();
        let auth_revision = auth.revision();
        let exists = auth.users().contains_key(&user);
        exists.then_some(AuthenticatedUser { user, auth_revision, pinned: false })
    }

    pub async fn authorize(
        &self,
        api: &ApiContext,
        scope: ReadScope,
    ) -> Result<ReadGrant, V2AccessError> {
        let grant = ReadGrant { caller: self.caller(api).await?, remote: self.remote, scope };
        let state = api.published.state.load();
        if grant.is_still_valid(&state) { Ok(grant) } else { Err(V2AccessError::Unauthorized) }
    }

    pub async fn authorize_write(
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
        if is_allowed(RequestPath { has_slash: false, ..at }) {
            return Ok(Writer { caller, is_checked_in_log: true });
        }
        if at.has_slash && is_allowed(at) {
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
        let user = self.user(api, Accepted::Password).await?;
        Ok(user.map_or(V2AuthInfo::Guest, |AuthenticatedUser { user, auth_revision, .. }| {
            V2AuthInfo::User(AuthInfo { user, auth_revision })
        }))
    }

    /// Authorizes users with the `root` role. Returns the user to record in the log entry, or
    /// `None` if authentication is disabled.
    pub async fn authorize_root(
        &self,
        api: &ApiContext,
    ) -> Result<Option<AuthInfo>, V2AccessError> {
        self.authorize_root_by(api, Accepted::Password).await
    }

    /// Authorizes users with the `root` role, accepting tokens too. Used for routes that are not
    /// part of etcd's v2 API.
    pub async fn authorize_root_or_token(&self, api: &ApiContext) -> Result<(), V2AccessError> {
        self.authorize_root_by(api, Accepted::PasswordOrToken).await.map(drop)
    }

    async fn authorize_root_by(
        &self,
        api: &ApiContext,
        accepted: Accepted,
    ) -> Result<Option<AuthInfo>, V2AccessError> {
        if !api.published.state.load().auth().enabled() {
            return Ok(None);
        }
        let user = self.user(api, accepted).await?.ok_or(V2AccessError::Unauthorized)?;
        let state = api.published.state.load();
        let permissions = state.auth().permissions_of(&user.user, user.auth_revision);
        if permissions.is_some_and(|permissions| permissions.is_root()) {
            Ok(Some(AuthInfo { user: user.user, auth_revision: state.auth().revision() }))
        } else {
            Err(V2AccessError::Unauthorized)
        }
    }
}

impl ReadGrant {
    /// Returns the client in whose turn the read runs if it is large.
    pub fn budget_client(&self) -> BudgetClient {
        budget_client(&self.caller, self.remote)
    }

    /// Whether the read is still allowed by the users and roles of `state`.
    pub fn is_still_valid(&self, state: &State) -> bool {
        let ReadScope { path, has_slash, recursive } = &self.scope;
        let at = RequestPath { path, has_slash: *has_slash };
        permissions::is_authorized(state, &self.caller, |held| {
            permissions::may_read_path(state, held, at, *recursive)
        })
    }
}
