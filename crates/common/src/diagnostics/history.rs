//! Detects members that have different histories under the same cluster ID.

use super::{Problem, Severity, count};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

const CHECK: &str = "history-conflict";

/// A member of one history, with its revision and key count if they are known.
struct Holder {
    id: u64,
    store: Option<(u64, u64)>,
}

/// Returns the peers whose history differs from a member's.
fn conflicts(member: &MemberState) -> Vec<Holder> {
    let revisions = member.metrics.by_label(metric_names::HISTORY_CONFLICT_REVISION, "Remote");
    let holders = revisions.filter_map(|(id, revision)| {
        let keys = member.metrics.labelled(metric_names::HISTORY_CONFLICT_KEYS, "Remote", id)?;
        let store = (revision > 0.0).then_some((revision as u64, keys as u64));
        Some(Holder { id: u64::from_str_radix(id, 16).ok()?, store })
    });
    holders.collect()
}

/// Returns a member with its own revision and key count, or those that a peer has heard from it.
fn holder(state: &ClusterState, member: &MemberState) -> Holder {
    let value = |name| member.metrics.value(name).map(|value| value as u64);
    let own = value(metric_names::ETCD_DEBUGGING_MVCC_CURRENT_REVISION)
        .zip(value(metric_names::ETCD_DEBUGGING_MVCC_KEYS_TOTAL));
    let heard = || state.members.iter().flat_map(conflicts).find(|it| it.id == member.id)?.store;
    Holder { id: member.id, store: own.or_else(heard) }
}

/// All members must have the same history.
pub fn conflict(state: &ClusterState) -> Vec<Problem> {
    let reporters = state.members.iter().map(|member| (member, conflicts(member)));
    let Some((first, others)) = reporters.max_by_key(|(_, others)| others.len()) else {
        return Vec::new();
    };
    let Some(other) = others.first().map(|other| other.id) else { return Vec::new() };
    let allies = state.members.iter().filter(|it| conflicts(it).iter().any(|it| it.id == other));
    let allies: Vec<Holder> = allies.map(|member| holder(state, member)).collect();
    let describe = |side: &[Holder]| {
        let texts = side.iter().map(|Holder { id, store }| match *store {
            Some((revision, keys)) => {
                format!(
                    "{} (revision {revision}, {})",
                    state.name_of(*id),
                    count(keys as usize, "key")
                )
            }
            None => state.name_of(*id),
        });
        texts.collect::<Vec<_>>().join(", ")
    };
    let message = format!(
        "there are two different histories: {} versus {}",
        describe(&allies),
        describe(&others)
    );
    let mut problem = Problem::new(Severity::Error, CHECK, message).because(
        "The cluster was founded or restored a second time, or a quorum has returned to older copies \
         of its disks. Each side may hold the only copy of its \
         writes, so keep every data directory and save both sides. Then choose one as described in \
         \"Two histories\" in troubleshooting.md",
    );
    let sides = [Some(first), state.members.iter().find(|member| member.id == other)];
    // A member that does not serve has no snapshot to offer.
    for member in sides.into_iter().flatten().filter(|member| member.applied_index.is_some()) {
        problem = problem.save_snapshot(member, &format!("{:x}.db", member.id));
    }
    vec![problem]
}

/// If there is a conflict, removes what other checks report about its symptoms, and every step that
/// would discard a member.
pub fn withhold_other_advice(problems: &mut Vec<Problem>) {
    if problems.iter().any(|problem| problem.check == CHECK) {
        problems.retain(|problem| {
            !["peer-connection", "lag", "learner"].contains(&problem.check)
                && problem.steps.iter().all(|step| !step.command.is_empty())
        });
        for problem in problems {
            let discards =
                ["callboard member replace", "callboard member remove", "callboard setup member"];
            problem.steps.retain(|step| !discards.iter().any(|it| step.command.starts_with(it)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::{EndpointState, Metrics, Role},
        diagnostics::find,
    };

    fn member(id: u64, role: Role, (revision, keys): (u64, u64), conflicts: &str) -> MemberState {
        let metrics = Metrics::parse(&format!(
            "etcd_debugging_mvcc_current_revision {revision}\netcd_debugging_mvcc_keys_total {keys}\n\
             {conflicts}"
        ));
        let (name, endpoints) = (format!("n{id}"), vec![EndpointState::new("http://a:1")]);
        MemberState {
            id,
            name,
            role,
            endpoints,
            metrics,
            applied_index: Some(9),
            ..Default::default()
        }
    }

    #[test]
    fn both_sides_are_named_and_nothing_is_discarded() {
        let conflict = "callboard_history_conflict_revision{Remote=\"1\"} 21\n\
                        callboard_history_conflict_keys{Remote=\"1\"} 20\n";
        // The survivor's client port is out of reach, which would usually suggest replacing it.
        let members = vec![
            MemberState { id: 1, name: "n1".to_owned(), ..MemberState::default() },
            member(2, Role::Leader, (2, 1), conflict),
            member(3, Role::Follower, (2, 1), conflict),
        ];
        let problems = find(&ClusterState { members, ..ClusterState::default() });
        assert_eq!(
            problems[0].message,
            "there are two different histories: n2 (revision 2, 1 key), n3 (revision 2, 1 key) \
             versus n1 (revision 21, 20 keys)"
        );
        let steps: Vec<&str> =
            problems.iter().flat_map(|it| &it.steps).map(|it| &*it.command).collect();
        assert_eq!(
            steps,
            ["callboard snapshot save 3.db --consistency=s", "systemctl restart callboard"]
        );
    }
}
