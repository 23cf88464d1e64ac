//! Finds the mailboxes whose size differs between members.

use std::collections::BTreeMap;

use super::{Problem, Severity, names};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

/// Returns the members by mailbox and capacity, for the mailboxes that have several capacities.
pub fn differing(state: &ClusterState) -> BTreeMap<&str, BTreeMap<u64, Vec<&MemberState>>> {
    let mut mailboxes: BTreeMap<_, BTreeMap<_, Vec<_>>> = BTreeMap::new();
    for member in &state.members {
        for (mailbox, size) in member.metrics.by_label(metric_names::MAILBOX_CAPACITY, "mailbox") {
            mailboxes.entry(mailbox).or_default().entry(size as u64).or_default().push(member);
        }
    }
    mailboxes.retain(|_, sizes| sizes.len() > 1);
    mailboxes
}

/// Members should have the same mailbox sizes. This is only advice, because their hosts may differ.
pub(super) fn check(state: &ClusterState) -> Vec<Problem> {
    let problems = differing(state).into_iter().map(|(mailbox, sizes)| {
        let sizes = sizes.iter().map(|(size, members)| format!("{size} on {}", names(members)));
        let sizes = sizes.collect::<Vec<_>>().join("; ");
        let message = format!("the size of the {mailbox} mailbox differs between members: {sizes}");
        let problem = Problem::new(Severity::Advice, "mailbox-sizes", message).because(format!(
            "After a failover, a member with a smaller mailbox may get the load. Unless the \
             difference is intended, give all members the same mailbox-{mailbox}. For a cluster \
             from `callboard setup`, set it in cluster.toml and run `callboard setup apply`"
        ));
        problem.client("top --once")
    });
    problems.collect()
}
