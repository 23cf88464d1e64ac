//! The option `--rolling-lock`, with which the instances of `run` or `render` apply a change in turn.

use std::time::Duration;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{FailureKind, api::etcdserverpb::RangeRequest},
};
use tokio::time::timeout;

use super::{
    attempts::Attempts,
    engine::{Policy, StoredAttempt},
    link::Link,
    queue::QueueSession,
};
use crate::keys::{
    lock_queue::LockQueue,
    range::{NO_END, prefix_end},
};

/// How long a command that exits tries to store its last attempt, and then to release the lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The options of a rolling lock.
#[derive(clap::Args, Debug)]
pub struct RollingArgs {
    /// Apply each change while holding this lock, so that instances take turns. A change that an instance
    /// rejects stops there
    #[arg(long, value_name = "KEY", requires = "watcher", value_parser = parse_lock_name)]
    pub rolling_lock: Option<String>,
    /// How many instances may hold --rolling-lock at the same time
    #[arg(long, value_name = "N", default_value = "1", requires = "rolling_lock")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    max_parallel: u16,
}

/// Removes trailing slashes, with which instances would not all be in the same queue.
fn parse_lock_name(text: &str) -> Result<String, &'static str> {
    match text.trim_end_matches('/') {
        "" => Err("expected a key such as /locks/web"),
        name => Ok(name.to_owned()),
    }
}

impl RollingArgs {
    /// Fails if the lock's keys are among those that the command follows.
    pub fn check_not_watched(&self, watched: &[RangeRequest]) -> Result<(), CommandError> {
        let Some(name) = self.rolling_lock.as_ref().map(String::as_bytes) else { return Ok(()) };
        let prefix = LockQueue::prefix(name);
        let Some(range) = watched.iter().find(|range| overlaps(range, &prefix)) else {
            return Ok(());
        };
        let (name, keys) = (shown(name), shown(&range.key));
        let message = format!("the lock {name} overlaps the watched keys at {keys}");
        let hint = "taking the lock would count as a change; choose another --rolling-lock";
        Err(CommandError::arguments(message).with_hint(hint))
    }
}

/// An instance's rolling lock: its position in the queue, and the attempts beside it.
pub struct RollingLock<'a> {
    context: &'a Context,
    session: QueueSession<'a>,
    attempts: Attempts<'a>,
}

impl<'a> RollingLock<'a> {
    /// Returns `None` without `--rolling-lock`.
    pub fn new(context: &'a Context, args: &RollingArgs, policy: &Policy) -> Option<Self> {
        let (name, watcher) = policy.lock.as_deref().zip(policy.name.as_deref())?;
        let session = QueueSession::new(context, name, watcher, args.max_parallel.into());
        Some(RollingLock { context, session, attempts: Attempts::new(context, name, watcher) })
    }

    /// Fails if the user may not take the lock. Returns the attempts under it. An outage does not keep the
    /// command from starting.
    pub async fn check_access(&self) -> Result<Vec<StoredAttempt>, CommandError> {
        if self.context.client().await?.staleness.is_stale() {
            return Ok(self.read_attempts(0).await.unwrap_or_default());
        }
        match self.session.queue().await?.check_access().await {
            Err(error) if error.kind() == Some(FailureKind::Denial) => {
                let prefix = shown(&LockQueue::prefix(&self.session.name));
                Err(CommandError::from(error).with_hint(format!(
                    "--rolling-lock needs the permission to read and write the prefix {prefix}"
                )))
            }
            _ => Ok(self.read_attempts(0).await.unwrap_or_default()),
        }
    }

    /// Reads the attempts under the lock at `revision`, or the current ones if that is 0.
    pub async fn read_attempts(&self, revision: i64) -> Result<Vec<StoredAttempt>, CommandError> {
        self.attempts.read_once(revision).await
    }

    /// Carries out the engine's effects on the lock.
    pub async fn serve<C: Clone + PartialEq>(&self, link: &Link<C>) -> ! {
        tokio::select! {
            biased;
            never = self.session.serve(link, &self.attempts) => never,
            never = self.attempts.serve(link, &self.session.key) => never,
        }
    }

    /// Stores the last attempt of a command that exits, and leaves the queue. If the former fails, the
    /// attempt from before the try holds back the other instances.
    pub async fn release<C: Clone + PartialEq>(&self, link: &Link<C>) {
        _ = timeout(RELEASE_TIMEOUT, self.attempts.flush(link)).await;
        self.session.revoke(RELEASE_TIMEOUT).await;
    }
}

/// Whether a range selects any key with this prefix.
fn overlaps(range: &RangeRequest, prefix: &Bytes) -> bool {
    if range.range_end.is_empty() {
        return range.key.starts_with(prefix);
    }
    range.key < prefix_end(prefix) && (range.range_end == NO_END || range.range_end > prefix)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::folders::range_of;

    #[test]
    fn only_ranges_with_keys_of_the_queue_overlap_it() {
        let prefix = LockQueue::prefix(parse_lock_name("/locks/web//").unwrap().as_bytes());
        for (folder, expected) in [
            ("", true),
            ("/", true),
            ("/locks/", true),
            ("/locks/web/", true),
            ("/locks/web/a/", true),
            ("/locks/web-2/", false),
            ("/locks/web0/", false),
            ("/app/", false),
        ] {
            assert_eq!(overlaps(&range_of(&folder.into()), &prefix), expected, "{folder}");
        }
        for (key, expected) in [("/locks/web", false), ("/locks/web/a", true), ("/", false)] {
            let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
            assert_eq!(overlaps(&range, &prefix), expected, "{key}");
        }
    }
}
