//! Reports the members that cannot catch up, because their peers reject their release.

use super::{Problem, Severity};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

/// Returns the release that a member needs, according to a peer that has rejected it.
pub fn required<'a>(state: &'a ClusterState, member: &MemberState) -> Option<&'a str> {
    let id = format!("{:x}", member.id);
    let mut rejections = state.members.iter().flat_map(|peer| {
        peer.metrics.by_labels(metric_names::PEER_REQUIRED_RELEASE, ["Remote", "release"])
    });
    rejections.find(|([remote, _], _)| *remote == id).map(|([_, release], _)| release)
}

/// Every member should run a release that supports the cluster's state.
pub fn check(state: &ClusterState) -> Vec<Problem> {
    let problems = state.members.iter().filter_map(|member| {
        let (name, release) = (member.label(), required(state, member)?);
        // Clients do not depend on a learner that is still being added.
        let severity = if member.is_learner { Severity::Advice } else { Severity::Error };
        let message = format!("{name} runs a release that is too old for this cluster");
        let problem = Problem::new(severity, "outdated-release", message).because(format!(
            "The other members reject it. Install callboard {release} or later there, and restart it"
        ));
        Some(problem.log([member], "-n 20"))
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use super::super::{
        find,
        tests::{IDS, changed, cluster, recorded},
    };
    use crate::cluster::{Role, Unavailable};

    #[test]
    fn a_rejected_member_is_not_expected_to_catch_up() {
        for (role, is_learner, unavailable) in [
            (Role::Follower, false, Some(Unavailable::CatchingUp)),
            (Role::Learner, true, Some(Unavailable::NoData)),
            (Role::NotStarted, true, None),
        ] {
            let mut state = cluster(&[]);
            let rejection = format!(
                "callboard_peer_required_release{{Remote=\"{:x}\",release=\"0.9.0\"}} 1",
                IDS[2]
            );
            state.members[0].metrics = changed(&recorded(0), &[&rejection]);
            let member = &mut state.members[2];
            member.role = role;
            member.is_learner = is_learner;
            member.unavailable = unavailable;
            let text = format!("{:?}", find(&state));
            assert!(text.contains("Install callboard 0.9.0 or later"), "{text}");
            for wrong in ["cannot serve", "caught up", "never started"] {
                assert!(!text.contains(wrong), "{text}");
            }
        }
    }
}
