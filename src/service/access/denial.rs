//! Confirms denials. A member that is behind may not know of a new user, password or permission, so
//! it waits for a read index and checks again before it denies a request or a login.
//!
//! Health checks rely on this too: they take "permission denied" as proof of a quorum.

use std::net::IpAddr;

use tokio::time::timeout;

use crate::{
    freshness::{RequestKind, Rule},
    service::{
        ApiContext,
        auth::{CheckedPassword, Credential, PasswordError, VerifiedUser},
        caller::RequestContext,
        error::RequestError,
        load::trace::Stage,
        login::OPERATOR_WAIT,
    },
};

/// How long a denial waits for a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    /// Without a quorum, the request fails as unavailable.
    Always,
    /// Without a quorum, the member's own state decides, as it does for a serializable read.
    IfPossible,
    /// Like `IfPossible`, for at most [`OPERATOR_WAIT`]. Clients send one token to all members, and
    /// a partitioned member must reject it early enough for an operator to log in there.
    Briefly,
}

impl ApiContext {
    /// Returns the result of `check`, which is repeated on the latest users and roles if it fails.
    pub async fn confirm_denial<T, E: From<RequestError>>(
        &self,
        confirm: Confirm,
        check: impl Fn() -> Result<T, E>,
    ) -> Result<T, E> {
        if let Ok(granted) = check() {
            return Ok(granted);
        }
        self.wait_for_auth_state(confirm).await?;
        check()
    }

    /// Waits until this member has applied all acknowledged changes to users and roles.
    pub async fn wait_for_auth_state(&self, confirm: Confirm) -> Result<(), RequestError> {
        // Boxed because this path is rare and would enlarge the future of every call.
        Box::pin(async {
            let read = async {
                tokio::select! {
                    biased;
                    () = self.gives_up(RequestKind::FailFast) => Err(RequestError::NoLeader),
                    result = self.read_index() => result,
                }
            };
            match confirm {
                Confirm::Always => read.await?,
                Confirm::IfPossible if !self.published.freshness.state().is_stale() => {
                    _ = read.await;
                }
                Confirm::IfPossible | Confirm::Briefly => _ = timeout(OPERATOR_WAIT, read).await,
            }
            Ok(())
        })
        .await
    }

    /// Waits for credentials that this member does not know while authentication is disabled here. It
    /// may be enabled already on the leader, which would then deny the request. A request that falls
    /// back to this member's copy needs no credentials, and stops waiting.
    pub async fn wait_for_new_credentials(&self, caller: &RequestContext) {
        let max_stale = caller.max_stale.as_ref();
        let falls_back = self.published.freshness.until(|freshness| {
            max_stale.is_some_and(|max_stale| max_stale.rule(freshness) != Rule::Proceed)
        });
        tokio::select! {
            biased;
            () = falls_back => {}
            _ = self.wait_for_auth_state(Confirm::Briefly) => {}
        }
    }

    /// Like [`Self::verify_password`], for a credential that a connection may have sent before. One
    /// without a password is wrong.
    pub async fn verify_login(
        &self,
        remote: Option<IpAddr>,
        credential: &Credential,
        confirm: Confirm,
    ) -> Result<Option<VerifiedUser>, PasswordError> {
        if let Some(user) = credential.verified.get()
            && user.permissions(self.published.state.load().auth()).is_some()
        {
            return Ok(Some(user.clone()));
        }
        let (user, password) = credential.login().ok_or(PasswordError::Wrong)?;
        // Boxed, so that it does not enlarge the future of every request.
        let checked = Box::pin(self.verify_password(remote, user, password, confirm)).await?;
        Ok(checked.map(|it| it.user).inspect(|user| _ = credential.verified.set(user.clone())))
    }

    /// Checks a password, and confirms a failure. Returns `None` if authentication is disabled and
    /// the password is not a user's.
    pub async fn verify_password(
        &self,
        remote: Option<IpAddr>,
        user: &str,
        password: &str,
        confirm: Confirm,
    ) -> Result<Option<CheckedPassword>, PasswordError> {
        let is_enabled = || self.published.state.load().auth().enabled();
        let check = async || {
            if !is_enabled() && !self.published.state.load().auth().users().contains_key(user) {
                return Err(PasswordError::Wrong);
            }
            let _stage = Stage::Password.start();
            self.authenticator.check_password(&self.published, remote, user, password).await
        };
        let mut result = check().await;
        if is_enabled() && matches!(result, Err(PasswordError::Wrong | PasswordError::NoPassword)) {
            self.wait_for_auth_state(confirm).await?;
            result = check().await; // cached, unless the user's password has changed
        }
        if is_enabled() { result.map(Some) } else { Ok(result.ok()) }
    }
}
