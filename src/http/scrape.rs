//! `/metrics`: counters, and current values from the published state, statistics and mailboxes.

use std::{
    fmt::Write as _,
    sync::{Arc, atomic::Ordering},
};

use actix_http::StatusCode;
use prometheus::core::Collector;

mod always_zero;

use super::{
    cors::Cors,
    probes::ETCD_VERSION,
    response::{self, ApiResponse},
};
use crate::{
    actors::mailbox::WAIT_BOUNDS_MICROS,
    metrics::MailboxMetrics,
    published::{PeerPortMetrics, PeerStatus, PublishedState, ROUND_TRIP_BOUNDS},
    service::{ApiContext, limits::RequestClass},
    tls::CertificateMetrics,
};

/// `GET /metrics`, in Prometheus' text format.
pub fn metrics(api: &ApiContext) -> ApiResponse {
    response::whole(StatusCode::OK, CONTENT_TYPE, text(api))
}

/// The type of that format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns all metrics in Prometheus' text format.
pub fn text(api: &ApiContext) -> String {
    let mut page = PrometheusText(api.metrics.text());
    server(&mut page, api);
    peers(&mut page, &api.published);
    peer_port(&mut page, &api.published.peer_port);
    store(&mut page, api);
    mailboxes(&mut page, &api.metrics.mailboxes());
    certificates(&mut page, api);
    limits(&mut page, api);
    audit_log(&mut page, api);
    process(&mut page);
    scrapes(&mut page, api);
    always_zero::write(&mut page);
    api.grpc.write(&mut page.0);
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
    page.gauge(
        "callboard_cors_any_origin",
        "1 if the cors option allows web pages of every origin, 0 otherwise.",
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
            "Which Callboard is running. 1 for 'version' label.",
            "version",
            env!("CARGO_PKG_VERSION"),
        ),
    ];
    for (name, help, label, value) in about {
        page.head(name, help, "gauge");
        page.labelled(name, label, value, 1);
    }
}

/// Writes etcd's histogram of apply times. etcd has one for each kind of operation; here entries of all kinds are
/// applied and measured in batches.
fn apply_durations(page: &mut PrometheusText, api: &ApiContext) {
    let name = "etcd_server_apply_duration_seconds";
    let labels = "version=\"all\",op=\"batch\",success=\"all\"";
    page.head(name, "Time to apply one batch of committed entries of any kind.", "histogram");
    for family in api.metrics.apply_seconds.collect() {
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

/// Writes the metrics of each peer. Without peers it writes nothing, like etcd.
fn peers(page: &mut PrometheusText, published: &PublishedState) {
    type Read = fn(&PeerStatus) -> u64;
    let peers = published.peers.load();
    if peers.is_empty() {
        return;
    }
    let families: [(&str, &str, &str, &str, Read); 6] = [
        (
            "etcd_network_peer_sent_bytes_total",
            "The total number of bytes sent to peers.",
            "counter",
            "To",
            |peer| peer.sent_bytes.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_peer_received_bytes_total",
            "The total number of bytes received from peers.",
            "counter",
            "From",
            |peer| peer.received_bytes.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_peer_sent_failures_total",
            "The total number of send failures from peers.",
            "counter",
            "To",
            |peer| peer.sent_failures.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_peer_received_failures_total",
            "The total number of receive failures from peers.",
            "counter",
            "From",
            |peer| peer.received_failures.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_active_peers",
            "The current number of active peer connections.",
            "gauge",
            "Remote",
            |peer| u64::from(peer.active_since().is_some()),
        ),
        (
            "etcd_network_disconnected_peers_total",
            "The total number of disconnected peers.",
            "counter",
            "Remote",
            |peer| peer.disconnects.load(Ordering::Relaxed),
        ),
    ];
    let local = published.identity.member_id;
    for (name, help, kind, label, value) in families {
        page.head(name, help, kind);
        let local = if label == "Remote" { format!("Local=\"{local:x}\",") } else { String::new() };
        for (id, peer) in peers.iter() {
            page.line(format_args!("{name}{{{local}{label}=\"{id:x}\"}} {}", value(peer)));
        }
    }
    let name = "etcd_network_peer_round_trip_time_seconds";
    page.head(name, "Round-Trip-Time histogram between peers", "histogram");
    for (id, peer) in peers.iter() {
        let trips = peer.round_trips();
        let mut below = 0;
        for (bound, count_here) in ROUND_TRIP_BOUNDS.iter().zip(&trips.buckets) {
            below += count_here;
            page.line(format_args!("{name}_bucket{{To=\"{id:x}\",le=\"{bound}\"}} {below}"));
        }
        let (sum, count) = (trips.sum, trips.count);
        page.line(format_args!("{name}_bucket{{To=\"{id:x}\",le=\"+Inf\"}} {count}"));
        page.line(format_args!("{name}_sum{{To=\"{id:x}\"}} {sum}"));
        page.line(format_args!("{name}_count{{To=\"{id:x}\"}} {count}"));
    }
}

fn peer_port(page: &mut PrometheusText, metrics: &PeerPortMetrics) {
    let name = "callboard_peer_connections_refused_total";
    let help = "Connections of the peer port that were closed because of a limit.";
    page.head(name, help, "counter");
    for (limit, value) in
        [("places", &metrics.rejected_connections), ("handshakes", &metrics.evicted_handshakes)]
    {
        page.labelled(name, "beyond", limit, value.load(Ordering::Relaxed));
    }
}

/// Major and minor of [`ETCD_VERSION`].
fn cluster_version() -> &'static str {
    ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(version, _)| version)
}

fn store(page: &mut PrometheusText, api: &ApiContext) {
    let state = api.published.state.load();
    let bytes = state.size_bytes();
    // There is no fragmentation: all allocated bytes are in use.
    page.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "Total size of the underlying database physically allocated in bytes.",
        bytes,
    );
    page.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Total size of the underlying database logically in use in bytes.",
        bytes,
    );
    let name = "etcd_server_quota_backend_bytes";
    page.head(name, "Current backend storage quota size in bytes.", "gauge");
    match api.settings.quota_backend_bytes {
        Some(quota) => page.line(format_args!("{name} {quota}")),
        None => page.line(format_args!("{name} -1")),
    }
    page.gauge(
        "callboard_mvcc_history_bytes",
        "Approximate bytes that only history uses. Compaction frees them.",
        state.history_bytes(),
    );
    // Short reads end before they could be counted.
    page.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Reads of many keys that are in progress.",
        api.limits.class(RequestClass::Large).used() as u64,
    );
    page.gauge(
        "etcd_debugging_auth_revision",
        "The current revision of auth store.",
        state.auth().revision(),
    );
    page.counter(
        "etcd_debugging_mvcc_range_total",
        "Total number of ranges seen by this member.",
        api.metrics.mvcc_ranges.get(),
    );
    page.gauge("etcd_debugging_mvcc_keys_total", "Total number of keys.", state.key_count() as u64);
    page.gauge(
        "etcd_debugging_mvcc_current_revision",
        "The current revision of store.",
        state.revision.0,
    );
    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The revision of the last compaction in store.",
        state.compacted.0,
    );
    let stats = &api.stats;
    let load = |cell: &std::sync::atomic::AtomicU64| cell.load(Ordering::Relaxed);
    let watchers = load(&stats.watchers);
    let of_v3 = u64::try_from(api.metrics.watchers.get()).unwrap_or(0);
    page.gauge("etcd_debugging_mvcc_watcher_total", "Total number of watchers.", watchers + of_v3);
    page.gauge("etcd_debugging_store_watchers", "Count of currently active watchers.", watchers);
    page.counter(
        "etcd_debugging_store_watch_requests_total",
        "Total number of incoming watch requests (new or reestablished).",
        api.metrics.v2_watches(),
    );
    page.counter(
        "etcd_debugging_store_expires_total",
        "Total number of expired keys.",
        load(&stats.expires),
    );
    let name = "etcd_debugging_store_reads_total";
    page.head(
        name,
        "Total number of reads action by (get/getRecursive), local to this member.",
        "counter",
    );
    page.labelled(name, "action", "get", load(&stats.gets.success));
    let name = "etcd_debugging_store_reads_failed_total";
    page.head(name, "Failed read actions by (get/getRecursive), local to this member.", "counter");
    page.labelled(name, "action", "get", load(&stats.gets.fail));
    let writes = [
        ("set", &stats.sets),
        ("create", &stats.creates),
        ("update", &stats.updates),
        ("delete", &stats.deletes),
        ("compareAndSwap", &stats.compare_and_swaps),
        ("compareAndDelete", &stats.compare_and_deletes),
    ];
    let name = "etcd_debugging_store_writes_total";
    page.head(
        name,
        "Total number of writes (e.g. set/compareAndDelete) seen by this member.",
        "counter",
    );
    for (action, tally) in writes {
        page.labelled(name, "action", action, load(&tally.success));
    }
    let name = "etcd_debugging_store_writes_failed_total";
    page.head(
        name,
        "Failed write actions (e.g. set/compareAndDelete), seen by this member.",
        "counter",
    );
    for (action, tally) in writes {
        page.labelled(name, "action", action, load(&tally.fail));
    }
}

fn certificates(page: &mut PrometheusText, api: &ApiContext) {
    type Read = fn(&CertificateMetrics) -> u64;
    let is_used =
        |(_, metrics): &&(_, Arc<CertificateMetrics>)| metrics.is_used.load(Ordering::Relaxed);
    if !api.certificates.iter().any(|one| is_used(&one)) {
        return;
    }
    let families: [(&str, &str, &str, Read); 3] = [
        (
            "callboard_tls_certificate_not_after_seconds",
            "The time at which the certificate expires, in Unix seconds.",
            "gauge",
            |metrics| metrics.not_after.load(Ordering::Relaxed).max(0).unsigned_abs(),
        ),
        (
            "callboard_tls_reloads_total",
            "How often changed certificates were loaded.",
            "counter",
            |metrics| metrics.reloads.load(Ordering::Relaxed),
        ),
        (
            "callboard_tls_reload_failures_total",
            "How often changed certificates were invalid. The previous ones remain in use.",
            "counter",
            |metrics| metrics.refusals.load(Ordering::Relaxed),
        ),
    ];
    for (name, help, kind, read) in families {
        page.head(name, help, kind);
        for (port, metrics) in api.certificates.iter().filter(is_used) {
            page.labelled(name, "of", port, read(metrics));
        }
    }
}

fn mailboxes(page: &mut PrometheusText, mailboxes: &[Arc<dyn MailboxMetrics>]) {
    page.head("callboard_mailbox_depth", "Requests that wait in the mailbox.", "gauge");
    for mailbox in mailboxes {
        page.labelled("callboard_mailbox_depth", "mailbox", mailbox.name(), mailbox.depth() as u64);
    }
    page.head(
        "callboard_mailbox_capacity",
        "The most requests that can wait in the mailbox.",
        "gauge",
    );
    for mailbox in mailboxes {
        let capacity = mailbox.capacity() as u64;
        page.labelled("callboard_mailbox_capacity", "mailbox", mailbox.name(), capacity);
    }
    let name = "callboard_mailbox_bytes";
    page.head(
        name,
        "Bytes of the messages that wait in the mailbox, if it has a limit on them.",
        "gauge",
    );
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
    page.head(name, "Time that requests waited in the mailbox.", "histogram");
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
    page.gauge("callboard_connections", "Client connections that are open.", open);
    let name = "callboard_connections_refused_total";
    page.head(name, "Connections that were closed at once because of a limit.", "counter");
    for (label, value) in [
        ("listener", &connections.rejected_by_listener),
        ("address", &connections.rejected_by_address),
    ] {
        page.labelled(name, "beyond", label, value.load(Ordering::Relaxed));
    }
    let classes = || RequestClass::ALL.into_iter().map(|class| (class.name(), limits.class(class)));
    let name = "callboard_requests_under_way";
    page.head(name, "Requests in progress, by class.", "gauge");
    for (class, limiter) in classes() {
        page.labelled(name, "class", class, limiter.used() as u64);
    }
    let name = "callboard_requests_refused_total";
    page.head(name, "Requests rejected because of the limit of their class.", "counter");
    for (class, limiter) in classes() {
        page.labelled(name, "class", class, limiter.refused());
    }
    let responses = limits.responses();
    let waiting = responses.used() as u64;
    page.gauge(
        "callboard_response_bytes",
        "Bytes of long responses that wait for their clients.",
        waiting,
    );
    page.counter(
        "callboard_responses_refused_total",
        "Long responses rejected because of the limit on their bytes.",
        responses.refused(),
    );
}

fn audit_log(page: &mut PrometheusText, api: &ApiContext) {
    let Some(log) = &api.audit else { return };
    let metrics = log.metrics();
    for (name, help, value) in [
        ("callboard_audit_lines_total", "Lines written to the audit log.", &metrics.written),
        (
            "callboard_audit_dropped_total",
            "Lines that were not written to the audit log.",
            &metrics.dropped,
        ),
        ("callboard_audit_errors_total", "Writes of the audit log that failed.", &metrics.errors),
    ] {
        page.counter(name, help, value.load(Ordering::Relaxed));
    }
}

fn process(page: &mut PrometheusText) {
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        let used = open.count().saturating_sub(1) as u64; // without the descriptor of this listing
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
        "Current number of scrapes being served. Always 1: they are served one after the other.",
        1,
    );
    let name = "promhttp_metric_handler_requests_total";
    page.head(name, "Total number of scrapes by HTTP status code.", "counter");
    page.labelled(name, "code", "200", api.metrics.scrapes.get());
    api.metrics.scrapes.inc();
}

/// A text in Prometheus' exposition format.
struct PrometheusText(String);

impl PrometheusText {
    fn head(&mut self, name: &str, help: &str, kind: &str) {
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, help, "gauge");
        self.line(format_args!("{name} {value}"));
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, help, "counter");
        self.line(format_args!("{name} {value}"));
    }

    /// Writes a sample with one label. The value is not escaped, so it must not need it.
    fn labelled(&mut self, name: &str, label: &str, value: &str, number: u64) {
        self.line(format_args!("{name}{{{label}=\"{value}\"}} {number}"));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        _ = writeln!(self.0, "{line}"); // writing to a String does not fail
    }
}
