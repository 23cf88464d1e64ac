//! Checks for what an upgrade leaves to the operator. Both checks give only advice, because the
//! cluster works as it did before.

use super::{Problem, Severity};
use crate::cluster::{ClusterState, ExposedKey};

/// Suggests raising the cluster version once every member supports a newer one.
pub fn outdated(state: &ClusterState) -> Vec<Problem> {
    let Some(raise) = state.available_raise() else { return Vec::new() };
    let message = format!("the cluster version can be raised to {}", raise.to);
    let problem = Problem::new(Severity::Advice, "cluster-version", message).because(format!(
        "{}The raise cannot be undone: older releases can then neither join the cluster nor read \
         its files",
        raise.effects()
    ));
    vec![problem.client("cluster-version raise")]
}

/// Names the keys that a permission for the keys below them exposes through v2.
pub fn exposed_keys(state: &ClusterState) -> Vec<Problem> {
    let problems = state.exposed_keys.iter().map(|ExposedKey { key, role, repair }| {
        let message = format!("the role {role} can use the key {key} through the v2 path {key}/");
        let problem = Problem::new(Severity::Advice, "exposed-key", message).because(
            "A v2 pattern allows this, as in etcd, and permissions from before cluster version 0.5 \
             count as v2 patterns. If it is intended, grant the role the key itself. Otherwise, \
             grant the permission again",
        );
        problem.client(repair)
    });
    problems.collect()
}
