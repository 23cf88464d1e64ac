//! The handle with which a request updates its entry in the table of watchers, and ends it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tokio::time::Instant;

use super::{Watcher, WatcherTable};
use crate::{
    service::{
        load::{clients::ClientCounters, lock},
        progress::{Progress, Receipt},
    },
    types::Revision,
};

/// Keeps a watcher open until it is dropped. The default is not listed.
#[derive(Default)]
pub struct WatcherGuard(pub(super) Option<Registration>);

pub(super) struct Registration {
    pub table: Arc<WatcherTable>,
    pub counters: Arc<ClientCounters>,
    pub watcher: Arc<Watcher>,
    /// Whether its verdict is new, and is to be logged once its revision is known.
    pub is_unlogged: AtomicBool,
}

impl WatcherGuard {
    pub(super) fn watcher(&self) -> Option<&Watcher> {
        self.0.as_ref().map(|registration| &*registration.watcher)
    }

    /// Returns the receipt for a response with the changes up to `revision`.
    pub fn receipt(&self, revision: Revision) -> Option<Receipt> {
        self.watcher().map(|watcher| watcher.progress.receipt(revision))
    }

    /// Records that the client needs nothing up to `revision`.
    pub fn advance(&self, revision: Revision) {
        self.watcher().inspect(|watcher| watcher.progress.advance(revision));
        self.set_known(revision);
    }

    /// Records that the state which the request names includes the changes up to `revision`.
    pub fn set_known(&self, revision: Revision) {
        let Some(Registration { table, watcher, is_unlogged, .. }) = self.0.as_ref() else {
            return;
        };
        watcher.known.advance(revision);
        if let Some(confirmation) = &watcher.confirmation
            && is_unlogged.swap(false, Relaxed)
        {
            let revision = [revision, watcher.start].into_iter().find(|it| it.0 > 0);
            confirmation.log(&watcher.client, revision, &table.rejection_lines);
        }
    }

    /// Records whether the watcher has read the history and waits for new changes.
    pub fn set_live(&self, is_live: bool) {
        self.watcher().inspect(|watcher| watcher.is_live.store(is_live, Relaxed));
    }

    /// Makes the watcher advance with `shared` too, instead of any earlier shared progress.
    pub fn share(&self, shared: &Arc<Progress>) {
        if let Some(watcher) = self.watcher()
            && let Some(earlier) = lock(&watcher.shared).replace(Arc::clone(shared))
        {
            watcher.progress.advance(earlier.sent());
        }
    }

    /// Records that the poll has a response, or that the client has canceled the watch.
    pub fn complete(&mut self) {
        self.watcher().inspect(|watcher| watcher.is_complete.store(true, Relaxed));
    }

    /// Passes on the result of a wait. An error is a response too, after which the client polls again.
    pub fn track<T, E>(&mut self, result: Result<T, E>) -> Result<T, E> {
        result.inspect_err(|_| self.complete())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Registration { table, counters, watcher, .. } = self;
        let is_complete = watcher.is_complete.load(Relaxed);
        let has_response = is_complete && watcher.abandoned().is_none();
        let started = watcher.started;
        counters.watches.fetch_sub(1, Relaxed);
        let (now, was_idle, identity_hash) =
            (Instant::now(), watcher.is_idle(), watcher.identity_hash);
        watcher.is_live.store(false, Relaxed);
        let mut entries = lock(&table.entries);
        let is_remembered = if watcher.interest.is_long_poll {
            entries.polling.remove(&(identity_hash, started, watcher.id));
            is_complete || !entries.has_successor(watcher, now)
        } else {
            // A stream can end with many watches, which must not displace the long polls.
            !is_complete
                && !was_idle
                && entries.absent_bytes + watcher.bytes() < entries.absent_bytes_max / 2
        };
        if is_remembered {
            entries.remember(watcher, watcher.abandoned().unwrap_or(now), has_response);
        } else {
            entries.remove(watcher.id);
        }
        drop(entries);
        if watcher.confirmation.is_some() && is_remembered && !has_response {
            table.announce_names();
        }
    }
}
