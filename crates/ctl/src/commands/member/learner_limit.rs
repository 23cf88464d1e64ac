//! Checks that there is room for a replacement, before the member that it replaces is removed.

use callboard_client::{error::CommandError, rpc::api::etcdserverpb::Member};
use callboard_common::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

use crate::cluster::members;

/// Fails unless every running voter reports that it allows a learner in addition to `learners`. Any of
/// them may get the request. etcd does not report its limit.
pub(super) fn check(learners: &[Member], state: &ClusterState) -> Result<(), CommandError> {
    let limit_of = |voter: &MemberState| voter.metrics.value(metric_names::MAX_LEARNERS);
    let limits: Vec<_> = state.voters().filter(|voter| voter.is_up()).map(limit_of).collect();
    let names = members::names(learners);
    let hint = "nothing was changed; first run `callboard member promote` or `callboard member \
                remove` for a learner";
    if limits.iter().flatten().any(|&limit| limit as usize <= learners.len()) {
        let message = format!("max-learners leaves no room for the replacement next to {names}");
        return Err(CommandError::failure(message)
            .with_hint(format!("{hint}, or raise max-learners on all members")));
    }
    if limits.is_empty() || limits.iter().any(Option::is_none) {
        let message = format!(
            "not every voter reports max-learners, which may leave no room for the replacement next \
             to {names}"
        );
        return Err(CommandError::failure(message).with_hint(hint));
    }
    Ok(())
}
