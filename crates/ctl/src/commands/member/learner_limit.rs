//! Checks that there is room for a replacement, before the member that it replaces is removed.

use callboard_client::{error::CommandError, rpc::api::etcdserverpb::Member};
use callboard_common::cluster::{ClusterState, MemberState};

use crate::cluster::members;

/// Fails if every voter would reject a learner in addition to `learners`, and warns if one may. etcd and
/// releases before 0.9.0 do not report their limit.
pub(super) fn check(learners: &[Member], state: &ClusterState) -> Result<(), CommandError> {
    let has_room = |voter: &MemberState| {
        voter.metrics.value("callboard_max_learners").map(|max| max as usize > learners.len())
    };
    let answers: Vec<_> = state.voters().filter(|voter| voter.is_up()).map(has_room).collect();
    let do_all_say =
        |expected| !answers.is_empty() && answers.iter().all(|it| *it == Some(expected));
    let names = members::names(learners);
    if do_all_say(false) {
        let message = format!("max-learners leaves no room for the replacement next to {names}");
        return Err(CommandError::failure(message).with_hint(
            "nothing was changed; first run `callboard member promote` or `callboard member \
             remove` for a learner, or raise max-learners",
        ));
    }
    if !do_all_say(true) {
        eprintln!(
            "warning: unless max-learners allows another learner next to {names}, the replacement \
             cannot be added until a learner is promoted or removed"
        );
    }
    Ok(())
}
