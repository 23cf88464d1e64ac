//! Overload checks: load that members reject because of a full mailbox or a limit, and the remedy.

use super::{
    Problem, Severity,
    events::{Events, affected_members, describe, events, explained},
    load::raise_open_file_limit,
    names,
    options::Activation,
};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

/// Stands in for an option when large writes time out waiting for a permit, which none controls.
pub const LARGE_WRITES: &str = "large-writes";
/// Stands in for an option when connections are rejected because of the open file limit.
pub const OPEN_FILES: &str = "open-files";
/// Stands in for an option when connections are rejected for lack of memory.
pub const CONNECTION_MEMORY: &str = "memory";

/// The fraction of a mailbox at which action is needed.
const USED_MAX: f64 = 0.8;

/// The most demand that a suggestion allows for. Clients that retry at once inflate it without bound.
const DEMAND_MAX: f64 = 40_000.0;

/// The mean fsync latency, in seconds, from which the disk limits the write rate.
const FSYNC_SECONDS_MAX: f64 = 0.1;

/// The options whose limits are reached sooner when the disk is slow. RaftNode keeps emptying its
/// mailbox meanwhile.
const DISK_BOUND: [&str; 3] = ["mailbox-wal-writer", "max-requests-leases", "max-requests-writes"];

/// The load on a member's disk during a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskLoad {
    /// Whether the WAL writer's mailbox was full at the end.
    pub is_queue_full: bool,
    /// The total duration of the WAL's fsyncs.
    pub fsync_seconds: f64,
    /// The number of those fsyncs.
    pub fsyncs: f64,
}

impl DiskLoad {
    fn of(member: &MemberState) -> DiskLoad {
        let change = |name: &str| member.changes.as_ref()?.metrics.value(name);
        DiskLoad {
            is_queue_full: usage(member, "wal-writer").is_some_and(|used| used >= 1.0),
            fsync_seconds: change(&metric_names::sum_of(
                metric_names::ETCD_DISK_WAL_FSYNC_DURATION_SECONDS,
            ))
            .unwrap_or_default(),
            fsyncs: change(&metric_names::count_of(
                metric_names::ETCD_DISK_WAL_FSYNC_DURATION_SECONDS,
            ))
            .unwrap_or_default(),
        }
    }

    /// Whether the disk, rather than `option`, is what limits the member.
    fn limits(self, option: &str) -> bool {
        let is_slow = self.fsync_seconds > self.fsyncs * FSYNC_SECONDS_MAX;
        DISK_BOUND.contains(&option) && (self.is_queue_full || is_slow)
    }
}

/// Says what to do about load that was rejected because of `option`, as part of a sentence.
pub fn remedy(option: &str, disk: DiskLoad) -> String {
    if option == LARGE_WRITES {
        "large values arrive faster than the disks or the network take them".to_owned()
    } else if option == OPEN_FILES {
        "the limit on open files is reached; raise LimitNOFILE under systemd, or `ulimit -Hn`"
            .to_owned()
    } else if option == CONNECTION_MEMORY {
        "there is no memory for more connections; add memory or reduce the load".to_owned()
    } else if option == "mailbox-apply" {
        format!(
            "the store is the bottleneck, so raising {option} will not help; reduce slow requests"
        )
    } else if option == "mailbox-wal-writer" && disk.limits(option) {
        format!("the disk is the bottleneck, so raising {option} saves a write at most one sync")
    } else if disk.limits(option) {
        format!("the disk is the bottleneck, so raising {option} will not help")
    } else {
        format!("raise {option} or reduce the load")
    }
}

/// Whether any member has rejected load since it started.
pub(super) fn has_rejections(state: &ClusterState) -> bool {
    let counters = [
        metric_names::MAILBOX_REJECTED_TOTAL,
        metric_names::REQUESTS_REFUSED_TOTAL,
        metric_names::RESPONSES_REFUSED_TOTAL,
        metric_names::CONNECTIONS_REFUSED_TOTAL,
        metric_names::ETCD_SERVER_PROPOSALS_FAILED_TOTAL,
    ];
    counters.into_iter().any(|counter| !events(state, counter, None).is_empty())
}

/// Returns the overload that is happening now, according to the members' metric changes.
pub fn current(state: &ClusterState) -> Vec<Problem> {
    let problems = full_mailboxes(state).into_iter().chain(rejected_requests(state));
    problems.filter(|problem| problem.severity != Severity::Advice).collect()
}

/// Requests queue in a member's mailboxes, and a full mailbox rejects them.
pub(super) fn full_mailboxes(state: &ClusterState) -> Vec<Problem> {
    let mut mailboxes: Vec<&str> = Vec::new();
    for member in &state.members {
        for (mailbox, _) in member.metrics.by_label(metric_names::MAILBOX_CAPACITY, "mailbox") {
            if !mailboxes.contains(&mailbox) {
                mailboxes.push(mailbox);
            }
        }
    }
    mailboxes.into_iter().filter_map(|mailbox| full_mailbox(state, mailbox)).collect()
}

fn full_mailbox(state: &ClusterState, mailbox: &str) -> Option<Problem> {
    const CHECK: &str = "full-mailbox";
    let option = format!("mailbox-{mailbox}");
    let events = rejections(
        state,
        &option,
        metric_names::MAILBOX_REJECTED_TOTAL,
        Some(("mailbox", mailbox)),
    );
    let is_nearly_full =
        |member: &&MemberState| usage(member, mailbox).is_some_and(|used| used > USED_MAX);
    let nearly_full: Vec<&MemberState> = state.members.iter().filter(is_nearly_full).collect();
    let is_rejecting = events.iter().any(|events| events.new > 0.0);
    let (problem, members) = if is_rejecting || nearly_full.is_empty() {
        let problem = describe(
            state,
            CHECK,
            &events,
            |names| format!("the {mailbox} mailbox is full on {names}"),
            |name, total| format!("the {mailbox} mailbox on {name} has rejected {total} messages"),
        )?;
        (problem, affected_members(&events))
    } else {
        let message = format!("the {mailbox} mailbox is nearly full on {}", names(&nearly_full));
        (Problem::new(Severity::Warning, CHECK, message), nearly_full)
    };
    let effect = match mailbox {
        "peer" | "peer-inbox" => "While it is full, Raft messages are dropped and must be resent",
        "wal-writer" => "While it is full, writes are delayed",
        "apply" => "While it is full, writes wait for the store, which is applying earlier ones",
        "snapshotter" => "While it is full, snapshots are delayed",
        "store" => "While it is full, new watches are delayed",
        "raft-node" => "While it is full, writes fail",
        _ => "While it is full, client requests fail",
    };
    let mut problem = explained(problem, effect);
    if mailbox == "apply" {
        let advice = "A larger mailbox would not apply them sooner. The log names slow requests";
        return Some(explained(problem, advice).client("clients"));
    }
    let highest = |figure: &dyn Fn(&MemberState) -> Option<f64>| {
        members.iter().filter_map(|member| figure(member)).reduce(f64::max)
    };
    let size = highest(&|member| capacity(member, mailbox)).unwrap_or(1.0);
    let demand = highest(&|member| {
        member.metrics.labelled(metric_names::MAILBOX_DEMAND, "mailbox", mailbox)
    });
    let is_disk_bound = members.iter().any(|member| DiskLoad::of(member).limits(&option));
    if let Some(demand) = demand.filter(|_| !is_disk_bound) {
        if size_for(demand) <= size {
            problem.message = format!(
                "{}; its memory is full, so raising {option} will not help",
                problem.message
            );
            problem.limit = Some(option);
            return Some(problem.client("clients"));
        }
        let burst = format!("The largest burst had {demand} messages, including any retries");
        problem = explained(problem, &burst);
    }
    let demand = demand.unwrap_or(size).min(DEMAND_MAX.max(size));
    Some(with_remedy(problem, members, &option, size_for(demand)))
}

/// Returns a mailbox size that holds a burst of `demand` messages, with room to spare.
fn size_for(demand: f64) -> f64 {
    ((demand * 1.5) as u64).next_power_of_two() as f64
}

/// Returns the rejections in `counter` that the current value of `option` has caused.
fn rejections<'a>(
    state: &'a ClusterState,
    option: &str,
    counter: &str,
    only: Option<(&str, &str)>,
) -> Vec<Events<'a>> {
    let starved = [OPEN_FILES, CONNECTION_MEMORY].map(|resource| {
        events(state, metric_names::CONNECTIONS_STARVED_TOTAL, Some(("resource", resource)))
    });
    let mut events = events(state, counter, only);
    events.retain_mut(|events| {
        for part in starved.iter().flatten().filter(|_| option == "max-connections") {
            if std::ptr::eq(part.member, events.member) {
                events.total -= part.total;
                events.new -= part.new;
            }
        }
        let before = events.member.metrics.labelled(
            metric_names::CONFIG_REJECTIONS_BEFORE_CHANGE,
            "option",
            option,
        );
        events.total -= before.unwrap_or_default();
        events.total > 0.0 || events.new > 0.0
    });
    events
}

fn capacity(member: &MemberState, mailbox: &str) -> Option<f64> {
    member.metrics.labelled(metric_names::MAILBOX_CAPACITY, "mailbox", mailbox)
}

/// Returns the fraction of a mailbox that is in use.
fn usage(member: &MemberState, mailbox: &str) -> Option<f64> {
    let depth = member.metrics.labelled(metric_names::MAILBOX_DEPTH, "mailbox", mailbox)?;
    Some(depth / capacity(member, mailbox)?)
}

/// Members reject requests that exceed their limits.
pub(super) fn rejected_requests(state: &ClusterState) -> Vec<Problem> {
    let class = |class, what, option| {
        (metric_names::REQUESTS_REFUSED_TOTAL, Some(("class", class)), what, option)
    };
    let beyond = |limit, what, option| {
        (metric_names::CONNECTIONS_REFUSED_TOTAL, Some(("beyond", limit)), what, option)
    };
    let starved = |resource| {
        (
            metric_names::CONNECTIONS_STARVED_TOTAL,
            Some(("resource", resource)),
            "connections",
            resource,
        )
    };
    let limits = [
        class("leases", "lease requests", "max-requests-leases"),
        class("writes", "writes", "max-requests-writes"),
        class("reads", "reads", "max-requests-reads"),
        class("large", "large reads", "max-requests-large"),
        class(LARGE_WRITES, "large writes", LARGE_WRITES),
        class("held", "watches", "max-requests-held"),
        class("keep-alives", "keep-alive streams", "max-requests-held"),
        (metric_names::RESPONSES_REFUSED_TOTAL, None, "large responses", "max-response-bytes"),
        beyond("listener", "connections", "max-connections"),
        starved(OPEN_FILES),
        starved(CONNECTION_MEMORY),
        beyond("address", "connections from one address", "max-connections-per-address"),
    ];
    let problems = limits.into_iter().filter_map(|(metric, only, what, option)| {
        let events = rejections(state, option, metric, only);
        let problem = describe(
            state,
            "refused-requests",
            &events,
            |names| format!("{what} are being rejected on {names}"),
            |name, total| format!("{name} has rejected {total} {what}"),
        )?;
        Some(with_remedy(problem, affected_members(&events), option, "NUMBER"))
    });
    problems.collect()
}

/// Adds the remedy to the message, which is all that `status` shows, and the matching command.
fn with_remedy(
    mut problem: Problem,
    members: Vec<&MemberState>,
    option: &str,
    value: impl std::fmt::Display,
) -> Problem {
    let slow_disk = members.iter().map(|member| DiskLoad::of(member)).find(|it| it.limits(option));
    problem.limit = Some(option.to_owned());
    problem.message += "; ";
    problem.message += &remedy(option, slow_disk.unwrap_or_default());
    if slow_disk.is_some() || option == LARGE_WRITES {
        return problem.on(members, "iostat -x 1 3");
    }
    if option == OPEN_FILES {
        let command = raise_open_file_limit(&members);
        return problem.on(members, command);
    }
    if option == CONNECTION_MEMORY {
        return problem.client("clients");
    }
    problem.setting_by(members, (option, &value.to_string()), Activation::Reload)
}
