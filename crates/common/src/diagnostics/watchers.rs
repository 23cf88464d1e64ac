//! Checks whether named watchers reject the state of their keys, and whether a change is on trial.

use super::{Problem, Severity};
use crate::{cluster::ClusterState, metric_names, named_watchers::Verdict};

/// The name of the check that reports a rejected change.
pub const REJECTION_CHECK: &str = "change-rejected";

/// A member has been told of a rejection. This is only advice, because the cluster works, and so do
/// the watchers, with their earlier values.
pub fn rejections(state: &ClusterState) -> Vec<Problem> {
    let members = state.members.iter();
    let mut counts =
        members.flat_map(|it| it.metrics.by_label(metric_names::NAMED_WATCHERS, "state"));
    if !counts.any(|(verdict, count)| verdict == Verdict::Rejected.name() && count > 0.0) {
        return Vec::new();
    }
    let message = "a named watcher has rejected a change to its keys";
    let problem = Problem::new(Severity::Advice, REJECTION_CHECK, message).because(
        "It keeps older values, and may be unable to start again. Correct the keys, or revert the change",
    );
    vec![problem.client("watchers ''")]
}

/// A deployment is in progress. This is only advice, because the trial ends by itself.
pub fn open_trials(state: &ClusterState) -> Vec<Problem> {
    let mut counts =
        state.members.iter().filter_map(|it| it.metrics.value(metric_names::OPEN_TRIALS));
    if !counts.any(|count| count > 0.0) {
        return Vec::new();
    }
    let problem = Problem::new(Severity::Advice, "open-trial", "a deployment is on trial").because(
        "The cluster restores the previous values unless the deployment's job accepts the change",
    );
    vec![problem.client("watchers ''")]
}
