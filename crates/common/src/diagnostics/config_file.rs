//! Detects members whose configuration file has become invalid.

use super::{Problem, Severity, options};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

pub fn check(state: &ClusterState) -> Vec<Problem> {
    let is_invalid =
        |member: &&MemberState| member.metrics.value(metric_names::CONFIG_FILE_INVALID) > Some(0.0);
    let problems = state.members.iter().filter(is_invalid).map(|member| {
        let message = format!("the configuration file of {} is invalid", member.label());
        Problem::new(Severity::Warning, "invalid-configuration", message)
            .because(
                "The member keeps its current options, but cannot start again until you correct the \
                 file. Its log has the reason",
            )
            .log([member], "--grep configuration -n 5")
            .on([member], options::edit(member))
    });
    problems.collect()
}
