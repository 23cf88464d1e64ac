//! `/metrics`: counters, and current values from the published state, statistics and mailboxes.

use std::sync::{Arc, atomic::Ordering};

use actix_http::StatusCode;
use prometheus::core::Collector;

mod always_zero;
mod peers;
mod services;
mod store;
mod text;

pub(super) use self::peers::history_conflicts;
use self::text::PrometheusText;
use super::{
    cors::Cors,
    probes::ETCD_VERSION,
    response::{self, ApiResponse},
};
use crate::{
    actors::mailbox::WAIT_BOUNDS_MICROS,
    metrics::MailboxMetrics,
    published::Unavailable,
    service::{ApiContext, limits::RequestClass},
    tls::CertificateMetrics,
};

/// `GET /metrics`, in the Prometheus text format.
pub fn metrics(api: &ApiContext) -> ApiResponse {
    response::whole(StatusCode::OK, CONTENT_TYPE, text(api))
}

/// The content type of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders all metrics in the Prometheus text format.
pub fn text(api: &ApiContext) -> String {
    let mut page = PrometheusText(api.monitoring.metrics.text());
    server(&mut page, api);
    peers::write(&mut page, &api.published);
    peers::write_port(&mut page, &api.published.peer_port);
    page.0.push_str(&history_conflicts(&api.published.history_conflicts()));
    store::write(&mut page, api);
    services::write(&mut page, api);
    mailboxes(&mut page, &api.monitoring.metrics.mailboxes());
    certificates(&mut page, api);
    limits(&mut page, api);
    audit_log(&mut page, api);
    process(&mut page);
    scrapes(&mut page, api);
    always_zero::write(&mut page);
    api.monitoring.grpc.write(&mut page.0);
    page.0
}

fn server(page: &mut PrometheusText, api: &ApiContext) {
    let published = &api.published;
    let raft = &published.raft;
    let load = |cell: &std::sync::atomic::AtomicU64| cell.load(Ordering::Relaxed);
    page.gauge(
        "etcd_server_has_leader",
        "Whether or not a leader exists. 1 is existence, 0 is not.",
        u64::from(raft.leader().is_some()),
    );
    page.gauge(
        "etcd_server_is_leader",
        "Whether or not this member is a leader. 1 if is, 0 otherwise.",
        u64::from(published.is_leader()),
    );
    let state = published.state.load();
    let own = state.membership().member(published.identity.member_id);
    page.gauge(
        "etcd_server_is_learner",
        "Whether or not this member is a learner. 1 if is, 0 otherwise.",
        u64::from(own.is_some_and(|member| member.learner)),
    );
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "The number of leader changes seen.",
        load(&raft.leader_changes),
    );
    page.gauge(
        "etcd_server_proposals_committed_total",
        "The total number of consensus proposals committed.",
        raft.commit().0,
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "The total number of consensus proposals applied.",
        raft.applied().0,
    );
    page.gauge(
        "etcd_server_proposals_pending",
        "The current number of pending proposals to commit.",
        load(&raft.pending),
    );
    page.counter(
        "etcd_server_proposals_failed_total",
        "The total number of failed proposals seen.",
        load(&raft.failed),
    );
    page.counter(
        "etcd_server_read_indexes_failed_total",
        "The total number of failed read indexes seen.",
        load(&raft.reads_failed),
    );
    page.counter(
        "etcd_server_heartbeat_send_failures_total",
        "The total number of leader heartbeat send failures (likely overloaded from slow disk).",
        load(&raft.late_heartbeats),
    );
    page.counter(
        "callboard_leader_exits_suspected_total",
        "Times that the leader's stream closed and its peer port refused connections.",
        load(&raft.leaders_suspected),
    );
    page.counter(
        "callboard_disk_leader_transfers_total",
        "Leadership transfers that this member started because its disk was full or stalled.",
        load(&raft.disk_transfers),
    );
    let help = "1 while this member cannot serve, with the reason.";
    page.head(Unavailable::METRIC, help, "gauge");
    if let Some(reason) = published.availability().reason() {
        page.labelled(Unavailable::METRIC, "reason", reason.name(), 1_u64);
    }
    page.gauge(
        "callboard_disk_unwritable",
        "1 while this member sends clients elsewhere because its disk is full or stalled.",
        u64::from(published.disk.is_unwritable()),
    );
    page.gauge(
        "callboard_disk_detached",
        "1 while the data or WAL directory is no longer at its path.",
        u64::from(published.disk.is_detached()),
    );
    page.gauge(
        "callboard_cors_any_origin",
        "1 if the cors option allows all origins, 0 otherwise.",
        u64::from(Cors::new(&api.settings.cors).allows_any()),
    );
    apply_durations(page, api);
    let id = format!("{:x}", published.identity.member_id);
    let about = [
        (
            "etcd_server_id",
            "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
            "server_id",
            id.as_str(),
        ),
        (
            "etcd_server_version",
            "Which version is running. 1 for 'server_version' label with current version.",
            "server_version",
            ETCD_VERSION,
        ),
        (
            "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
            "cluster_version",
            cluster_version(),
        ),
        (
            "callboard_build_info",
            "Always 1, with the Callboard version in the version label.",
            "version",
            env!("CARGO_PKG_VERSION"),
        ),
    ];
    for (name, help, label, value) in about {
        page.head(name, help, "gauge");
        page.labelled(name, label, value, 1);
    }
}

/// Writes etcd's apply duration histogram. etcd has one per operation type; here, entries of all
/// types are applied and timed in batches.
fn apply_durations(page: &mut PrometheusText, api: &ApiContext) {
    let name = "etcd_server_apply_duration_seconds";
    let labels = "version=\"all\",op=\"batch\",success=\"all\"";
    page.head(name, "Time to apply one batch of committed entries of any kind.", "histogram");
    for family in api.monitoring.metrics.apply_seconds.collect() {
        for metric in family.get_metric() {
            let times = metric.get_histogram();
            let (sum, count) = (times.get_sample_sum(), times.get_sample_count());
            for bucket in times.get_bucket() {
                let (bound, below) = (bucket.upper_bound(), bucket.cumulative_count());
                page.line(format_args!("{name}_bucket{{{labels},le=\"{bound}\"}} {below}"));
            }
            page.line(format_args!("{name}_bucket{{{labels},le=\"+Inf\"}} {count}"));
            page.line(format_args!("{name}_sum{{{labels}}} {sum}"));
            page.line(format_args!("{name}_count{{{labels}}} {count}"));
        }
    }
}

/// The major and minor version of [`ETCD_VERSION`].
fn cluster_version() -> &'static str {
    ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(version, _)| version)
}

fn certificates(page: &mut PrometheusText, api: &ApiContext) {
    type Read = fn(&CertificateMetrics) -> u64;
    let is_used =
        |(_, metrics): &&(_, Arc<CertificateMetrics>)| metrics.is_used.load(Ordering::Relaxed);
    if !api.monitoring.certificates.iter().any(|one| is_used(&one)) {
        return;
    }
    let families: [(&str, &str, &str, Read); 3] = [
        (
            "callboard_tls_certificate_not_after_seconds",
            "The time at which the certificate expires, in Unix seconds.",
            "gauge",
            |metrics| metrics.not_after.load(Ordering::Relaxed).max(0).unsigned_abs(),
        ),
        ("callboard_tls_reloads_total", "Successful certificate reloads.", "counter", |metrics| {
            metrics.reloads.load(Ordering::Relaxed)
        }),
        (
            "callboard_tls_reload_failures_total",
            "Failed certificate reloads. The previous certificates remain in use.",
            "counter",
            |metrics| metrics.reload_failures.load(Ordering::Relaxed),
        ),
    ];
    for (name, help, kind, read) in families {
        page.head(name, help, kind);
        for (port, metrics) in api.monitoring.certificates.iter().filter(is_used) {
            page.labelled(name, "of", port, read(metrics));
        }
    }
}

fn mailboxes(page: &mut PrometheusText, mailboxes: &[Arc<dyn MailboxMetrics>]) {
    page.head("callboard_mailbox_depth", "Messages queued in the mailbox.", "gauge");
    for mailbox in mailboxes {
        page.labelled("callboard_mailbox_depth", "mailbox", mailbox.name(), mailbox.depth() as u64);
    }
    page.head("callboard_mailbox_capacity", "Capacity of the mailbox, in messages.", "gauge");
    for mailbox in mailboxes {
        let capacity = mailbox.capacity() as u64;
        page.labelled("callboard_mailbox_capacity", "mailbox", mailbox.name(), capacity);
    }
    let name = "callboard_mailbox_bytes";
    page.head(name, "Bytes queued in the mailbox, for mailboxes with a byte limit.", "gauge");
    for mailbox in mailboxes {
        if let Some(bytes) = mailbox.bytes() {
            page.labelled(name, "mailbox", mailbox.name(), bytes as u64);
        }
    }
    let name = "callboard_mailbox_rejected_total";
    page.head(name, "Requests rejected because the mailbox was full.", "counter");
    for mailbox in mailboxes {
        page.labelled(name, "mailbox", mailbox.name(), mailbox.rejected());
    }
    let name = "callboard_mailbox_queue_seconds";
    page.head(name, "Time that messages spent in the mailbox.", "histogram");
    for mailbox in mailboxes {
        let (buckets, sum, count) = mailbox.queue_time();
        let mut below = 0;
        for (bound, count_here) in WAIT_BOUNDS_MICROS.iter().zip(&buckets) {
            below += count_here;
            let bound = *bound as f64 / 1e6;
            let label = mailbox.name();
            page.line(format_args!("{name}_bucket{{mailbox=\"{label}\",le=\"{bound}\"}} {below}"));
        }
        let (label, sum) = (mailbox.name(), sum.as_secs_f64());
        page.line(format_args!("{name}_bucket{{mailbox=\"{label}\",le=\"+Inf\"}} {count}"));
        page.line(format_args!("{name}_sum{{mailbox=\"{label}\"}} {sum}"));
        page.line(format_args!("{name}_count{{mailbox=\"{label}\"}} {count}"));
    }
}

fn limits(page: &mut PrometheusText, api: &ApiContext) {
    let limits = &api.limits;
    let connections = &limits.connections;
    let open = connections.open.load(Ordering::Relaxed) as u64;
    page.gauge("callboard_connections", "Open client connections.", open);
    let name = "callboard_connections_refused_total";
    page.head(name, "Client connections rejected because of a limit.", "counter");
    for (label, value) in [
        ("listener", &connections.rejected_by_listener),
        ("address", &connections.rejected_by_address),
    ] {
        page.labelled(name, "beyond", label, value.load(Ordering::Relaxed));
    }
    let classes = || RequestClass::ALL.into_iter().map(|class| (class.name(), limits.class(class)));
    let name = "callboard_requests_under_way";
    page.head(name, "Requests in flight, by class.", "gauge");
    for (class, limiter) in classes() {
        page.labelled(name, "class", class, limiter.used() as u64);
    }
    page.labelled(name, "class", "large", limits.large_reads.running() as u64);
    let name = "callboard_requests_refused_total";
    page.head(name, "Requests rejected because of the limit of their class.", "counter");
    for (class, limiter) in classes() {
        page.labelled(name, "class", class, limiter.rejected());
    }
    let large_writes = limits.large_writes_rejected.load(Ordering::Relaxed);
    page.labelled(name, "class", "large-writes", large_writes);
    page.labelled(name, "class", "large", 0); // counted by the `large-reads` mailbox
    let waiting = (limits.responses().used() + limits.large_reads.bytes()) as u64;
    page.gauge(
        "callboard_response_bytes",
        "Bytes of large responses that clients have not read yet.",
        waiting,
    );
    page.counter(
        "callboard_responses_refused_total",
        "Always 0: reads wait for max-response-bytes.",
        0,
    );
}

fn audit_log(page: &mut PrometheusText, api: &ApiContext) {
    let Some(log) = &api.monitoring.audit else { return };
    let metrics = log.metrics();
    for (name, help, value) in [
        ("callboard_audit_lines_total", "Lines written to the audit log.", &metrics.written),
        ("callboard_audit_dropped_total", "Audit log lines that were dropped.", &metrics.dropped),
        ("callboard_audit_errors_total", "Failed writes to the audit log.", &metrics.errors),
    ] {
        page.counter(name, help, value.load(Ordering::Relaxed));
    }
}

fn process(page: &mut PrometheusText) {
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        let used = open.count().saturating_sub(1) as u64; // excludes this listing's own descriptor
        page.gauge("os_fd_used", "The number of used file descriptors.", used);
    }
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    page.gauge("os_fd_limit", "The file descriptor limit.", limit.unwrap_or(u64::MAX));
    let limit = rustix::process::getrlimit(rustix::process::Resource::As).current;
    page.gauge(
        "process_virtual_memory_max_bytes",
        "Maximum amount of virtual memory available in bytes.",
        limit.unwrap_or(u64::MAX),
    );
}

fn scrapes(page: &mut PrometheusText, api: &ApiContext) {
    page.gauge(
        "promhttp_metric_handler_requests_in_flight",
        "Current number of scrapes being served. Always 1, because scrapes are served sequentially.",
        1,
    );
    let name = "promhttp_metric_handler_requests_total";
    page.head(name, "Total number of scrapes by HTTP status code.", "counter");
    page.labelled(name, "code", "200", api.monitoring.metrics.scrapes.get());
    api.monitoring.metrics.scrapes.inc();
}
