//! Detects that a watch has connected to a cluster that was restored or replaced.

use std::time::Duration;

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    rpc::api::etcdserverpb::{RangeRequest, ResponseHeader, WatchCreateRequest},
};

/// The delay before the check is repeated, if a member has served its own copy.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The place in a cluster's history at which a watch continues.
#[derive(Clone, Copy)]
pub struct Position {
    /// `None` before the watch's first response.
    pub cluster_id: Option<u64>,
    /// The first revision whose events have not arrived.
    pub next_revision: i64,
}

impl Position {
    /// Whether a response comes from a history that has reached this position.
    fn is_reached_by(self, header: ResponseHeader) -> bool {
        self.cluster_id.is_none_or(|id| id == header.cluster_id)
            && self.next_revision <= header.revision + 1
    }
}

/// Fails if the cluster's history does not lead to `position`. `now` is the header with which a
/// member has accepted the watch. No event can describe a restore, because the command does not
/// know which keys have existed before it.
pub async fn require_same_history(
    context: &Context,
    watch: &WatchCreateRequest,
    position: Position,
    now: ResponseHeader,
) -> Result<(), CommandError> {
    if position.is_reached_by(now) {
        return Ok(());
    }
    // Only a linearizable read tells a restored cluster from a member that lags. Unlike a watch, it
    // accepts no empty key.
    let key = if watch.key.is_empty() { vec![0].into() } else { watch.key.clone() };
    let read = RangeRequest { key, count_only: true, ..RangeRequest::default() };
    let (client, limit) = (context.client().await?, context.global.command_timeout());
    let current = loop {
        let response = context.call_until_served(client, read.clone(), limit).await?;
        let header = response.header.unwrap_or_default();
        if position.is_reached_by(header) {
            return Ok(());
        }
        if !client.staleness.is_stale() {
            break header.revision;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let message = if position.cluster_id.is_some() {
        format!("the cluster was restored or replaced, and is at revision {current}")
    } else {
        let wanted = position.next_revision;
        format!("the cluster is at revision {current}, not {wanted}, and may have been restored")
    };
    let explanation = format!(
        "{message}\n\
         keys may have been changed or removed without an event\n\
         read the keys again, and watch from the revision after that read"
    );
    let error = CommandError::new(ExitStatus::Interrupted, message);
    Err(CommandError { explanation: Some(explanation), ..error })
}
