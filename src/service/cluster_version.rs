//! Raises the cluster version at startup: to 0.5, or in a new cluster to the latest one that all
//! founders support.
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
    if current_version(api) < ClusterVersion::V0_5 {
        api.propose(Command::RaiseClusterVersion).await?;
    }
    Ok(())
}

/// Raises the version once, and then in the background until that succeeds. `is_new` says whether
/// this member has started with the initial state of its cluster, and an empty log.
pub async fn raise_at_startup(api: &Arc<ApiContext>, is_new: bool) {
    // The founders of this release skip 0.5. A founder that finds it joins an upgraded cluster.
    let is_new = is_new && current_version(api) != ClusterVersion::V0_5;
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
    if !is_new {
        return is_final(&raise_to_minimum(api).await);
    }
    let mut is_settled = true;
    if may_become_latest(api) {
        // This fails until every voter is known to support the version.
        is_settled &= is_final(&api.propose(Command::RaiseClusterVersionV0_11).await);
    }
    if current_version(api) < ClusterVersion::V0_10 {
        // Every supported peer has this version, so only a leader of 0.10.0 waits for all voters.
        is_settled &= is_final(&api.propose(Command::RaiseClusterVersionV0_10).await);
    }
    is_settled
}

/// Whether a proposal has succeeded, or the member is stopping.
fn is_final<T>(result: &Result<T, RequestError>) -> bool {
    matches!(result, Ok(_) | Err(RequestError::Stopped))
}

fn current_version(api: &ApiContext) -> ClusterVersion {
    api.published.state.load().cluster_version()
}

/// Whether the version is not the latest one, and no member is known to run an older release. A
/// cluster that has had such a member keeps its way back until an operator ends it.
fn may_become_latest(api: &ApiContext) -> bool {
    let state = api.published.state.load();
    let mut releases = state.members().iter().filter_map(|it| api.published.peer_version(it.id));
    state.cluster_version() < ClusterVersion::LATEST
        && releases.all(|release| release >= Version::LATEST_CLUSTER_VERSION)
}
