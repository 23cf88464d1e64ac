//! Waits for a change in any of several key ranges.

use std::time::Duration;

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::etcdserverpb::{RangeRequest, WatchCreateRequest},
};
use futures_util::future::select_all;
use tokio::time::timeout;

use crate::keys::watcher::{WatchUpdate, Watcher};

/// The debounce interval: changes this close together count as one.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// The maximum debounce delay when changes keep arriving.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Ranges of keys that are watched.
pub struct WatchedRanges<'a> {
    watchers: Vec<Watcher<'a>>,
}

impl<'a> WatchedRanges<'a> {
    /// Watches the ranges of `requests` for changes after `revision`, or from now on if it is 0.
    pub async fn new(
        context: &'a Context,
        requests: Vec<RangeRequest>,
        revision: i64,
    ) -> Result<WatchedRanges<'a>, CommandError> {
        let client = context.client().await?;
        let start_revision = if revision == 0 { 0 } else { revision + 1 };
        let watchers = requests.into_iter().enumerate().map(|(index, request)| {
            let RangeRequest { key, range_end, .. } = request;
            let request =
                WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
            let mut watcher = Watcher::new(context, client, request);
            watcher.is_quiet = index > 0;
            watcher
        });
        let watchers = watchers.collect();
        Ok(WatchedRanges { watchers })
    }

    /// Waits until the keys may have changed, and then for changes to settle. Waits forever if there
    /// are no ranges.
    pub async fn changed(&mut self) -> Result<(), CommandError> {
        self.next().await?;
        _ = timeout(WAIT_MAX, async {
            while let Ok(result) = timeout(QUIET_TIME, self.next()).await {
                if result.is_err() {
                    break;
                }
            }
        })
        .await;
        Ok(())
    }

    async fn next(&mut self) -> Result<(), CommandError> {
        if self.watchers.is_empty() {
            return std::future::pending().await;
        }
        let next = self.watchers.iter_mut().map(|watcher| Box::pin(watcher.next_update()));
        match select_all(next).await.0? {
            WatchUpdate::Response(response)
                if response.canceled && response.compact_revision == 0 =>
            {
                Err(CommandError::watch_ended(response.cancel_reason))
            }
            // A compaction counts as a change, so that the caller reads the keys again. So does a
            // reconnection, because a restored cluster can have the same ID and a later revision.
            _ => Ok(()),
        }
    }
}
