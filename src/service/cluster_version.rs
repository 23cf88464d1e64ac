//! Raises the cluster version at startup: to 0.5, which every supported peer has, or to the latest
//! one in a new cluster.
//!
//! New, adopted and restored data can be at 0.4. The version is raised through the log, because all
//! members must apply the first entries to the same state, whichever release has created theirs.

use std::{sync::Arc, time::Duration};

use super::{ApiContext, error::RequestError};
use crate::{
    command::Command,
    types::{ClusterVersion, Version},
};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns once this member has applied version 0.5, so that it governs all later proposals.
pub async fn raise_to_minimum(api: &ApiContext) -> Result<(), RequestError> {
    if api.published.state.load().cluster_version() < ClusterVersion::V0_5 {
        api.propose(Command::RaiseClusterVersion).await?;
    }
    Ok(())
}

/// Raises the version once, and then in the background until that succeeds. `is_new` says whether
/// this member has started with the initial state of its cluster, and an empty log.
pub async fn raise_at_startup(api: &Arc<ApiContext>, is_new: bool) {
    if try_to_raise(api, is_new).await {
        return;
    }
    let api = Arc::clone(api);
    actix::spawn(async move {
        while !try_to_raise(&api, is_new).await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    });
}

/// Returns whether no further attempt is needed.
async fn try_to_raise(api: &ApiContext, is_new: bool) -> bool {
    let mut is_settled = true;
    if is_new && may_become_latest(api) {
        // This fails until every voter is known to support the version.
        let result = api.propose(Command::RaiseClusterVersionV0_10).await;
        is_settled = matches!(result, Ok(_) | Err(RequestError::Stopped));
    }
    // A leader of 0.9.0 rejects this unless it has met all members, and raises the version itself
    // when it is upgraded.
    let result = raise_to_minimum(api).await;
    is_settled
        && matches!(result, Ok(()) | Err(RequestError::Stopped | RequestError::Unsupported(_)))
}

/// Whether the version is not the latest one, and no member is known to run an older release. A
/// cluster that has had such a member keeps its way back until an operator ends it.
fn may_become_latest(api: &ApiContext) -> bool {
    let state = api.published.state.load();
    let mut releases = state.members().iter().filter_map(|it| api.published.peer_version(it.id));
    state.cluster_version() < ClusterVersion::LATEST
        && releases.all(|release| release >= Version::LATEST_CLUSTER_VERSION)
}
