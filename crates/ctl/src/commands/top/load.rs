//! Turns two metrics samples into load tables: by member, request type, folder and mailbox.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use callboard_client::output::without_control_characters;
use callboard_common::{
    cluster::{ClusterState, MemberState, MetricsDelta},
    diagnostics::{mailbox_sizes, overload},
    mailboxes::MailboxLoad,
    metric_names,
};

use super::{
    folders::Activity,
    metrics_table::{Column, MetricsTable, Unit, Value, column},
};

const MEMBERS: &[Column] = &[
    column("Member", "name", Unit::Text),
    column("Role", "role", Unit::Text),
    column("Requests/s", "requests_per_second", Unit::Rate),
    column("Changes/s", "changes_per_second", Unit::Rate),
    column("Disk", "disk_seconds", Unit::Seconds),
    column("Peers", "peers_seconds", Unit::Seconds),
    column("Pending", "pending", Unit::Count),
    column("Memory", "memory_bytes", Unit::Bytes),
    column("CPU", "cpu", Unit::Share),
    column("Reads", "reads_seconds", Unit::Seconds),
    column("Writes", "writes_seconds", Unit::Seconds),
];

const REQUESTS: &[Column] = &[
    column("Request", "request", Unit::Text),
    column("Per second", "per_second", Unit::Rate),
    column("Failed/s", "failed_per_second", Unit::Rate),
];

const FOLDERS: &[Column] = &[
    column("Folder", "folder", Unit::Text),
    column("Changes/s", "changes_per_second", Unit::Rate),
    column("Bytes/s", "bytes_per_second", Unit::Bytes),
];

const MAILBOXES: &[Column] = &[
    column("Mailbox", "mailbox", Unit::Text),
    column("Member", "member", Unit::Text),
    column("Depth", "depth", Unit::Count),
    column("Peak", "peak", Unit::Count),
    column("Capacity", "capacity", Unit::Count),
    column("Queue time", "waited_seconds", Unit::Seconds),
    column("Overflows", "overflows", Unit::Count),
    column("Rejected/s", "refused_per_second", Unit::Rate),
];

const MAILBOX_SIZES: &[Column] = &[
    column("Mailbox", "mailbox", Unit::Text),
    column("Capacity", "capacity", Unit::Count),
    column("Members", "members", Unit::Text),
];

const PROBLEMS: &[Column] = &[column("Problem", "message", Unit::Text)];

/// The latency quantile to report (p99).
const QUANTILE: f64 = 0.99;

/// Returns the load of each member.
pub fn members(state: &ClusterState) -> MetricsTable {
    let rows = state.members.iter().map(|member| {
        let now = |name| Value::from(member.metrics.value(name));
        let changes = member.changes.as_ref();
        let rate = |names: &[&str]| {
            let changes = changes?;
            let sum: f64 = names.iter().filter_map(|name| changes.metrics.value(name)).sum();
            Some(sum / changes.seconds)
        };
        let time = |name| {
            Value::from(
                changes.and_then(|changes| changes.metrics.quantile(name, None, QUANTILE, 1.0)),
            )
        };
        vec![
            Value::Text(member.label()),
            member.role.name().into(),
            rate(&[
                metric_names::GRPC_SERVER_MSG_RECEIVED_TOTAL,
                metric_names::HTTP_V2_REQUESTS_TOTAL,
            ])
            .into(),
            rate(&[metric_names::ETCD_MVCC_PUT_TOTAL, metric_names::ETCD_MVCC_DELETE_TOTAL]).into(),
            time(metric_names::ETCD_DISK_WAL_FSYNC_DURATION_SECONDS),
            time(metric_names::ETCD_NETWORK_PEER_ROUND_TRIP_TIME_SECONDS),
            now(metric_names::ETCD_SERVER_PROPOSALS_PENDING),
            now(metric_names::PROCESS_RESIDENT_MEMORY_BYTES),
            rate(&[metric_names::PROCESS_CPU_SECONDS_TOTAL]).into(),
            latency(member, "reads").into(),
            latency(member, "writes").into(),
        ]
    });
    let missing = state.members.iter().filter_map(|member| {
        Some(format!("no metrics from {}: {}", member.label(), member.metrics_error.as_ref()?))
    });
    let missing = missing.collect::<Vec<_>>();
    let note = if missing.is_empty() { "latencies are p99".to_owned() } else { missing.join("; ") };
    MetricsTable { name: "members", title: "Members", note, columns: MEMBERS, rows: rows.collect() }
}

/// Returns the latency of the requests of a class that a member has completed during the measurement.
fn latency(member: &MemberState, class: &str) -> Option<f64> {
    let metrics = &member.changes.as_ref()?.metrics;
    metrics.quantile(metric_names::REQUEST_SECONDS, Some(("class", class)), QUANTILE, 1.0)
}

/// Returns whether a member has pending writes, but has completed none during the measurement.
pub fn has_unmeasured_writes(state: &ClusterState) -> bool {
    state.members.iter().any(|member| {
        let in_flight =
            member.metrics.labelled(metric_names::REQUESTS_UNDER_WAY, "class", "writes");
        in_flight > Some(0.0) && member.changes.is_some() && latency(member, "writes").is_none()
    })
}

/// Returns request counts by type, omitting types with no requests.
pub fn requests(state: &ClusterState) -> MetricsTable {
    let mut kinds: BTreeMap<String, (f64, f64)> = BTreeMap::new();
    for MetricsDelta { metrics, seconds } in
        state.members.iter().filter_map(|member| member.changes.as_ref())
    {
        let received =
            metrics.by_label(metric_names::GRPC_SERVER_MSG_RECEIVED_TOTAL, "grpc_method");
        for (method, count) in received.filter(|(_, count)| *count > 0.0) {
            kinds.entry(method.to_owned()).or_default().0 += count / seconds;
        }
        let handled = metrics
            .by_labels(metric_names::GRPC_SERVER_HANDLED_TOTAL, ["grpc_method", "grpc_code"]);
        // Clients cancel streams that they no longer need.
        let failed = handled
            .filter(|([_, code], count)| !matches!(*code, "OK" | "Canceled") && *count > 0.0);
        for ([method, _], count) in failed {
            kinds.entry(method.to_owned()).or_default().1 += count / seconds;
        }
        let labels = ["kind", "code"];
        let kv: BTreeMap<_, _> =
            metrics.by_labels(metric_names::HTTP_KV_REQUESTS_TOTAL, labels).collect();
        // This counter includes `/kv`.
        for ([kind, code], all) in metrics.by_labels(metric_names::HTTP_V2_REQUESTS_TOTAL, labels) {
            let kv = kv.get(&[kind, code]).copied().unwrap_or_default();
            for (api, count) in [("v2", all - kv), ("/kv", kv)] {
                if count > 0.0 {
                    let entry = kinds.entry(format!("{api} {kind}")).or_default();
                    entry.0 += count / seconds;
                    if !code.starts_with('2') {
                        entry.1 += count / seconds;
                    }
                }
            }
        }
    }
    let rows = kinds.into_iter().map(|(kind, (count, failed))| {
        // Requests that cannot be decoded fail before they are counted as received.
        vec![Value::Text(kind), Value::Number(count.max(failed)), Value::Number(failed)]
    });
    let rows: Vec<_> = rows.collect();
    let note = if rows.is_empty() { "none".to_owned() } else { String::new() };
    MetricsTable { name: "requests", title: "Requests", note, columns: REQUESTS, rows }
}

/// Returns the table of the folders with the most changes during `time`.
pub fn folders(busy: Vec<(Bytes, Activity)>, time: Duration) -> MetricsTable {
    let seconds = time.as_secs_f64().max(0.001);
    let rows = busy.into_iter().map(|(folder, activity)| {
        let name = match &folder[..] {
            b"" => "others".to_owned(),
            name => without_control_characters(name).replace(['\n', '\t'], " "),
        };
        let rate = |number: u64| Value::Number(number as f64 / seconds);
        vec![Value::Text(name), rate(activity.changes), rate(activity.bytes)]
    });
    let rows: Vec<_> = rows.collect();
    let note = if rows.is_empty() { "no changes seen by" } else { "measured with" };
    MetricsTable { rows, ..no_folders(format!("{note} a watch of all keys")) }
}

/// Returns an empty table of folders, with a note that explains why.
pub fn no_folders(note: String) -> MetricsTable {
    MetricsTable { name: "folders", title: "Folders", note, columns: FOLDERS, rows: Vec::new() }
}

/// Returns the load that members are rejecting, each case with its remedy.
pub fn problems(state: &ClusterState) -> MetricsTable {
    let problems = overload::current(state).into_iter();
    let rows = problems.map(|problem| vec![Value::Text(problem.message)]).collect();
    MetricsTable {
        name: "problems",
        title: "Overload",
        note: String::new(),
        columns: PROBLEMS,
        rows,
    }
}

/// Returns the mailboxes, each as it is on the member where it is busiest. etcd has no mailboxes.
pub fn mailboxes(state: &ClusterState) -> MetricsTable {
    let mut busiest: Vec<(&MemberState, MailboxLoad<'_>)> = Vec::new();
    for member in &state.members {
        for load in MailboxLoad::of(member) {
            match busiest.iter_mut().find(|(_, other)| other.mailbox == load.mailbox) {
                Some(entry) if pressure(&load) > pressure(&entry.1) => *entry = (member, load),
                Some(_) => {}
                None => busiest.push((member, load)),
            }
        }
    }
    let count = |count: u64| Value::Number(count as f64);
    let rows = busiest.iter().map(|(member, load)| {
        vec![
            load.mailbox.into(),
            Value::Text(member.label()),
            count(load.depth),
            count(load.peak),
            count(load.capacity),
            load.waited_seconds.into(),
            count(load.overflows),
            load.rejections_per_second.into(),
        ]
    });
    let rows = rows.collect();
    let note = "each on the member where it is busiest".to_owned();
    MetricsTable { name: "mailboxes", title: "Mailboxes", note, columns: MAILBOXES, rows }
}

/// Returns each capacity of the mailboxes whose size differs between members.
pub fn differing_sizes(state: &ClusterState) -> MetricsTable {
    let mut rows = Vec::new();
    for (mailbox, sizes) in mailbox_sizes::differing(state) {
        for (size, members) in sizes {
            let names: Vec<_> = members.into_iter().map(MemberState::label).collect();
            rows.push(vec![
                mailbox.into(),
                Value::Number(size as f64),
                Value::Text(names.join(",")),
            ]);
        }
    }
    let (name, title) = ("mailbox_sizes", "Mailbox sizes that differ");
    MetricsTable { name, title, note: String::new(), columns: MAILBOX_SIZES, rows }
}

/// Returns the key that ranks one mailbox across members, most significant figure first.
fn pressure(load: &MailboxLoad<'_>) -> [f64; 5] {
    // The peak reveals bursts between samples, and the depth favors a queue that still exists.
    let used = load.depth as f64 + load.peak as f64;
    [
        load.rejections_per_second.unwrap_or_default(),
        load.overflows_per_second.unwrap_or_default(),
        used / load.capacity as f64,
        load.overflows as f64,
        load.waited_seconds.unwrap_or_default(),
    ]
}
