//! Lets `/kv` and `/services` fail quickly on a member that cannot serve a request, so that clients
//! and proxies move to another. v2 and v3 requests wait for their timeout instead, as in etcd.

use std::pin::Pin;

use super::v3::error::RpcError;
use crate::{freshness::RequestKind, service::ApiContext};

/// Runs a read that may need the leader. Fails if it has to wait while the member is cut off. A read
/// that `accepts_stale` data decides that itself.
pub async fn read<T, E: From<RpcError>>(
    api: &ApiContext,
    accepts_stale: bool,
    read: Pin<&mut impl Future<Output = Result<T, E>>>,
) -> Result<T, E> {
    tokio::select! {
        biased;
        result = read => result,
        () = api.gives_up(RequestKind::FailFast), if !accepts_stale => Err(RpcError::NoLeader.into()),
    }
}

/// Runs a write, unless the member is cut off. If that happens while the write is in flight, the
/// error is a timeout, because the outcome is unknown.
pub async fn write<T, E: From<RpcError>>(
    api: &ApiContext,
    write: Pin<&mut impl Future<Output = Result<T, E>>>,
) -> Result<T, E> {
    api.admit(RequestKind::FailFast).map_err(RpcError::from)?;
    tokio::select! {
        biased;
        result = write => result,
        () = api.gives_up(RequestKind::FailFast) => Err(RpcError::TimeoutConnectionLost.into()),
    }
}
