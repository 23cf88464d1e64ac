//! Reports endpoints that look like one member, but are separate stores.

use super::{Problem, Severity, count};
use crate::{
    cluster::{ClusterState, SeparateStore},
    endpoint_failure::EndpointFailureKind,
};

const CHECK: &str = "separate-stores";

/// Endpoints that report the same member ID must reach the same server.
pub fn check(state: &ClusterState) -> Vec<Problem> {
    if state.separate_stores.is_empty() {
        return Vec::new();
    }
    let stores: Vec<String> = state.separate_stores.iter().map(describe).collect();
    let message = format!(
        "the endpoints reach separate stores with the same IDs, not one cluster: {}",
        stores.join(", ")
    );
    let mut problem = Problem::new(Severity::Error, CHECK, message).because(
        "Each was probably started alone first, and a member with data ignores initial-cluster. \
         Writes to one store do not reach the others, so save them all. Then keep one, and add the \
         other hosts to it with empty data directories, as described in \"Separate stores\" in \
         troubleshooting.md",
    );
    for (SeparateStore { endpoint, .. }, number) in state.separate_stores.iter().zip(1..) {
        let save = format!("snapshot save store-{number}.db --consistency=s");
        problem = problem.client(format!("--endpoints {endpoint} {save}"));
    }
    vec![problem]
}

fn describe(SeparateStore { endpoint, revision, keys }: &SeparateStore) -> String {
    let facts = [revision.map(|it| format!("revision {it}")), keys.map(|it| count(it, "key"))];
    let facts: Vec<String> = facts.into_iter().flatten().collect();
    if facts.is_empty() { endpoint.clone() } else { format!("{endpoint} ({})", facts.join(", ")) }
}

/// If there are separate stores, removes the advice to drop their endpoints or to add a member to
/// an arbitrary one of them.
pub fn withhold_other_advice(problems: &mut Vec<Problem>) {
    if problems.iter().any(|problem| problem.check == CHECK) {
        problems.retain(|problem| {
            problem.check != "number-of-members"
                && problem.endpoint_failure != Some(EndpointFailureKind::SeparateStore)
        });
    }
}
