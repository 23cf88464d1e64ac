//! Applies the rules of [`crate::freshness`] to requests.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{ApiContext, access::Confirm, caller::RequestContext, error::RequestError};
use crate::{
    clock::moment,
    freshness::{CUT_OFF_TIMEOUTS, RequestKind, Rule},
};

impl ApiContext {
    /// Fails if the member's state rejects requests of this kind.
    pub fn admit(&self, kind: RequestKind) -> Result<(), RequestError> {
        match kind.rule(self.published.freshness.state()) {
            // The disk is then the reason why the member cannot catch up.
            Rule::Reject if self.published.disk.is_unwritable() => Err(RequestError::Unwritable),
            Rule::Reject => Err(RequestError::NoLeader),
            Rule::Proceed | Rule::ServeCopy => Ok(()),
        }
    }

    /// Completes when a request of this kind must stop waiting for the leader, immediately if that is
    /// already so.
    pub async fn gives_up(&self, kind: RequestKind) {
        self.published.freshness.until(|it| kind.rule(it.state) != Rule::Proceed).await;
    }

    /// Waits until the caller may read the published state: for a read index, or until the member is
    /// not current if the caller accepts its copy.
    pub async fn wait_until_readable(&self, caller: &RequestContext) -> Result<(), RequestError> {
        let Some(max_stale) = &caller.max_stale else { return self.read_index().await };
        // Boxed, so that it does not enlarge the future of every read.
        Box::pin(async {
            tokio::select! {
                biased;
                result = self.fall_back(caller) => result,
                result = self.read_index() => match result {
                    // With a long election timeout, the request's ends before the member is behind.
                    Err(RequestError::TimedOut(_)) => max_stale.accept_copy(self).or(result),
                    result => result,
                },
            }
        })
        .await
    }

    /// Completes when a request with `max_stale` should stop waiting for a leader, with an error if
    /// this member's copy is too old. Never completes for other requests.
    pub async fn fall_back(&self, caller: &RequestContext) -> Result<(), RequestError> {
        let Some(max_stale) = &caller.max_stale else { return std::future::pending().await };
        if caller.requires_leader {
            self.gives_up(RequestKind::WithinBound).await; // it does not wait through a failover
        } else {
            self.published.freshness.until(|it| max_stale.rule(it) != Rule::Proceed).await;
        }
        max_stale.accept_copy(self)
    }

    /// Fails if the caller requires a leader, this member cannot use one, and the caller does not
    /// accept its copy.
    pub async fn require_leader(&self, caller: &RequestContext) -> Result<(), RequestError> {
        match &caller.max_stale {
            _ if !caller.requires_leader => Ok(()),
            Some(max_stale) => max_stale.check(self),
            None => {
                self.wait_for_leader().await?;
                self.admit(RequestKind::FailFast)
            }
        }
    }

    /// Fails if there is no leader, once the member has not been current for an election timeout.
    ///
    /// The election begins as soon as a leader exits, which is also when its clients reconnect. In
    /// etcd, they arrive earlier and are accepted, and `etcdctl watch` does not retry a rejection.
    pub async fn wait_for_leader(&self) -> Result<(), RequestError> {
        let has_leader = || self.published.raft.leader().is_some();
        if has_leader() {
            return Ok(());
        }
        let freshness = &self.published.freshness;
        let outage = freshness.get().last_current.map_or(Duration::MAX, |at| moment().since(at));
        let left = self.settings.election_timeout.saturating_sub(outage);
        if !left.is_zero() {
            // Boxed, so that it does not enlarge the future of every call.
            _ = Box::pin(timeout(left, freshness.until(|_| has_leader()))).await;
        }
        has_leader().then_some(()).ok_or(RequestError::NoLeader)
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
                Some(_) if is_stale => {
                    tokio::time::sleep(CUT_OFF_TIMEOUTS * api.settings.election_timeout).await;
                }
                Some(_) => api.published.freshness.until(|it| it.state.is_stale()).await,
                None => api.gives_up(RequestKind::FailFast).await,
            }
        }
    }

    /// Returns how the caller's denial is confirmed. A caller that accepts this member's copy of the
    /// keys accepts its copy of the users too.
    pub fn confirmation_for(&self, caller: &RequestContext) -> Confirm {
        match caller.max_stale.as_ref().map(|it| it.rule(&self.published.freshness.get())) {
            Some(Rule::ServeCopy) => Confirm::Briefly,
            _ => Confirm::Always,
        }
    }
}
