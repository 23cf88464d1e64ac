//! Raises the cluster version to 0.5, which every supported peer has.
//!
//! New, adopted and restored data can be at 0.4. The version is raised through the log, because all
//! members must apply the first entries to the same state, whichever release has created theirs.

use std::{sync::Arc, time::Duration};

use super::{ApiContext, error::RequestError};
use crate::{command::Command, types::ClusterVersion};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Returns once this member has applied version 0.5, so that it governs all later proposals.
pub async fn raise_to_minimum(api: &ApiContext) -> Result<(), RequestError> {
    if api.published.state.load().cluster_version() < ClusterVersion::V0_5 {
        api.propose(Command::RaiseClusterVersion).await?;
    }
    Ok(())
}

/// Tries [`raise_to_minimum`] once, and then in the background until it succeeds. A leader of 0.9.0
/// rejects it unless it has met all members, and raises the version itself when it is upgraded.
pub async fn raise_at_startup(api: &Arc<ApiContext>) {
    let is_settled = async |api: &ApiContext| {
        let result = raise_to_minimum(api).await;
        matches!(result, Ok(()) | Err(RequestError::Stopped | RequestError::Unsupported(_)))
    };
    if is_settled(api).await {
        return;
    }
    let api = Arc::clone(api);
    actix::spawn(async move {
        while !is_settled(&api).await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    });
}
