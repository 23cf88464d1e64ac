//! Waits for a change in any of several key ranges, and meanwhile reports on the last one.

use std::{future::pending, pin::pin, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::etcdserverpb::{RangeRequest, WatchCreateRequest},
};
use callboard_common::named_watchers::LockState;
use futures_util::future::select_all;
use tokio::time::timeout;

use crate::keys::{
    confirmer::Confirmer,
    watcher::{WatchUpdate, Watcher},
};

/// The debounce interval: changes this close together count as one.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// The maximum debounce delay when changes keep arriving.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Ranges of keys that are watched. The watches stay open while a command acts on a change, so that
/// `--wait-for-watchers` does not overlook the command.
///
/// A command with a name is pending from its first watch, and after each change, until it reports a
/// verdict. The reports are only sent within [`during`](Self::during), [`changed`](Self::changed) and
/// [`flush`](Self::flush). Without a name, they do nothing.
pub struct WatchedRanges<'a> {
    watchers: Vec<Watcher<'a>>,
    /// The watched ranges, or `None` if the watches have to be created again.
    requests: Option<Vec<RangeRequest>>,
    /// A change or an error that the caller has not been told of.
    unreported: Option<Result<(), CommandError>>,
    /// `None` unless the command has a name.
    confirmer: Option<Confirmer<'a>>,
    /// The revision of the last event that the current watches have received.
    last_event: i64,
}

impl<'a> WatchedRanges<'a> {
    /// Creates an empty set of ranges. `name` is the value of `--watcher`.
    pub fn new(context: &'a Context, name: Option<&str>) -> WatchedRanges<'a> {
        WatchedRanges {
            watchers: Vec::new(),
            requests: None,
            unreported: None,
            confirmer: name.map(|name| Confirmer::new(context, name)),
            last_event: 0,
        }
    }

    /// Reports, until the next change, that the command has applied the state of `requests` at
    /// `revision`, or why it rejects that state.
    pub fn report(&mut self, requests: &[RangeRequest], revision: i64, rejection: Option<&str>) {
        if let Some(confirmer) = &mut self.confirmer {
            let is_busy = self.unreported.is_some() || revision < self.last_event;
            confirmer.report(requests, revision, rejection, is_busy);
        }
    }

    /// Reports, until the next verdict or change, that the command is pending. The reason may be empty.
    pub fn report_pending(&mut self, reason: &str) {
        if let Some(confirmer) = &mut self.confirmer {
            confirmer.report_pending(reason);
        }
    }

    /// Adds to all further reports that the command holds its rolling lock, or waits for it.
    pub fn set_lock(&mut self, lock: Option<LockState>) {
        if let Some(confirmer) = &mut self.confirmer {
            confirmer.set_lock(lock);
        }
    }

    /// Reports that the command is exiting on request, so that no deployment counts it or waits for
    /// it. Later reports are ignored.
    pub fn report_stop(&mut self) {
        if let Some(confirmer) = &mut self.confirmer {
            confirmer.report_stop();
        }
    }

    /// Reports that the command is exiting because its program has failed after a confirmation.
    pub fn report_crash(&mut self, reason: &str) {
        if let Some(confirmer) = &mut self.confirmer {
            confirmer.report_crash(reason);
        }
    }

    /// Gives the last report time to reach a member, which remembers it after the command has exited.
    pub async fn flush(&mut self) {
        if let Some(confirmer) = &mut self.confirmer {
            confirmer.flush().await;
        }
    }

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
        self.last_event = 0;
        if let Some(confirmer) = &mut self.confirmer {
            confirmer.follow(&requests);
        }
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
    /// are no ranges. Cancel safe.
    pub async fn changed(&mut self) -> Result<(), CommandError> {
        match self.unreported.take() {
            Some(result) => result?,
            None => self.next().await?,
        }
        self.unreported = Some(Ok(()));
        _ = timeout(WAIT_MAX, async {
            while let Ok(result) = timeout(QUIET_TIME, self.next()).await {
                if result.is_err() {
                    break;
                }
            }
        })
        .await;
        self.unreported = None;
        Ok(())
    }

    async fn next(&mut self) -> Result<(), CommandError> {
        let update = loop {
            let received = self.watchers.iter().map(Watcher::next_revision).min();
            let unchanged_until = received.unwrap_or(0) - 1;
            let WatchedRanges { watchers, confirmer, .. } = self;
            let update = async {
                if watchers.is_empty() {
                    return pending().await;
                }
                select_all(watchers.iter_mut().map(|it| Box::pin(it.next_update()))).await.0
            };
            let Some(confirmer) = confirmer else { break update.await };
            tokio::select! {
                update = update => break update,
                () = confirmer.repeat(unchanged_until) => {}
            }
        };
        if let Some(confirmer) = &mut self.confirmer {
            confirmer.report_busy(!matches!(update, Ok(WatchUpdate::Response(_))));
        }
        let result = match update {
            Ok(WatchUpdate::Response(response)) if !response.canceled => {
                let last = response.events.last().and_then(|event| event.kv.as_ref());
                self.last_event = self.last_event.max(last.map_or(0, |key| key.mod_revision));
                return Ok(());
            }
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
