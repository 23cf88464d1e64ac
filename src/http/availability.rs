//! Lets `/kv` and `/services` fail quickly on a member that cannot serve a request, so that clients
//! and proxies move to another. v2 and v3 requests wait for their timeout instead, as in etcd.

use std::{pin::Pin, time::Duration};

use super::v3::error::{NO_LEADER, RpcError, TIMEOUT_CONNECTION_LOST};
use crate::service::ApiContext;

/// A member is cut off after this many election timeouts without a leader. An ordinary failover
/// takes less.
const LEADERLESS_TIMEOUTS_MAX: u32 = 3;

fn leaderless_max(api: &ApiContext) -> Duration {
    LEADERLESS_TIMEOUTS_MAX * api.settings.election_timeout
}

/// Completes when the member is cut off, immediately if it already is.
pub async fn cut_off(api: &ApiContext) {
    api.published.raft.leader_absence.exceeds(leaderless_max(api)).await;
}

/// Runs a read that may need the leader. Fails if it has to wait while the member is cut off.
pub async fn read<T, E: From<RpcError>>(
    api: &ApiContext,
    read: Pin<&mut impl Future<Output = Result<T, E>>>,
) -> Result<T, E> {
    tokio::select! {
        biased;
        result = read => result,
        () = cut_off(api) => Err(NO_LEADER.into()),
    }
}

/// Runs a write, unless the member is cut off. If that happens while the write is in flight, the
/// error is a timeout, because the outcome is unknown.
pub async fn write<T, E: From<RpcError>>(
    api: &ApiContext,
    write: Pin<&mut impl Future<Output = Result<T, E>>>,
) -> Result<T, E> {
    if api.published.raft.leader_absence.duration() >= leaderless_max(api) {
        return Err(NO_LEADER.into());
    }
    tokio::select! {
        biased;
        result = write => result,
        () = cut_off(api) => Err(TIMEOUT_CONNECTION_LOST.into()),
    }
}
