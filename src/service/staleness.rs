//! A request's `max_stale`, and its comparison with the age of this member's copy.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::timeout;

use super::{ApiContext, error::RequestError};
use crate::published::Moment;

/// A request's bound on the age of its data, and the age of what it was served.
#[derive(Debug)]
pub struct MaxStale {
    bound: Duration,
    /// Whether the bound is `replica-max-stale`, so that the client does not know about it.
    pub is_implied: bool,
    /// When the served data was current. `None` if it is not stale.
    served: Mutex<Option<Moment>>,
}

impl MaxStale {
    pub fn new(bound: Duration) -> Arc<MaxStale> {
        Arc::new(MaxStale { bound, is_implied: false, served: Mutex::default() })
    }

    /// Returns the bound for the reads of etcd's clients, if this member is a replica that has one.
    pub fn of_replica(api: &ApiContext) -> Option<Arc<MaxStale>> {
        let bound = api.settings.replica_max_stale.filter(|_| api.published.is_replica())?;
        Some(Arc::new(MaxStale { bound, is_implied: true, served: Mutex::default() }))
    }

    fn served(&self) -> MutexGuard<'_, Option<Moment>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the age in seconds, if the request was served stale data.
    pub fn served_age(&self) -> Option<u64> {
        self.served().map(Moment::age_seconds)
    }

    /// Returns when the member's copy was current, if that is within the bound.
    pub(super) fn acceptable(&self, api: &ApiContext) -> Option<Moment> {
        api.published.freshness.confirmed().filter(|moment| moment.age() < self.bound)
    }

    /// Records that the member's copy is about to be served as stale. Fails if it is too old.
    pub(super) fn accept(&self, api: &ApiContext) -> Result<(), RequestError> {
        *self.served() = Some(self.acceptable(api).ok_or(RequestError::NoLeader)?);
        Ok(())
    }

    /// Precedes a read that does not wait for the leader. Fails if the member's copy is stale and
    /// too old.
    pub fn check(&self, api: &ApiContext) -> Result<(), RequestError> {
        if api.may_be_stale() {
            return self.accept(api);
        }
        *self.served() = None;
        Ok(())
    }

    /// Completes when the member is stale beyond the bound.
    pub(super) async fn exceeded(&self, api: &ApiContext) {
        let freshness = &api.published.freshness;
        while !freshness.is_stale() || self.acceptable(api).is_some() {
            freshness.changed(false).await;
            self.changed(api, true).await;
        }
    }

    /// Completes when the member is no longer as `was_stale` says, or is stale beyond the bound.
    pub async fn changed(&self, api: &ApiContext, was_stale: bool) {
        let changed = || api.published.freshness.changed(was_stale);
        if !was_stale {
            // During a failover, the client may just have been told that the data is stale.
            if api.has_no_leader() {
                _ = timeout(api.leaderless_max(), changed()).await;
            } else {
                changed().await;
            }
            return;
        }
        while let Some(moment) = self.acceptable(api)
            && timeout(self.bound.saturating_sub(moment.age()), changed()).await.is_err()
        {}
    }
}
