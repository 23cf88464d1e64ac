//! Reports replicas that are behind. They are no risk to the quorum, and may be out of this client's
//! reach on purpose, so the checks of the other members leave them out.

use super::{Problem, Severity};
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
            .because(format!("{effect}. The voters are not affected"));
        Some(problem.log(vec![replica], "-n 20"))
    });
    problems.collect()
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
}
