//! Follows a cluster whose members are being switched from etcd, and what they leave behind.

use super::{Problem, Severity, names};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
    sizes::format_size,
};

const CHECK: &str = "adoption";

/// Callboard serves only once a quorum has switched, so a member that still runs etcd is left behind.
pub fn unfinished(state: &ClusterState) -> Vec<Problem> {
    let known = state.members.iter().filter(|member| member.version.is_some());
    let (switched, left): (Vec<&MemberState>, Vec<&MemberState>) =
        known.partition(|member| member.is_callboard());
    if switched.is_empty() || left.is_empty() {
        return Vec::new();
    }
    let message = format!("etcd is still running on {}", names(&left));
    vec![Problem::new(Severity::Error, CHECK, message).because(
        "It can no longer reach the cluster, so it serves stale reads and fails writes. Switch it to \
         Callboard as described in \"In place\" in migration.md",
    )]
}

/// Removes what other checks report about the symptoms of an unfinished switch.
pub fn withhold_other_advice(problems: &mut Vec<Problem>) {
    if problems.iter().any(|problem| problem.check == CHECK) {
        problems.retain(|problem| {
            !["peer-connection", "lag", "versions", "etcd-files", "no-backup"]
                .contains(&problem.check)
        });
    }
}

/// A backup job from the time of etcd may copy `member/snap/db`, which now holds no data. This is
/// advice, because members know neither of volume snapshots nor of downloads before their restart.
pub fn missing_backup(state: &ClusterState) -> Vec<Problem> {
    let is_reported =
        |name| state.members.iter().any(|member| member.metrics.value(name) > Some(0.0));
    if !is_reported(metric_names::CLUSTER_ADOPTED)
        || is_reported(metric_names::BACKUP_ENABLED)
        || is_reported(&metric_names::count_of(
            metric_names::ETCD_DISK_BACKEND_SNAPSHOT_DURATION_SECONDS,
        ))
    {
        return Vec::new();
    }
    let message = "the cluster was adopted from etcd, and has no known backup";
    let problem = Problem::new(Severity::Advice, "no-backup", message).because(
        "A job that copies member/snap/db no longer saves any data. backup-to is not set, and no \
         snapshot has been saved since the members started. Set backup-to, or schedule `callboard \
         snapshot save`",
    );
    vec![problem]
}

/// The files that an adoption has moved aside take up space, and hold deleted secrets.
pub fn kept_etcd_files(state: &ClusterState) -> Vec<Problem> {
    let problems = state.members.iter().filter_map(|member| {
        let bytes =
            member.metrics.value(metric_names::DISK_KEPT_ETCD_BYTES).filter(|it| *it > 0.0)?;
        let message =
            format!("{} keeps {} of etcd's files", member.label(), format_size(bytes as u64));
        Some(Problem::new(Severity::Advice, "etcd-files", message).because(
            "They are no longer used. Once you have a backup, delete the subdirectory `etcd` in \
             member/snap and in the WAL directory",
        ))
    });
    problems.collect()
}

/// The same for the files that rejoins have moved aside. Each rejoin adds a copy of the data.
pub fn kept_corrupt_files(state: &ClusterState) -> Vec<Problem> {
    let problems = state.members.iter().filter_map(|member| {
        let bytes = member.metrics.value(metric_names::DISK_KEPT_CORRUPT_BYTES).filter(|it| *it > 0.0)?;
        let size = format_size(bytes as u64);
        let message = format!("{} keeps {size} of files from before it rejoined", member.label());
        Some(Problem::new(Severity::Advice, "corrupt-files", message).because(
            "They are no longer used. Unless you need their keys (see \"Files that were set aside\" in \
             cluster-reference.md), delete the subdirectories `corrupt` and `corrupt-N` in member/snap \
             and in the WAL directory",
        ))
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use crate::{
        cluster::{ProbeError, Role},
        diagnostics::{
            find,
            tests::{changed, cluster, described, disconnect, recorded, stop},
        },
    };

    #[test]
    fn a_member_that_still_runs_etcd_is_the_only_problem() {
        let mut state = cluster(&[]);
        disconnect(&mut state, 2);
        (state.members[2].version, state.members[2].role) =
            (Some("etcd 3.5.1".to_owned()), Role::NoLeader);
        assert_eq!(described(&state), ["error: etcd is still running on n3"]);
    }

    #[test]
    fn an_adopted_cluster_needs_some_backup() {
        let adopted = "callboard_cluster_adopted 1";
        for (lines, is_reported) in [
            (&[adopted][..], true),
            (&["callboard_cluster_adopted 0"], false),
            (&[adopted, "callboard_backup_enabled 1"], false),
            (&[adopted, "etcd_disk_backend_snapshot_duration_seconds_count 1"], false),
        ] {
            let problems = find(&cluster(lines));
            assert_eq!(problems.iter().any(|it| it.check == "no-backup"), is_reported, "{lines:?}");
        }
    }

    #[test]
    fn a_silent_member_of_an_etcd_cluster_may_be_waiting() {
        let mut state = cluster(&[]);
        for member in &mut state.members {
            member.version = Some("etcd 3.5.1".to_owned());
        }
        stop(&mut state.members[2]);
        disconnect(&mut state, 2);
        state.members[2].endpoints[0].error = Some(ProbeError::Deadline.into());
        assert!(find(&state)[0].explanation.contains("switched to Callboard"));
        assert_eq!(
            described(&state),
            ["error: n3 is not responding: timed out; n3: journalctl -u etcd -n 20"]
        );
    }

    #[test]
    fn commands_name_the_unit_of_an_adopted_member() {
        let mut state = cluster(&[]);
        let unit = r#"callboard_config_source_info{name="etcd",source="unit"} 1"#;
        stop(&mut state.members[2]);
        let gone = format!("etcd_network_active_peers{{Remote=\"{:x}\"}} 0", state.members[2].id);
        for (index, member) in state.members[..2].iter_mut().enumerate() {
            let page = recorded(index).replace("etcd_network_active_peers", "removed");
            member.metrics = changed(&page, &[unit, &gone]);
        }
        assert_eq!(
            described(&state),
            ["error: n3 is not responding: Connection refused; n3: systemctl restart etcd; \
              callboard member replace n3"]
        );
    }
}
