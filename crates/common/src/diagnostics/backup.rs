//! Checks of the continuous backup. Members find most problems themselves and report them in
//! `callboard_backup_problem`. Only the leader writes the backup, so replicas are not checked.

use std::collections::BTreeMap;

use super::{Problem, Severity, names, options, potential_leaders, storage};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

const LOG_FILTER: &str = "--grep backup -n 20";

/// The failures that stop the backup. Each has its `reason` label, the message that precedes the
/// names of the members, and an explanation.
const FAILURES: [(&str, &str, &str); 6] = [
    (
        "unrelated",
        "the backup destination holds another cluster's backup, so nothing is written by",
        "If this cluster has lost its data, restore that backup. Otherwise, change backup-to",
    ),
    (
        "destination",
        "the backup destination is unavailable on",
        "It may be unmounted or unreachable, or deny access. The log has the cause",
    ),
    ("upload", "the latest changes cannot be uploaded to the backup by", "The log has the cause"),
    ("full_backup", "the full backup is failing on", "The log has the cause"),
    (
        "verification",
        "the latest full backup failed verification on",
        "It may not be restorable. The log has the cause",
    ),
    (
        "key_file",
        "the backup key file has changed or become unreadable on",
        "The backup is still encrypted with the old key. Restore the file, or restart the member to use the new key",
    ),
];

/// Every change should be restorable, whichever member is the leader.
pub fn check(state: &ClusterState) -> Vec<Problem> {
    let mut problems: Vec<Problem> = FAILURES
        .iter()
        .filter_map(|(reason, message, why)| reported(state, reason, Severity::Error, message, why))
        .collect();
    // Lag is a consequence of a failure, and followers see no new files while the leader lags.
    if problems.is_empty() {
        problems.extend(lag(state));
    }
    problems.extend(different_keys(state));
    problems.extend(unconfigured(state));
    problems.extend(reported(
        state,
        "retention",
        Severity::Warning,
        "expired backup files cannot be deleted by",
        "The backup keeps growing. The log has the cause",
    ));
    if problems.is_empty() {
        problems.extend(reported(
            state,
            "local_disk",
            Severity::Advice,
            "the backup directory is on a local disk of",
            "The backup is lost with the host. If it should be on another file system, check that this is mounted",
        ));
    }
    problems
}

/// Returns a problem for the members that report `reason`, if there are any.
fn reported(
    state: &ClusterState,
    reason: &str,
    severity: Severity,
    message: &str,
    explanation: &str,
) -> Option<Problem> {
    let has_problem = |member: &&MemberState| {
        member.metrics.labelled(metric_names::BACKUP_PROBLEM, "reason", reason) > Some(0.0)
    };
    let members: Vec<&MemberState> = potential_leaders(state).filter(has_problem).collect();
    let problem = Problem::new(severity, "backup", format!("{message} {}", names(&members)));
    (!members.is_empty()).then(|| problem.because(explanation).log(members, LOG_FILTER))
}

fn lag(state: &ClusterState) -> Option<Problem> {
    let lagging = reported(
        state,
        "lagging",
        Severity::Warning,
        "the backup is not keeping up on",
        "The latest changes are lost if all members are lost. The destination may be slow, or a full backup may be in progress",
    );
    let not_shared = reported(
        state,
        "not_shared",
        Severity::Error,
        "the leader's backup is missing from the destination of",
        "A leader change would split the backup. backup-to must be the same storage on all members, not a path that is local to each",
    );
    let long_lag = storage::backup(state).pop();
    if lagging.is_some() { long_lag.or(lagging) } else { not_shared.or(long_lag) }
}

fn different_keys(state: &ClusterState) -> Option<Problem> {
    const WHY: &str = "Each leader change starts a new full backup, and a restore needs the key of the last leader. Use the same backup-key-file on all members";
    let mut by_key: BTreeMap<&str, Vec<&MemberState>> = BTreeMap::new();
    for member in potential_leaders(state) {
        if let Some(id) = member.metrics.info(metric_names::BACKUP_KEY_INFO, "key_id") {
            by_key.entry(id).or_default().push(member);
        }
    }
    if by_key.len() < 2 {
        let message = "the leader's backup cannot be decrypted by";
        return reported(state, "key_mismatch", Severity::Error, message, WHY);
    }
    let groups = by_key.iter().map(|(id, members)| format!("{id} on {}", names(members)));
    let message =
        format!("members have different backup keys: {}", groups.collect::<Vec<_>>().join("; "));
    let problem = Problem::new(Severity::Error, "backup", message).because(WHY);
    Some(problem.on_each(by_key.into_values().flatten(), |member| options::show(member, "backup")))
}

/// If any member has a backup destination, all should.
fn unconfigured(state: &ClusterState) -> Option<Problem> {
    let with = |is_enabled: bool| -> Vec<&MemberState> {
        let setting = |member: &MemberState| member.metrics.value(metric_names::BACKUP_ENABLED);
        potential_leaders(state)
            .filter(|member| setting(member).map(|value| value > 0.0) == Some(is_enabled))
            .collect()
    };
    let members = with(false);
    if members.is_empty() || with(true).is_empty() {
        return None;
    }
    let message = format!("backup-to is not set on {}", names(&members));
    let problem = Problem::new(Severity::Warning, "backup", message)
        .because("Nothing is backed up while such a member is the leader");
    if members.iter().any(|member| member.is_from_setup()) {
        return Some(problem.setting(members, "backup-to", "DESTINATION"));
    }
    Some(problem.on_each(members, |member| options::show(member, "backup")))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            find,
            tests::{changed, cluster, recorded},
        },
        *,
    };

    /// Returns the messages for a cluster whose first two members have these extra metrics.
    fn messages(leader: &[&str], follower: &[&str]) -> Vec<String> {
        let mut state = cluster(follower);
        state.members[0].add_metrics(changed(&recorded(0), leader));
        find(&state).into_iter().map(|problem| problem.message).collect()
    }

    fn problem(reason: &str) -> String {
        format!("callboard_backup_problem{{reason=\"{reason}\"}} 1")
    }

    #[test]
    fn each_cause_is_reported_once() {
        let (lagging, not_shared) = (problem("lagging"), problem("not_shared"));
        for (reason, message, _) in FAILURES {
            let found = messages(&[&problem(reason), &lagging], &[&not_shared]);
            assert_eq!(found, [format!("{message} n1")]);
        }
        assert_eq!(messages(&[&lagging], &[&not_shared]), ["the backup is not keeping up on n1"]);
        assert_eq!(
            messages(&[&problem("local_disk")], &[&not_shared, "callboard_backup_lag_seconds 900"]),
            ["the leader's backup is missing from the destination of n2"]
        );
        assert_eq!(messages(&["callboard_backup_problem{reason=\"upload\"} 0"], &[]), [""; 0]);
    }

    #[test]
    fn inconsistent_configuration_is_reported() {
        let key = |id: &str| format!("callboard_backup_key_info{{key_id=\"{id}\"}} 1");
        let mismatch = problem("key_mismatch");
        assert_eq!(messages(&[&key("ab")], &[&key("ab")]), [""; 0]);
        assert_eq!(
            messages(&[&key("ab")], &[&key("none"), &mismatch]),
            ["members have different backup keys: ab on n1; none on n2"]
        );
        assert_eq!(
            messages(&[], &[&key("ab"), &mismatch]),
            ["the leader's backup cannot be decrypted by n2"]
        );
        let (on, off) = ("callboard_backup_enabled 1", "callboard_backup_enabled 0");
        assert_eq!(messages(&[off], &[off]), [""; 0]);
        assert_eq!(messages(&[on], &[off]), ["backup-to is not set on n2"]);
    }
}
