//! Issues simple tokens, which reach the other members through the log.
//!
//! Operators need a token most when the log is unavailable: without a quorum, or on a full disk. So
//! if the login of a user with the role `root` cannot be committed promptly, the member accepts the
//! token on its own and replicates it later. This trusts the member's copy of the users, as JWTs,
//! Basic credentials and client certificates always do. The token expires like any other, and is
//! invalid once the member applies a change of the password.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::SimpleToken;
use crate::{
    clock::wall_clock,
    command::{AuthChange, Command, V3Command, V3Op},
    published::TokenSession,
    service::{ApiContext, error::RequestError},
    storage::{
        apply::Applied,
        v3::{V3Applied, V3Error},
    },
    types::Index,
};

/// How long an operator's login waits for the log. etcdctl gives up after two seconds.
pub const OPERATOR_WAIT: Duration = Duration::from_secs(1);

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

/// Issues a token for a user whose password was correct at `auth_revision`. `ttl` is how long an
/// unused token stays valid.
pub async fn issue_token(
    api: &Arc<ApiContext>,
    user: &str,
    auth_revision: u64,
    ttl: Duration,
) -> Result<String, LoginError> {
    let secret = SimpleToken::make_secret();
    let token = SimpleToken::hash_of(&secret);
    let login = AuthChange::Login { user: user.to_owned(), token, auth_revision };
    let is_root = {
        let state = api.published.state.load();
        state
            .auth()
            .permissions_of(user, auth_revision)
            .is_some_and(|permissions| permissions.is_root())
    };
    api.authenticator.sweep(&api.published);
    if is_root {
        match timeout(OPERATOR_WAIT, commit(api, login.clone())).await {
            Ok(Err(LoginError::Failed(error))) if !is_log_unavailable(error) => {
                return Err(error.into());
            }
            Ok(Err(LoginError::Failed(_))) | Err(_) => {
                let session = TokenSession { user: user.to_owned(), auth_revision };
                api.published.sessions.add(token, session, wall_clock());
                tracing::warn!(user, "login not committed; its token is valid only on this member");
                drop(actix::spawn(commit_later(Arc::clone(api), login, ttl)));
                // With index 0, other members reject the token without waiting for a quorum, and
                // the client logs in there.
                return Ok(SimpleToken::with_index(&secret, Index(0)));
            }
            Ok(committed) => committed?,
        }
    } else {
        commit(api, login).await?;
    }
    Ok(SimpleToken::with_index(&secret, api.published.state.load().applied_index))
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

async fn commit(api: &ApiContext, login: AuthChange) -> Result<(), LoginError> {
    let command = Command::V3(V3Command { caller: None, op: V3Op::Auth(login) });
    match api.propose(command).await? {
        Applied::V3(V3Applied { result, .. }) => Ok(result.map(drop)?),
        other => unreachable!("a login was applied as {other:?}"),
    }
}

/// Retries a login for up to `ttl`, so that its token becomes valid on all members when the cluster
/// recovers. Applying a login twice is harmless.
async fn commit_later(api: Arc<ApiContext>, login: AuthChange, ttl: Duration) {
    /// Limits the pending logins. Further tokens remain local.
    static PENDING: Semaphore = Semaphore::const_new(64);
    let Ok(_permit) = PENDING.try_acquire() else { return };
    let retry = async {
        while api.has_no_leader()
            || matches!(commit(&api, login.clone()).await, Err(LoginError::Failed(_)))
        {
            sleep(api.settings.election_timeout).await;
        }
    };
    tokio::select! {
        _ = timeout(ttl, retry) => {}
        () = api.drain.triggered() => {}
    }
}
