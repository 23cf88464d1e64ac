//! Load checks: rejected requests, and resources that are close to exhaustion.

use super::{Problem, Severity, count, names, service, uptime};
use crate::cluster::{ClusterState, MemberState};

/// The fraction of a mailbox or of the open file limit at which action is needed.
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

/// How often an event occurred on a member.
struct Events<'a> {
    member: &'a MemberState,
    /// The count since the member started.
    total: f64,
    /// The count since the previous measurement.
    new: f64,
}

/// Returns the members on which a counter is nonzero. `only` filters by label.
fn events<'a>(state: &'a ClusterState, name: &str, only: Option<(&str, &str)>) -> Vec<Events<'a>> {
    let events = state.members.iter().filter_map(|member| {
        let value = |metrics: &crate::cluster::Metrics| match only {
            Some((label, value)) => metrics.labelled(name, label, value),
            None => metrics.value(name),
        };
        let total = value(&member.metrics).filter(|total| *total > 0.0)?;
        let new =
            member.changes.as_ref().and_then(|changes| value(&changes.metrics)).unwrap_or_default();
        Some(Events { member, total, new })
    });
    events.collect()
}

/// Describes events: `n1 rejects …` if they are ongoing, otherwise their count since startup.
fn describe(
    state: &ClusterState,
    check: &'static str,
    events: &[Events<'_>],
    now: impl Fn(&str) -> String,
    before: impl Fn(&str, &str) -> String,
) -> Option<Problem> {
    let new: Vec<&MemberState> =
        events.iter().filter(|events| events.new > 0.0).map(|events| events.member).collect();
    if !new.is_empty() {
        return Some(Problem::new(Severity::Warning, check, now(&names(&new))));
    }
    let worst = events.iter().max_by(|a, b| a.total.total_cmp(&b.total))?;
    let message = before(&worst.member.label(), &format!("{:.0}", worst.total));
    let problem = Problem::new(Severity::Advice, check, message);
    let hours = uptime(state, worst.member).map(|seconds| seconds / 3600.0);
    Some(problem.because(match hours {
        Some(hours) if hours >= 48.0 => {
            format!("Since its start {:.0} days ago, and not now", hours / 24.0)
        }
        Some(hours) if hours >= 2.0 => format!("Since its start {hours:.0} hours ago, and not now"),
        _ => "Since its start, and not now".to_owned(),
    }))
}

fn all_members<'a>(events: &[Events<'a>]) -> Vec<&'a MemberState> {
    events.iter().map(|events| events.member).collect()
}

/// Requests queue in a member's mailboxes, and a full mailbox rejects them.
pub fn full_mailboxes(state: &ClusterState) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut mailboxes: Vec<&str> = Vec::new();
    for member in &state.members {
        for (mailbox, _) in member.metrics.by_label("callboard_mailbox_capacity", "mailbox") {
            if !mailboxes.contains(&mailbox) {
                mailboxes.push(mailbox);
            }
        }
    }
    for mailbox in mailboxes {
        let only = Some(("mailbox", mailbox));
        let effect = if mailbox.starts_with("peer") {
            "Messages between members are sent again"
        } else {
            "Clients get status 503 or \"too many requests\""
        };
        let rejected = events(state, "callboard_mailbox_rejected_total", only);
        let rejected = describe(
            state,
            "full-mailbox",
            &rejected,
            |names| format!("the mailbox {mailbox} of {names} is full"),
            |name, total| {
                format!("the mailbox {mailbox} of {name} was full: {total} requests refused")
            },
        );
        let nearly_full: Vec<&MemberState> = state
            .members
            .iter()
            .filter(|member| {
                let value = |name| member.metrics.labelled(name, "mailbox", mailbox);
                let depth = value("callboard_mailbox_depth").unwrap_or_default();
                value("callboard_mailbox_capacity")
                    .is_some_and(|capacity| depth > capacity * USED_MAX)
            })
            .collect();
        let problem = match rejected {
            Some(problem) if problem.severity == Severity::Warning || nearly_full.is_empty() => {
                problem
            }
            _ if nearly_full.is_empty() => continue,
            _ => {
                let message =
                    format!("the mailbox {mailbox} of {} is nearly full", names(&nearly_full));
                Problem::new(Severity::Warning, "full-mailbox", message)
            }
        };
        let explanation = match problem.explanation.as_str() {
            "" => effect.to_owned(),
            since => format!("{since}. {effect}"),
        };
        problems.push(problem.because(explanation).client("top"));
    }
    problems
}

/// Members reject requests that exceed their limits.
pub fn rejected_requests(state: &ClusterState) -> Vec<Problem> {
    const REQUESTS: &str = "callboard_requests_refused_total";
    const CONNECTIONS: &str = "callboard_connections_refused_total";
    let limits = [
        (REQUESTS, Some(("class", "leases")), "requests for leases", "max-requests-leases"),
        (REQUESTS, Some(("class", "writes")), "writes", "max-requests-writes"),
        (REQUESTS, Some(("class", "reads")), "reads", "max-requests-reads"),
        (REQUESTS, Some(("class", "large")), "reads of many keys", "max-requests-large"),
        (REQUESTS, Some(("class", "held")), "watches", "max-requests-held"),
        (REQUESTS, Some(("class", "keep-alives")), "keep-alives", "max-requests-held"),
        ("callboard_responses_refused_total", None, "large responses", "max-response-bytes"),
        (CONNECTIONS, Some(("beyond", "listener")), "connections", "max-connections"),
        (
            CONNECTIONS,
            Some(("beyond", "address")),
            "connections from one address",
            "max-connections-per-address",
        ),
    ];
    let problems = limits.into_iter().filter_map(|(metric, only, what, setting)| {
        let events = events(state, metric, only);
        let problem = describe(
            state,
            "refused-requests",
            &events,
            |names| format!("{names} refuses {what}: there are more than {setting}"),
            |name, total| {
                format!("{name} has refused {total} {what}: there were more than {setting}")
            },
        )?;
        Some(problem.setting(all_members(&events), setting, "NUMBER"))
    });
    problems.collect()
}

/// Proposals should rarely fail.
pub fn failed_proposals(state: &ClusterState) -> Vec<Problem> {
    let mut events = events(state, "etcd_server_proposals_failed_total", None);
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
        |names| format!("changes fail at {names}"),
        |name, total| format!("{total} changes have failed at {name}"),
    );
    let problem = problem.map(|problem| {
        let cause = "There was no leader, or a disk or the network was too slow";
        let explanation = match problem.explanation.as_str() {
            "" => cause.to_owned(),
            since => format!("{since}. {cause}"),
        };
        problem.because(explanation).client("top")
    });
    problem.into_iter().collect()
}

/// The leader should rarely change.
pub fn leader_changes(state: &ClusterState) -> Vec<Problem> {
    let rates = state.members.iter().filter_map(|member| {
        let hours = uptime(state, member)? / 3600.0;
        // The first leader change is part of startup.
        let changes = member.metrics.value("etcd_server_leader_changes_seen_total")? - 1.0;
        (hours >= 0.1).then_some((member, changes, changes / hours.max(1.0)))
    });
    let worst = rates.max_by(|(_, _, a), (_, _, b)| a.total_cmp(b));
    let Some((member, changes, _)) = worst.filter(|(_, _, rate)| *rate > LEADER_CHANGES_MAX) else {
        return Vec::new();
    };
    let hours = uptime(state, member).unwrap_or_default() / 3600.0;
    let message = format!(
        "the leader has changed {changes:.0} times in {}",
        count(hours.ceil() as usize, "hour")
    );
    let problem = Problem::new(Severity::Warning, "leader-changes", message)
        .because("The members do not hear the leader in time: a disk, a processor or the network is too slow");
    vec![problem.client("top")]
}

/// Each connection needs a file descriptor.
pub fn open_files(state: &ClusterState) -> Vec<Problem> {
    let limits = state.members.iter().filter_map(|member| {
        let value = |name| member.metrics.value(name);
        Some((member, value("process_open_fds")?, value("process_max_fds")?))
    });
    let (nearly_out, others): (Vec<_>, Vec<_>) =
        limits.partition(|(_, open, limit)| *open > limit * USED_MAX);
    let few: Vec<_> = others.into_iter().filter(|(_, _, limit)| *limit < OPEN_FILES_MIN).collect();
    let groups = [
        (Severity::Warning, nearly_out, "has nearly no open files left"),
        (Severity::Advice, few, "may open only few files"),
    ];
    let problems = groups.into_iter().filter(|(_, members, _)| !members.is_empty()).map(
        |(severity, limits, what)| {
            let members: Vec<&MemberState> = limits.iter().map(|(member, ..)| *member).collect();
            let (_, open, limit) = limits[0];
            let message = format!("{} {what}: {open} of {limit} are open", names(&members));
            let service = service(&members);
            let folder = format!("/etc/systemd/system/{service}.service.d");
            let command = format!(
                "mkdir -p {folder} && printf '[Service]\\nLimitNOFILE={OPEN_FILES}\\n' > \
                 {folder}/files.conf && systemctl daemon-reload && systemctl restart {service}"
            );
            Problem::new(severity, "open-files", message)
                .because("Each connection needs one")
                .on(members, command)
        },
    );
    problems.collect()
}

/// The audit log should not drop requests.
pub fn audit_log(state: &ClusterState) -> Vec<Problem> {
    let events = events(state, "callboard_audit_dropped_total", None);
    let problem = describe(
        state,
        "audit-log",
        &events,
        |names| format!("the audit log of {names} loses lines"),
        |name, total| format!("the audit log of {name} has lost {total} lines"),
    );
    let problem = problem.map(|problem| {
        problem.on(all_members(&events), "journalctl -u callboard --grep audit; df -h")
    });
    problem.into_iter().collect()
}
