//! Linearizable reads by operators, which must succeed while other clients overload the member.

use tokio::time::{Instant, timeout_at};

use crate::{
    actors::raft_node::ReadIndex,
    freshness::RequestKind,
    service::{ApiContext, caller::RequestContext, error::RequestError},
};

impl ApiContext {
    /// Waits for a read index before a read of alarms, members, users or roles. Like changes of
    /// these, a read by `root` has no request limit.
    pub async fn admin_read_index(&self, caller: &RequestContext) -> Result<(), RequestError> {
        if self.authorize_root(caller).is_err() {
            return self.read_index().await;
        }
        self.admit(RequestKind::Consensus)?;
        let started = Instant::now();
        let response = self.raft_node.read_index.send_exempt(ReadIndex)?;
        let outcome = timeout_at(started + self.settings.request_timeout, response).await;
        self.monitoring.metrics.observe_read_index(started.elapsed());
        match outcome.map_err(|_| self.timed_out(started))??.map_err(RequestError::from) {
            Err(RequestError::TimedOut(_)) => Err(self.timed_out(started)),
            outcome => outcome.map(drop),
        }
    }
}
