//! Checks whether the size limit discards the versions of tracked keys.

use super::{Problem, Severity, events::events};
use crate::{cluster::ClusterState, metric_names};

/// This is only advice, because a cluster may be meant to run at the limit.
pub fn discards(state: &ClusterState) -> Vec<Problem> {
    let events = events(state, metric_names::TRACKED_DISCARDED_VERSIONS_TOTAL, None);
    let Some(most) = events.iter().max_by(|a, b| a.total.total_cmp(&b.total)) else {
        return Vec::new();
    };
    let message = format!(
        "the size limit has discarded {:.0} versions of tracked keys since {} started",
        most.total,
        most.member.label()
    );
    let problem = Problem::new(Severity::Advice, "discarded-versions", message).client("track");
    let explanation = "Their changes cannot be reverted. Stop tracking busy keys, or raise the \
                       limit with `callboard track --max-bytes`";
    if most.member.metrics.value(metric_names::TRACKED_DISCARDS_FROM_LARGEST) == Some(1.0) {
        return vec![problem.because(explanation)];
    }
    let explanation =
        format!("{explanation}. One busy prefix pushes out the versions of all others");
    vec![problem.because(explanation).client("track --discard-from-largest")]
}
