//! Issues and revokes simple tokens, which reach the other members through the log. The login of a
//! token in use is replicated again from time to time, so that it does not expire on the others.
//!
//! Operators need a token most when the log is unavailable: without a quorum, or on a full disk. So
//! if the login of a user with the role `root` cannot be committed promptly, the member accepts the
//! token on its own and replicates it later. This trusts the member's copy of the users, as JWTs,
//! Basic credentials and client certificates always do. The token expires like any other, and is
//! invalid once the member applies a change of the password. Without a leader, a caller that accepts
//! stale data gets such a token too.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{sleep, timeout};

use super::{
    ApiContext,
    auth::{Credential, SimpleToken, Tokens, now},
    caller::RequestContext,
    error::RequestError,
};
use crate::{
    clock::wall_clock,
    command::{AuthChange, Command, TokenHash, V3Command, V3Op},
    freshness::{FreshnessState, RequestKind},
    published::TokenSession,
    published::Unavailable,
    storage::{
        apply::Applied,
        v3::{V3Applied, V3Error},
    },
    types::Index,
};

/// How long an operator's login waits for the log. etcdctl gives up after two seconds.
pub const OPERATOR_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of logins that are replicated again concurrently.
const RENEWALS_MAX: usize = 64;

/// The reason why no token was issued.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The login was committed, but users or roles had changed since the password check.
    #[error(transparent)]
    Rejected(#[from] V3Error),
    /// The login was not committed.
    #[error(transparent)]
    Failed(#[from] RequestError),
}

/// Issues a token for a user whose password was correct at `auth_revision`.
pub async fn issue_token(
    api: &ApiContext,
    caller: &RequestContext,
    user: &str,
    auth_revision: u64,
) -> Result<String, LoginError> {
    let secret = SimpleToken::make_secret();
    let token = SimpleToken::hash_of(&secret);
    let session = TokenSession { user: user.into(), auth_revision };
    let is_root = {
        let state = api.published.state.load();
        state
            .auth()
            .permissions_of(user, auth_revision)
            .is_some_and(|permissions| permissions.is_root())
    };
    let replicate = async {
        let commit = commit(api, token, session.clone());
        if !is_root {
            return commit.await.map(|()| true);
        }
        match timeout(OPERATOR_WAIT, commit).await {
            Ok(Err(LoginError::Failed(error))) if !is_log_unavailable(error) => Err(error.into()),
            Ok(Err(LoginError::Failed(_))) | Err(_) => {
                tracing::warn!(user, "login not committed; its token is valid only on this member");
                Ok(false)
            }
            Ok(committed) => committed.map(|()| true),
        }
    };
    let is_replicated = tokio::select! {
        biased;
        // Its clients could otherwise not even make serializable reads.
        () = api.gives_up(RequestKind::ReplicaLogin), if api.published.is_replica() => false,
        accepted = api.fall_back(caller) => accepted.map(|()| false)?,
        replicated = replicate => replicated?,
    };
    if is_replicated {
        return Ok(SimpleToken::with_index(&secret, api.published.state.load().applied_index));
    }
    api.published.sessions.add_unreplicated(token, session, now());
    // With index 0, other members reject the token without waiting for a quorum, and the client logs
    // in there.
    Ok(SimpleToken::with_index(&secret, Index(0)))
}

/// Revokes a simple token on all members. Returns `false`, and does nothing, if the token is unknown.
pub async fn revoke_token(api: &ApiContext, token: &str) -> Result<bool, RequestError> {
    let credential = Credential::new(token.as_bytes());
    let Some(&(token, _)) = credential.simple_token() else { return Ok(false) };
    if api.authenticator.may_have_missed(&api.published, &credential) {
        api.wait_for_login(&credential).await;
    }
    // Made-up tokens would displace the revocations that the members remember.
    if api.authenticator.identify(&api.published, &credential).is_none() {
        return Ok(false);
    }
    api.propose(Command::RevokeToken { token }).await?;
    Ok(true)
}

fn is_log_unavailable(error: RequestError) -> bool {
    matches!(
        error,
        RequestError::NoLeader
            | RequestError::TimedOut(_)
            | RequestError::NoSpace
            | RequestError::Unwritable
            | RequestError::MailboxFull
    )
}

async fn commit(
    api: &ApiContext,
    token: TokenHash,
    session: TokenSession,
) -> Result<(), LoginError> {
    let TokenSession { user, auth_revision } = session;
    let login = AuthChange::Login { user: user.to_string(), token, auth_revision };
    let command = Command::V3(V3Command { caller: None, op: V3Op::Auth(login) });
    match api.propose(command).await? {
        Applied::V3(V3Applied { result, .. }) => Ok(result.map(drop)?),
        other => unreachable!("a login was applied as {other:?}"),
    }
}

/// Removes expired tokens, and replicates those that are in use here, until the member stops.
/// Applying a login twice is harmless.
pub async fn renew_tokens(api: Arc<ApiContext>) {
    let &Tokens::Simple { ttl } = api.authenticator.tokens() else { return };
    let sessions = &api.published.sessions;
    let renew = async |(token, session)| match commit(&api, token, session).await {
        Ok(()) => Ok(()),
        Err(LoginError::Rejected(_)) => {
            sessions.remove(&token); // the user or the password has changed
            Ok(())
        }
        Err(LoginError::Failed(error)) => Err(error),
    };
    loop {
        sleep((ttl / 8).clamp(Duration::from_millis(100), Duration::from_secs(1))).await;
        let due = sessions.sweep(now(), wall_clock(), ttl);
        if api.published.freshness.state() == FreshnessState::Current
            && !api.published.availability().is(Unavailable::DiskUnwritable)
        {
            // After a failure, the remaining tokens are still due in the next round.
            _ = stream::iter(due).map(Ok).try_for_each_concurrent(RENEWALS_MAX, &renew).await;
        }
    }
}
