//! Reports the replicas that a restore or `force-new-cluster` has left out of the cluster.

use std::collections::BTreeMap;

use super::{Problem, Severity};
use crate::{cluster::ClusterState, metric_names};

const CHECK: &str = "orphaned-replica";

/// Returns the name and the peer URLs of each orphan that has called a member, by its ID.
fn orphans(state: &ClusterState) -> BTreeMap<&str, (&str, &str)> {
    let samples = state.members.iter().flat_map(|member| {
        member.metrics.by_labels(metric_names::ORPHANED_REPLICA, ["Remote", "name", "peer_urls"])
    });
    samples.map(|([id, name, urls], _)| (id, (name, urls))).collect()
}

/// Returns a caller's text if it is safe in a command.
fn plain(text: &str) -> Option<&str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/,[]".contains(c);
    (text.starts_with(|c: char| c != '-') && text.chars().all(is_plain)).then_some(text)
}

/// Every replica that runs should be a member.
pub fn check(state: &ClusterState) -> Vec<Problem> {
    let problems = orphans(state).into_iter().map(|(id, (name, urls))| {
        let (label, urls) = (plain(name).unwrap_or(id), plain(urls).unwrap_or("URL"));
        let message = format!("the replica {label} at {urls} is no longer a member, and serves old data");
        let problem = Problem::new(Severity::Warning, CHECK, message).because(
            "The cluster was restored or recovered without it. Stop it, or add it again: it then moves \
             its files aside, and serves nothing until it has the cluster's data",
        );
        let name = plain(name).unwrap_or("NAME");
        if !state.is_from_setup() {
            return problem.client(format!("member add {name} --replica --peer-urls={urls}"));
        }
        let address = urls.split(',').next().and_then(|url| url.split_once("://")?.1.rsplit_once(':'));
        let host = address.map_or("HOST", |(host, _)| host.trim_matches(['[', ']']));
        problem.on([], format!("callboard setup member {name}={host} --replica  # on the workstation"))
    });
    problems.collect()
}

/// If the member list is that of an orphan, removes all that was concluded from it.
pub fn withhold_other_advice(state: &ClusterState, problems: &mut Vec<Problem>) {
    let orphans = orphans(state);
    if state.members.iter().any(|member| orphans.contains_key(&*format!("{:x}", member.id))) {
        problems.retain(|problem| problem.check == CHECK);
    }
}
