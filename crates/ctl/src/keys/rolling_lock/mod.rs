//! The option `--rolling-lock`, with which the instances of `run` or `render` apply a change in turn.

mod policy;
mod session;

use std::{cell::Cell, future::pending, time::Duration};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::{FailureKind, api::etcdserverpb::RangeRequest},
};
use callboard_common::named_watchers::LockState;

pub use self::policy::{Stage, Step};
use self::{policy::Position, session::QueueSession};
use crate::keys::{
    lock_queue::LockQueue,
    range::{NO_END, prefix_end},
    watched_ranges::WatchedRanges,
};

/// How long a command that exits tries to release the lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args, Debug)]
pub struct RollingArgs {
    /// Apply each change while holding this lock, so that instances take turns. An instance that
    /// rejects a change keeps the lock, which stops the change there
    #[arg(long, value_name = "KEY", requires = "watcher", value_parser = parse_lock_name)]
    rolling_lock: Option<String>,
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

/// A command's rolling lock. Without `--rolling-lock`, it lets the command apply every change
/// immediately.
pub struct RollingLock<'a> {
    context: &'a Context,
    session: Option<QueueSession<'a>>,
    is_released_at_exit: Cell<bool>,
    has_reported_problem: Cell<bool>,
}

impl<'a> RollingLock<'a> {
    pub fn new(context: &'a Context, args: &RollingArgs, watcher: Option<&str>) -> RollingLock<'a> {
        let session = args.rolling_lock.clone().zip(watcher).map(|(name, watcher)| {
            QueueSession::new(context, name.into(), watcher, args.max_parallel.into())
        });
        RollingLock {
            context,
            session,
            is_released_at_exit: Cell::new(true),
            has_reported_problem: Cell::new(false),
        }
    }

    /// Whether the command has `--rolling-lock`.
    pub fn is_enabled(&self) -> bool {
        self.session.is_some()
    }

    /// Fails if the lock's keys are among those that the command follows.
    pub fn check_not_watched(&self, watched: &[RangeRequest]) -> Result<(), CommandError> {
        let Some(QueueSession { name, .. }) = &self.session else { return Ok(()) };
        let prefix = LockQueue::prefix(name);
        let Some(range) = watched.iter().find(|range| overlaps(range, &prefix)) else {
            return Ok(());
        };
        let (name, keys) = (shown(name), shown(&range.key));
        let message = format!("the lock {name} overlaps the watched keys at {keys}");
        let hint = "taking the lock would count as a change; choose another --rolling-lock";
        Err(CommandError::arguments(message).with_hint(hint))
    }

    /// Fails if the user may not take the lock. An outage does not keep the command from starting.
    pub async fn check_access(&self) -> Result<(), CommandError> {
        let Some(session) = &self.session else { return Ok(()) };
        if self.context.client().await?.staleness.is_stale() {
            return Ok(());
        }
        match session.queue().await?.check_access().await {
            Err(error) if error.kind() == Some(FailureKind::Denial) => {
                let prefix = shown(&LockQueue::prefix(&session.name));
                Err(CommandError::from(error).with_hint(format!(
                    "--rolling-lock needs the permission to read and write the prefix {prefix}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Serves the lock until `work` is done, and then releases it.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let Some(session) = &self.session else { return work.await };
        let output = tokio::select! {
            output = work => output,
            never = Box::pin(session.serve()) => match never {},
        };
        if self.is_released_at_exit.get() {
            session.revoke(RELEASE_TIMEOUT).await;
        }
        output
    }

    /// Leaves a lock that the command holds to expire after its exit. That gives the deploying command
    /// time to revert a change before the next instance tries it.
    pub fn keep_at_exit(&self) {
        let position = self.session.as_ref().map(QueueSession::position);
        let is_holder = matches!(position, Some(Position::Holding { .. } | Position::InDoubt));
        self.is_released_at_exit.set(!is_holder);
    }

    /// Joins or leaves the queue as `stage` requires, and shows the position in the watcher's reports.
    pub fn advance(&self, stage: Stage, ranges: &mut WatchedRanges<'_>) -> Step {
        let is_due = matches!(stage, Stage::Due { .. });
        let Some(session) = &self.session else {
            return if is_due { Step::Apply } else { Step::Stay };
        };
        let step = policy::next_step(stage, session.position());
        if matches!(step, Step::Join | Step::Leave) {
            session.set_wanted(step == Step::Join);
        }
        ranges.set_lock(match session.position() {
            Position::Outside => None,
            Position::Waiting => Some(LockState::Waiting),
            Position::Holding { .. } | Position::InDoubt => Some(LockState::Holding),
        });
        let problem = session.problem().filter(|_| is_due);
        let had_problem = self.has_reported_problem.replace(problem.is_some());
        match problem {
            Some(problem) => ranges.report_pending(&format!("cannot take the lock: {problem}")),
            None if had_problem && is_due => ranges.report_pending(""),
            None => {}
        }
        step
    }

    /// Waits until [`advance`](Self::advance) may have another result. Cancel safe.
    pub async fn changed(&self) {
        match &self.session {
            Some(session) => session.changes.notified().await,
            None => pending().await,
        }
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
