//! Checks for v2 long polls that were told to read their keys again, which some clients cannot do.

use super::{
    Problem, Severity,
    events::{affected_members, events},
    names,
    options::Activation,
};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

const OPTION: &str = "v2-poll-first-event-only";

/// Names the option for clients that stop at error 401. It is only advice, because the error is
/// harmless for the others.
pub fn rereads(state: &ClusterState) -> Vec<Problem> {
    let lacks_option = |member: &&MemberState| {
        member
            .metrics
            .value(metric_names::V2_POLL_FIRST_EVENT_ONLY)
            .is_some_and(|value| value < 1.0)
    };
    let mut affected = affected_members(&events(state, metric_names::V2_POLL_REREADS_TOTAL, None));
    affected.retain(lacks_option);
    if affected.is_empty() {
        return Vec::new();
    }
    let message = format!(
        "v2 long polls on {} got error 401 because several keys changed together",
        names(&affected)
    );
    let problem = Problem::new(Severity::Advice, "v2-poll-rereads", message).because(format!(
        "Clients that then read the keys again miss nothing, but etcd's `etcdctl exec-watch` and \
         python-etcd's `eternal_watch` stop. With {OPTION} they continue, but every v2 poll gets \
         only the first of those keys. Set it only if no client needs the others"
    ));
    let members = state.members.iter().filter(lacks_option);
    vec![problem.setting_by(members, (OPTION, "true"), Activation::Reload)]
}
