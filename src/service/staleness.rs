//! A request's `max_stale`: a [`BoundedRead`] with this member's clock and published state.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::timeout;

use super::{ApiContext, error::RequestError};
use crate::{
    clock::moment,
    freshness::{BoundedRead, Freshness, FreshnessState, Rule, TooOld},
    types::Revision,
};

/// A request's bound on the age of its data, and the age of what it was served.
#[derive(Debug)]
pub struct MaxStale {
    read: Mutex<BoundedRead>,
    /// Whether the bound is `replica-max-stale`, so that the client does not know about it.
    pub is_implied: bool,
}

impl MaxStale {
    pub fn new(bound: Duration) -> Arc<MaxStale> {
        Arc::new(MaxStale { read: BoundedRead::new(bound).into(), is_implied: false })
    }

    /// Returns the bound for the reads of etcd's clients, if this member is a replica that has one.
    pub fn of_replica(api: &ApiContext) -> Option<Arc<MaxStale>> {
        let bound = api.settings.replica_max_stale.filter(|_| api.published.is_replica())?;
        Some(Arc::new(MaxStale { read: BoundedRead::new(bound).into(), is_implied: true }))
    }

    fn read(&self) -> MutexGuard<'_, BoundedRead> {
        self.read.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the age in seconds, if the request was served stale data.
    pub fn served_age(&self) -> Option<u64> {
        self.read().served().map(|it| it.age_seconds(moment()))
    }

    pub(super) fn rule(&self, freshness: &Freshness) -> Rule {
        self.read().rule(freshness, moment())
    }

    pub(super) fn accept_copy(&self, api: &ApiContext) -> Result<(), RequestError> {
        let freshness = api.published.freshness.get();
        self.read().accept_copy(&freshness, moment()).map_err(|TooOld| RequestError::NoLeader)
    }

    /// See [`BoundedRead::check`].
    pub fn check(&self, api: &ApiContext) -> Result<(), RequestError> {
        let freshness = api.published.freshness.get();
        self.read().check(&freshness, moment()).map_err(|TooOld| RequestError::NoLeader)
    }

    /// See [`BoundedRead::withholds`].
    pub fn withholds(&self, own: Revision, known: Revision) -> bool {
        self.read().withholds(own, known)
    }

    /// Completes when the member is stale beyond the bound.
    pub async fn exceeded(&self, api: &ApiContext) {
        self.until(api, |it| it.state.is_stale() && self.time_left(it).is_none()).await;
    }

    /// Completes when a poll [ends early](BoundedRead::ends_poll).
    pub async fn ends_poll(&self, api: &ApiContext, from: FreshnessState) {
        self.until(api, |it| self.read().ends_poll(from, it, moment())).await;
    }

    fn time_left(&self, freshness: &Freshness) -> Option<Duration> {
        self.read().time_left(freshness, moment())
    }

    /// Completes when `is_met`, which is tested when the state changes or a stale copy reaches the bound.
    async fn until(&self, api: &ApiContext, is_met: impl Fn(&Freshness) -> bool) {
        loop {
            let seen = api.published.freshness.get();
            let time_left = self.time_left(&seen).filter(|_| seen.state.is_stale());
            if is_met(&seen) {
                return;
            }
            let changed = api.published.freshness.until(|it| it.state != seen.state);
            match time_left {
                Some(time_left) => _ = timeout(time_left, changed).await,
                None => changed.await,
            }
        }
    }
}
