//! Gives a new cluster the newest version that its founders share.
//!
//! The initial state must be the same on all founders, and one that starts late may run an older
//! release. The version is therefore raised through the log, once every founder has announced that its
//! running process founded the cluster. An upgraded member never announces that, so an upgrade never
//! raises the version.

use std::{sync::Arc, time::Duration};

use crate::{
    command::Command,
    service::{ApiContext, error::RequestError},
    types::{ClusterVersion, MemberId},
};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Raises the version if all `founders` have connected, and otherwise waits for them in the
/// background. Does nothing without founders.
pub(super) async fn set_cluster_version(api: &Arc<ApiContext>, founders: Vec<MemberId>) {
    if founders.is_empty() || try_raise(api, &founders).await {
        return;
    }
    let api = Arc::clone(api);
    actix::spawn(async move {
        while !try_raise(&api, &founders).await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    });
}

/// Returns whether the version is settled: it has been raised, or is left to the operator.
async fn try_raise(api: &ApiContext, founders: &[MemberId]) -> bool {
    let announced = || founders.iter().map(|&id| api.published.history.is_founding(id));
    let is_settled = {
        let state = api.published.state.load();
        state.cluster_version() == ClusterVersion::LATEST
            || announced().any(|is_founding| is_founding == Some(false))
            || !state.membership().removed().is_empty()
            || state.members().len() != founders.len()
    };
    if is_settled || !announced().all(|is_founding| is_founding == Some(true)) {
        return is_settled;
    }
    matches!(
        api.propose(Command::RaiseClusterVersion).await,
        Ok(_) | Err(RequestError::Stopped | RequestError::Interrupted)
    )
}
