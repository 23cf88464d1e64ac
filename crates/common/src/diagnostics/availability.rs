//! Reports why members cannot serve, as they themselves say.

use super::{Problem, Severity, names, outdated_release};
use crate::{
    cluster::{ClusterState, MemberState, Role, Unavailable},
    metric_names,
};

/// Returns the reason that a member gives, unless another check has more to say about it.
fn stated_reason(state: &ClusterState, member: &MemberState) -> Option<Unavailable> {
    // Behind a slow link, a member loses sight of a leader that has the entries.
    let has_leader = state.members.iter().any(|other| other.role == Role::Leader);
    let reason = member.unavailable.map(|reason| match reason {
        Unavailable::LacksCommitted if has_leader => Unavailable::CatchingUp,
        reason => reason,
    });
    let is_set = |metric| member.metrics.value(metric) == Some(1.0);
    reason.filter(|reason| match reason {
        Unavailable::Corrupt | Unavailable::DifferentHistory => false,
        Unavailable::NoLeader => !member.is_up(),
        Unavailable::DiskUnwritable => {
            !is_set(metric_names::DISK_FULL) && !is_set(metric_names::DISK_DETACHED)
        }
        Unavailable::NoData | Unavailable::CatchingUp
            if outdated_release::required(state, member).is_some() =>
        {
            false
        }
        _ => member.snapshot.is_none(),
    })
}

/// Whether a member has given a cause for its failures, so that no check needs to guess one.
pub fn has_explained(member: &MemberState) -> bool {
    member.unavailable.is_some_and(|reason| reason != Unavailable::NoLeader)
}

/// Every member that runs should be able to serve.
pub fn check(state: &ClusterState) -> Vec<Problem> {
    let problems = Unavailable::ALL.into_iter().filter_map(|reason| {
        let has_reason = |member: &&MemberState| stated_reason(state, member) == Some(reason);
        let members: Vec<&MemberState> = state.members.iter().filter(has_reason).collect();
        // Clients do not depend on a learner that is still being added.
        let is_expected = matches!(reason, Unavailable::NoData | Unavailable::CatchingUp)
            && members.iter().all(|member| member.is_learner);
        let severity = if is_expected { Severity::Advice } else { Severity::Error };
        let message = format!("{} cannot serve: {reason}", names(&members));
        let are_replicas = members.iter().all(|member| member.is_replica());
        let next_step =
            if are_replicas { reason.next_step_for_replica() } else { reason.next_step() };
        let problem = Problem::new(severity, "unavailable", message).because(next_step);
        (!members.is_empty()).then(|| problem.log(members, "-n 20"))
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::{EndpointState, Metrics, ProbeError},
        diagnostics::find,
    };

    /// Returns the messages and commands for three connected voters, of which n3 gives `reason`.
    fn advice(roles: [Role; 3], reason: Unavailable) -> String {
        let members = (1..).zip(roles).map(|(id, role)| {
            let peers =
                (1..=3).map(|id| format!("etcd_network_active_peers{{Remote=\"{id}\"}} 1\n"));
            MemberState {
                id,
                name: format!("n{id}"),
                role,
                peer_urls: vec!["http://a:2380".to_owned()],
                endpoints: vec![EndpointState::new("http://a:2379")],
                metrics: Metrics::parse(&peers.collect::<String>()),
                read: (id == 3 && role == Role::Leader).then_some(Err(ProbeError::Deadline)),
                unavailable: (id == 3).then_some(reason),
                ..MemberState::default()
            }
        });
        format!("{:?}", find(&ClusterState { members: members.collect(), ..Default::default() }))
    }

    #[test]
    fn a_stated_reason_replaces_the_guesses() {
        use Role::{Down, Follower, Leader, NoLeader};
        for (roles, reason, guess) in [
            ([Leader, Follower, Down], Unavailable::CatchingUp, "advertise"),
            ([NoLeader; 3], Unavailable::LacksCommitted, "curl"),
            ([NoLeader; 3], Unavailable::WrongPeerUrl, "curl"),
            ([Follower, Follower, Leader], Unavailable::CannotCommit, "too slow"),
        ] {
            let text = advice(roles, reason);
            assert!(text.contains(&format!("n3 cannot serve: {reason}")), "{text}");
            assert!(!text.contains(guess), "{text}");
        }
        let text = advice([Leader, Follower, Down], Unavailable::LacksCommitted);
        assert!(text.contains("catching up") && !text.contains("older"), "{text}");
    }
}
