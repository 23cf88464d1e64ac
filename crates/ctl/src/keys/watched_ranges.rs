//! Waits for a change in any of several key ranges.

use std::{pin::pin, time::Duration};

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

/// Ranges of keys that are watched. The watches stay open while a command acts on a change, so that
/// `--wait-for-watchers` does not overlook the command.
#[derive(Default)]
pub struct WatchedRanges<'a> {
    watchers: Vec<Watcher<'a>>,
    /// The watched ranges, or `None` if the watches have to be created again.
    requests: Option<Vec<RangeRequest>>,
    /// A change or an error that the caller has not been told of.
    unreported: Option<Result<(), CommandError>>,
}

impl<'a> WatchedRanges<'a> {
    /// Watches the ranges of `requests` for changes after `revision`, or from now on if it is 0.
    /// Intact watches of the same ranges are kept.
    pub async fn watch(
        &mut self,
        context: &'a Context,
        requests: Vec<RangeRequest>,
        revision: i64,
    ) -> Result<(), CommandError> {
        if self.requests.as_ref() == Some(&requests) {
            return Ok(());
        }
        let client = context.client().await?;
        let start_revision = if revision == 0 { 0 } else { revision + 1 };
        let watchers = requests.iter().cloned().enumerate().map(|(index, request)| {
            let RangeRequest { key, range_end, .. } = request;
            let request =
                WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
            let mut watcher = Watcher::new(context, client, request);
            watcher.is_quiet = index > 0;
            watcher
        });
        self.watchers = watchers.collect();
        self.requests = Some(requests);
        Ok(())
    }

    /// Serves the watches until `work` is done. [`changed`](Self::changed) reports what they receive.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                output = &mut work => return output,
                result = self.next() => self.unreported = Some(result),
            }
        }
    }

    /// Waits until the keys may have changed, and then for changes to settle. Waits forever if there
    /// are no ranges.
    pub async fn changed(&mut self) -> Result<(), CommandError> {
        match self.unreported.take() {
            Some(result) => result?,
            None => self.next().await?,
        }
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
        let update = select_all(next).await.0;
        let result = match update {
            Ok(WatchUpdate::Response(response)) if !response.canceled => return Ok(()),
            Ok(WatchUpdate::Response(response)) if response.compact_revision == 0 => {
                Err(CommandError::watch_ended(response.cancel_reason))
            }
            // A compaction counts as a change, so that the caller reads the keys again. So does a
            // reconnection, because a restored cluster can have the same ID and a later revision.
            Ok(_) => Ok(()),
            Err(error) => Err(error.into()),
        };
        self.requests = None;
        if result.is_err() {
            self.watchers.clear();
        }
        result
    }
}
