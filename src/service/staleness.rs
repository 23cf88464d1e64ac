//! Serves this member's own copy to callers that accept stale data, while it has no leader.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::timeout;

use super::{ApiContext, access::Confirm, caller::RequestContext, error::RequestError};
use crate::published::Moment;

/// A request's bound on the age of its data, and the age of what it was served.
#[derive(Debug)]
pub struct MaxStale {
    bound: Duration,
    /// When the served data was current. `None` if it is not stale.
    served: Mutex<Option<Moment>>,
}

impl MaxStale {
    pub fn new(bound: Duration) -> Arc<MaxStale> {
        Arc::new(MaxStale { bound, served: Mutex::default() })
    }

    fn served(&self) -> MutexGuard<'_, Option<Moment>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the age in seconds, if the request was served stale data.
    pub fn served_age(&self) -> Option<u64> {
        self.served().map(Moment::age_seconds)
    }

    /// Returns when the member's copy was current, if that is within the bound.
    fn acceptable(&self, api: &ApiContext) -> Option<Moment> {
        api.published.freshness.confirmed().filter(|moment| moment.age() < self.bound)
    }

    /// Records that the member's copy is about to be served as stale. Fails if it is too old.
    fn accept(&self, api: &ApiContext) -> Result<(), RequestError> {
        *self.served() = Some(self.acceptable(api).ok_or(RequestError::NoLeader)?);
        Ok(())
    }

    /// Precedes a read that does not wait for the leader. Fails if the member's copy is stale and
    /// too old.
    pub fn check(&self, api: &ApiContext) -> Result<(), RequestError> {
        if api.has_no_leader() || api.published.freshness.is_stale() {
            return self.accept(api);
        }
        *self.served() = None;
        Ok(())
    }

    /// Completes when the member is no longer as `was_stale` says, or is stale beyond the bound.
    pub async fn changed(&self, api: &ApiContext, was_stale: bool) {
        let changed = || api.published.freshness.changed(was_stale);
        if !was_stale {
            return changed().await;
        }
        while let Some(moment) = self.acceptable(api)
            && timeout(self.bound.saturating_sub(moment.age()), changed()).await.is_err()
        {}
    }
}

impl RequestContext {
    /// Returns the age in seconds, if the request was served stale data.
    pub fn stale_age(&self) -> Option<u64> {
        self.max_stale.as_ref()?.served_age()
    }
}

impl ApiContext {
    /// Waits until the caller may read the published state: for a read index, or until there is no
    /// leader if the caller accepts this member's copy.
    pub async fn wait_until_readable(&self, caller: &RequestContext) -> Result<(), RequestError> {
        if caller.max_stale.is_none() {
            return self.read_index().await;
        }
        // Boxed, so that it does not enlarge the future of every read.
        Box::pin(async {
            tokio::select! {
                biased;
                result = self.fall_back(caller) => result,
                result = self.read_index() => result,
            }
        })
        .await
    }

    /// Completes when a request with `max_stale` should stop waiting for a leader, with an error if
    /// this member's copy is too old. Never completes for other requests.
    pub async fn fall_back(&self, caller: &RequestContext) -> Result<(), RequestError> {
        let Some(max_stale) = &caller.max_stale else { return std::future::pending().await };
        if !self.has_no_leader() {
            self.published.raft.leader_absence.exceeds(Duration::ZERO).await;
        }
        if max_stale.acceptable(self).is_none() && !caller.has_leader {
            self.cut_off().await; // like any request, it waits through an ordinary failover
        }
        max_stale.accept(self)
    }

    /// Fails if the caller requires a leader, there is none, and it does not accept this member's copy.
    pub fn require_leader(&self, caller: &RequestContext) -> Result<(), RequestError> {
        if !caller.has_leader || !self.has_no_leader() {
            return Ok(());
        }
        caller.max_stale.as_ref().ok_or(RequestError::NoLeader)?.accept(self)
    }

    /// Returns how the caller's denial is confirmed. A caller that accepts this member's copy of the
    /// keys accepts its copy of the users too.
    pub fn confirmation_for(&self, caller: &RequestContext) -> Confirm {
        let acceptable = caller.max_stale.as_ref().and_then(|max_stale| max_stale.acceptable(self));
        if acceptable.is_some() && self.has_no_leader() {
            Confirm::Briefly
        } else {
            Confirm::Always
        }
    }
}
