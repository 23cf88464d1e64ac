//! Publishes how current this member's data is, and wakes the requests that wait for a change.

use std::mem;

use tokio::sync::watch;

use crate::{
    clock::moment,
    freshness::{Freshness, FreshnessState},
};

/// The latest [`Freshness`].
#[derive(Debug, Default)]
pub struct FreshnessStatus(watch::Sender<Freshness>);

impl FreshnessStatus {
    /// Publishes the engine's result. Only RaftNode may call this.
    pub fn set(&self, new: Freshness) {
        self.0.send_if_modified(|old| mem::replace(old, new).state != new.state);
    }

    /// Returns the result as of now.
    pub fn get(&self) -> Freshness {
        let (published, now) = (*self.0.borrow(), moment());
        let actual = published.at(now);
        if actual.state != published.state {
            // The caller may wait for this state to end, although the engine never enters it.
            self.0.send_modify(|it| *it = it.at(now));
        }
        actual
    }

    pub fn state(&self) -> FreshnessState {
        self.get().state
    }

    /// Completes when `is_met`, which is tested now and whenever the state changes.
    pub async fn until(&self, is_met: impl Fn(&Freshness) -> bool) {
        let mut changes = self.0.subscribe();
        while !is_met(&self.get()) {
            _ = changes.changed().await; // the sender outlives this borrow
        }
    }
}
