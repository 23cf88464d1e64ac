//! Watches the ranges of an instance, and tells its engine of their changes.

use std::{future::pending, pin::pin, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::etcdserverpb::{RangeRequest, WatchCreateRequest},
};
use futures_util::future::select_all;
use tokio::time::{Instant, sleep_until, timeout};

use super::{engine::Input, link::Link};
use crate::keys::watcher::{WatchUpdate, Watcher};

/// How often the progress of the watches is passed on.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long after a failure the watches are created again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The watches of an instance.
pub struct Watches<'a, C> {
    context: &'a Context,
    link: &'a Link<C>,
    watchers: Vec<Watcher<'a>>,
    /// The watched ranges, or `None` if the watches have to be created again.
    ranges: Option<Vec<RangeRequest>>,
    /// When the watches may be created again after a failure.
    retry_at: Option<Instant>,
}

impl<'a, C: Clone + PartialEq> Watches<'a, C> {
    pub fn new(context: &'a Context, link: &'a Link<C>) -> Watches<'a, C> {
        Watches { context, link, watchers: Vec::new(), ranges: None, retry_at: None }
    }

    /// Watches `ranges` for changes after `revision`. Intact watches of the same ranges are kept.
    pub async fn watch(&mut self, ranges: Vec<RangeRequest>, revision: i64) {
        if self.ranges.as_ref() == Some(&ranges) {
            return;
        }
        self.watchers.clear();
        self.link.watched_until.set(0);
        if let Some(at) = self.retry_at.take() {
            sleep_until(at).await;
        }
        // There are ranges only once the client has read them.
        if let (false, Ok(client)) = (ranges.is_empty(), self.context.client().await) {
            for RangeRequest { key, range_end, .. } in ranges.iter().cloned() {
                let start_revision = revision + 1;
                let request =
                    WatchCreateRequest { key, range_end, start_revision, ..<_>::default() };
                let mut watcher = Watcher::new(self.context, client, request);
                watcher.is_quiet = !self.watchers.is_empty();
                self.watchers.push(watcher);
            }
        }
        self.ranges = Some(ranges);
    }

    /// Serves the watches until `work` is done.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                output = &mut work => return output,
                _ = self.receive() => {}
            }
        }
    }

    /// Passes on changes until the watches fail. Reports the error, and returns it. Cancel safe.
    pub async fn receive(&mut self) -> CommandError {
        while !self.watchers.is_empty() {
            let received = self.watchers.iter().map(Watcher::next_revision).min();
            self.link.watched_until.set(received.unwrap_or(0) - 1);
            let updates = self.watchers.iter_mut().map(|watcher| Box::pin(watcher.next_update()));
            let next = async { select_all(updates).await.0 };
            let Ok(update) = timeout(PROGRESS_INTERVAL, next).await else { continue };
            let error = match update {
                Ok(WatchUpdate::Response(response)) if !response.canceled => {
                    let keys = response.events.iter().filter_map(|event| event.kv.as_ref());
                    let mut revisions: Vec<_> = keys.map(|key| key.mod_revision).collect();
                    revisions.dedup();
                    revisions.resize(revisions.len().max(1), 0);
                    for revision in revisions {
                        self.link.handle(Input::Changed { revision: Some(revision) });
                    }
                    continue;
                }
                Ok(WatchUpdate::Response(response)) if response.compact_revision == 0 => {
                    Some(CommandError::watch_ended(response.cancel_reason))
                }
                // A compaction counts as a change, so that the keys are read again. So does a
                // reconnection, because a restored cluster can have the same ID and a later revision.
                Ok(WatchUpdate::Response(_)) => {
                    self.watchers.clear();
                    None
                }
                Ok(WatchUpdate::Reconnected { .. }) => None,
                Err(error) => Some(error.into()),
            };
            self.ranges = None;
            self.link.handle(Input::Changed { revision: None });
            if let Some(error) = error {
                self.watchers.clear();
                self.retry_at = Some(Instant::now() + RETRY_DELAY);
                self.context.note_error(&error);
                return error;
            }
        }
        pending().await
    }
}
