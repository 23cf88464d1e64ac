//! Reports replicas that are behind. They are no risk to the quorum, and may be out of this client's
//! reach on purpose, so the checks of the other members leave them out.

use super::{Problem, Severity, names, survivors};
use crate::cluster::{ClusterState, MemberState, Role, format_lag};

/// The tolerated lag in seconds.
const LAG_MAX: f64 = 10.0;

/// Returns what is wrong with a replica, and what follows from that.
fn fault(state: &ClusterState, replica: &MemberState) -> Option<(&'static str, &'static str)> {
    let lag = state.replica_lag(replica);
    match replica.role {
        Role::NotStarted => None,
        Role::NoLeader => Some((
            "is cut off",
            "It serves only stale data. Check its link to the voters' peer URLs",
        )),
        // Only the voters connect to replicas.
        Role::Down if state.votes().0 == 0 => None,
        Role::Down if !state.is_hidden(replica) => Some((
            "is not responding",
            "It is down, or cut off from the voters and from here. Remove it if it is gone for good",
        )),
        _ if lag.is_some_and(|lag| lag > LAG_MAX) || (lag.is_none() && !replica.is_up()) => Some((
            "is behind",
            "Its clients see changes late. Its disk, its CPU or its link to the leader is too slow",
        )),
        _ => None,
    }
}

/// Whether [`lag`] reports a member.
pub(super) fn is_behind(state: &ClusterState, member: &MemberState) -> bool {
    member.is_replica() && fault(state, member).is_some()
}

/// Replicas should have the latest writes.
pub fn lag(state: &ClusterState) -> Vec<Problem> {
    let replicas = state.members.iter().filter(|member| member.is_replica());
    let problems = replicas.filter_map(|replica| {
        let (fault, effect) = fault(state, replica)?;
        let lag = state.replica_lag(replica).map_or("unknown".to_owned(), format_lag);
        let message = format!("the replica {} {fault}; its lag is {lag}", replica.label());
        let problem = Problem::new(Severity::Warning, "replica", message)
            .because(format!("{effect}. The voters do not depend on it"));
        Some(problem.log(vec![replica], "-n 20"))
    });
    problems.collect()
}

/// Describes a cluster of which only replicas respond. Its voters may be healthy.
pub(super) fn isolated_site(state: &ClusterState) -> Option<Problem> {
    let up: Vec<&MemberState> = state.members.iter().filter(|member| member.is_up()).collect();
    (!up.is_empty() && up.iter().all(|member| member.is_replica())).then(|| {
        let message = format!("no voter can be reached from here, only {}", names(&up));
        let problem = Problem::new(Severity::Error, "majority", message).because(format!(
            "Either this site is cut off, or the voters are down or have been replaced. They may \
             still accept writes, so run `callboard doctor` at their site before you change anything{}",
            survivors::ranking(state)
        ));
        problem.log(up, "-n 20")
    })
}

/// Describes a replica that has been added, and has not responded since. `means` starts it.
pub(super) fn not_joined(state: &ClusterState, replica: &MemberState, means: &str) -> Problem {
    let url = replica.peer_urls.join(",");
    let message = format!("the replica for {url} was added, but the voters cannot reach it");
    let problem = Problem::new(Severity::Advice, "never-started", message).because(format!(
        "If it is not running, start it with {means}. Otherwise, open its peer URL in the firewall. \
         Behind NAT, a replica needs a tunnel"
    ));
    problem.log(state.leader(), "-n 20")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::{EndpointState, Metrics},
        diagnostics::find,
        replica::replica_id,
    };

    #[test]
    fn only_the_lag_of_a_replica_is_a_problem() {
        use Role::{Down, Learner, NoLeader};
        let id = replica_id(1 << 32);
        for (role, is_connected, by_leader, own, expected) in [
            (Learner, true, "0.2", "0.9", None),
            (Down, true, "0.2", "+Inf", None), // only this client cannot reach it
            (Learner, true, "45", "44", Some("is behind; its lag is 44 s")),
            (NoLeader, false, "+Inf", "9000", Some("is cut off; its lag is 2 h")),
            (Down, false, "300", "+Inf", Some("is not responding; its lag is 5 min")),
            (Down, false, "+Inf", "+Inf", Some("is not responding; its lag is unknown")),
        ] {
            let member = |id, name: &str, role, metrics: String| MemberState {
                id,
                name: name.to_owned(),
                role,
                is_learner: name == "r1",
                endpoints: vec![EndpointState::new("http://127.0.0.1:2379")],
                metrics: Metrics::parse(&metrics),
                ..MemberState::default()
            };
            let leader = format!(
                "etcd_network_active_peers{{Remote=\"{id:x}\"}} {}\n\
                 callboard_replica_lag_seconds{{Remote=\"{id:x}\"}} {by_leader}\n",
                u8::from(is_connected)
            );
            let members = vec![
                member(1, "n1", Role::Leader, leader),
                member(id, "r1", role, format!("callboard_replica_data_age_seconds {own}\n")),
            ];
            let problems = find(&ClusterState { members, ..ClusterState::default() });
            let found = problems.iter().map(|problem| problem.message.as_str());
            let found: Vec<_> = found.filter(|message| message.contains("r1")).collect();
            let expected = expected.map(|text| format!("the replica r1 {text}"));
            assert_eq!(found, expected.as_slice(), "{role:?}");
            assert!(problems.iter().any(|problem| problem.check == "number-of-members"));
        }
    }

    #[test]
    fn a_site_that_is_cut_off_passes_no_verdict_on_other_sites() {
        let member = |id: u64, name: &str, role| MemberState {
            id: replica_id(id << 32),
            name: name.to_owned(),
            role,
            is_learner: name != "n1",
            ..MemberState::default()
        };
        let members = vec![
            member(1, "n1", Role::Down),
            member(2, "r1", Role::NoLeader),
            member(3, "r2", Role::Down),
            member(4, "", Role::NotStarted),
        ];
        let text = format!("{:?}", find(&ClusterState { members, ..ClusterState::default() }));
        for right in
            ["no voter can be reached from here, only r1", "r1 is cut off", "needs a tunnel"]
        {
            assert!(text.contains(right), "{right}: {text}");
        }
        for wrong in ["r2", "quorum", "restart", "member re", "never started"] {
            assert!(!text.contains(wrong), "{wrong}: {text}");
        }
    }
}
