//! Load checks: failed proposals, leader changes, and resources that are close to exhaustion.

use super::{
    Problem, Severity, count,
    events::{affected_members, describe, events, explained},
    launcher::Launcher,
    names, potential_leaders, uptime,
};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

/// The fraction of the open file limit at which action is needed.
const USED_MAX: f64 = 0.8;

/// The open file limit in the Callboard and etcd systemd units.
const OPEN_FILES: f64 = 65_536.0;
/// With a lower limit than this, a member starts rejecting connections early.
const OPEN_FILES_MIN: f64 = 4096.0;

/// The tolerated fraction of failed proposals.
const FAILED_PROPOSALS_MAX: f64 = 0.01;
const FAILED_PROPOSALS_MIN: f64 = 10.0;

/// The tolerated number of leader changes per hour.
const LEADER_CHANGES_MAX: f64 = 3.0;

/// Proposals should rarely fail.
pub fn failed_proposals(state: &ClusterState) -> Vec<Problem> {
    let mut events = events(state, metric_names::ETCD_SERVER_PROPOSALS_FAILED_TOTAL, None);
    events.retain(|events| {
        let applied = events.member.applied_index.unwrap_or_default() as f64;
        let is_many =
            events.total >= FAILED_PROPOSALS_MIN && events.total > applied * FAILED_PROPOSALS_MAX;
        events.new > 0.0 || is_many
    });
    let problem = describe(
        state,
        "failed-proposals",
        &events,
        |names| format!("proposals are failing on {names}"),
        |name, total| format!("{total} proposals have failed on {name}"),
    );
    let cause = "There was no leader, or a disk or the network was too slow";
    problem.map(|problem| explained(problem, cause).client("top")).into_iter().collect()
}

/// The leader should rarely change, except by a planned transfer.
pub fn leader_changes(state: &ClusterState) -> Vec<Problem> {
    // A replica counts a change whenever its link returns, even if the leader is the same.
    let rates = potential_leaders(state).filter_map(|member| {
        let (hours, value) = (uptime(state, member)? / 3600.0, |name| member.metrics.value(name));
        // etcd counts all changes, of which the first is part of the startup.
        let changes = value(metric_names::UNPLANNED_LEADER_CHANGES_TOTAL)
            .or_else(|| Some(value(metric_names::ETCD_SERVER_LEADER_CHANGES_SEEN_TOTAL)? - 1.0))?;
        (hours >= 0.1).then_some((hours, changes, changes / hours.max(1.0)))
    });
    let worst = rates.max_by(|(_, _, a), (_, _, b)| a.total_cmp(b));
    let Some((hours, changes, _)) = worst.filter(|(_, _, rate)| *rate > LEADER_CHANGES_MAX) else {
        return Vec::new();
    };
    let hours = count(hours.ceil() as usize, "hour");
    let message = format!("the leader has changed {changes:.0} times in {hours}");
    let problem = Problem::new(Severity::Warning, "leader-changes", message).because(
        "Leaders have crashed, or their heartbeats were late because a disk, a CPU or the network \
         is too slow",
    );
    vec![problem.client("top")]
}

/// Each connection needs a file descriptor.
pub fn open_files(state: &ClusterState) -> Vec<Problem> {
    let limits = state.members.iter().filter_map(|member| {
        let value = |name| member.metrics.value(name);
        Some((
            member,
            value(metric_names::PROCESS_OPEN_FDS)?,
            value(metric_names::PROCESS_MAX_FDS)?,
        ))
    });
    let (nearly_out, others): (Vec<_>, Vec<_>) =
        limits.partition(|(_, open, limit)| *open > limit * USED_MAX);
    let few: Vec<_> = others.into_iter().filter(|(_, _, limit)| *limit < OPEN_FILES_MIN).collect();
    let groups = [
        (Severity::Warning, nearly_out, "is running out of file descriptors"),
        (Severity::Advice, few, "has a low open file limit"),
    ];
    let problems = groups.into_iter().filter(|(_, members, _)| !members.is_empty()).map(
        |(severity, limits, what)| {
            let members: Vec<&MemberState> = limits.iter().map(|(member, ..)| *member).collect();
            let (_, open, limit) = limits[0];
            let message = format!("{} {what}: {open} of {limit} are open", names(&members));
            let command = raise_open_file_limit(&members);
            Problem::new(severity, "open-files", message)
                .because("Each connection needs a file descriptor")
                .on(members, command)
        },
    );
    problems.collect()
}

/// Returns the command that raises the members' open file limit to at least twice its value.
pub(super) fn raise_open_file_limit(members: &[&MemberState]) -> String {
    let limits =
        members.iter().filter_map(|member| member.metrics.value(metric_names::PROCESS_MAX_FDS));
    let limit = limits.map(|limit| 2.0 * limit).fold(OPEN_FILES, f64::max);
    let Launcher::Unit(service) = Launcher::of(members.iter().copied()) else {
        return format!("ulimit -n {limit} && callboard serve FLAGS  # restart it this way");
    };
    let folder = format!("/etc/systemd/system/{service}.service.d");
    format!(
        "mkdir -p {folder} && printf '[Service]\\nLimitNOFILE={limit}\\n' > \
         {folder}/files.conf && systemctl daemon-reload && systemctl restart {service}"
    )
}

/// The audit log should not drop requests.
pub fn audit_log(state: &ClusterState) -> Vec<Problem> {
    let events = events(state, metric_names::AUDIT_DROPPED_TOTAL, None);
    let problem = describe(
        state,
        "audit-log",
        &events,
        |names| format!("the audit log is dropping lines on {names}"),
        |name, total| format!("the audit log on {name} has dropped {total} lines"),
    );
    let problem =
        problem.map(|problem| problem.log(affected_members(&events), "--grep audit; df -h"));
    problem.into_iter().collect()
}
