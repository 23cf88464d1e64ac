//! Serves this member's own copy to callers that accept stale data, while it has no leader.

use std::{sync::Arc, time::Duration};

use super::{ApiContext, access::Confirm, caller::RequestContext, error::RequestError};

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
        if !self.may_be_stale() {
            tokio::select! {
                () = self.published.raft.leader_absence.exceeds(Duration::ZERO) => {}
                () = self.published.freshness.changed(false) => {}
            }
        }
        if max_stale.acceptable(self).is_none() && !caller.has_leader {
            self.cut_off().await; // like any request, it waits through an ordinary failover
        }
        max_stale.accept(self)
    }

    /// Fails if the caller requires a leader, there is none, and it does not accept this member's copy.
    pub fn require_leader(&self, caller: &RequestContext) -> Result<(), RequestError> {
        match &caller.max_stale {
            Some(max_stale) if caller.has_leader => max_stale.check(self),
            None if caller.has_leader && self.has_no_leader() => Err(RequestError::NoLeader),
            _ => Ok(()),
        }
    }

    /// Completes when the stream of a caller that requires a leader must end.
    pub fn stream_needs_leader(
        self: &Arc<Self>,
        caller: &RequestContext,
    ) -> impl Future<Output = ()> + use<> {
        let (max_stale, is_stale) = (caller.max_stale.clone(), caller.stale_age().is_some());
        let api = Arc::clone(self);
        async move {
            match max_stale {
                Some(max_stale) if max_stale.is_implied => max_stale.exceeded(&api).await,
                // Only its headers say that a stream is stale, so it ends even if a leader returns.
                Some(_) if is_stale => tokio::time::sleep(api.leaderless_max()).await,
                Some(_) => api.published.freshness.changed(false).await,
                None => api.leader_lost().await,
            }
        }
    }

    /// Returns how the caller's denial is confirmed. A caller that accepts this member's copy of the
    /// keys accepts its copy of the users too.
    pub fn confirmation_for(&self, caller: &RequestContext) -> Confirm {
        let acceptable = caller.max_stale.as_ref().and_then(|max_stale| max_stale.acceptable(self));
        if acceptable.is_some() && self.may_be_stale() { Confirm::Briefly } else { Confirm::Always }
    }
}
