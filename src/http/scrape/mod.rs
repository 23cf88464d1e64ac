//! `/metrics`: counters, and current values from the published state, statistics and mailboxes.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use actix_http::StatusCode;
use callboard_common::mailboxes::depth_metric;
use callboard_common::metric_names;
use callboard_common::named_watchers::Verdict;
use prometheus::core::Metric as _;

mod always_zero;
mod peers;
mod services;
mod store;

use super::{
    cors::Cors,
    probes::ETCD_VERSION,
    response::{self, ApiResponse},
};
use crate::{
    actors::mailbox::WAIT_BOUNDS_MICROS,
    metrics::{
        Kind::{Counter, Gauge, Histogram},
        MailboxMetrics, Metrics, Page,
    },
    service::{ApiContext, limits::RequestClass},
    storage::roster::StoreSummary,
    tls::CertificateMetrics,
    types::MemberId,
};

/// `GET /metrics`, in the Prometheus text format.
pub fn metrics(api: &ApiContext, shows_users: bool) -> ApiResponse {
    response::whole(StatusCode::OK, CONTENT_TYPE, text(api, shows_users))
}

/// The content type of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders all metrics in the Prometheus text format. User names appear only with `shows_users`.
pub fn text(api: &ApiContext, shows_users: bool) -> String {
    Page::text(|page| write(page, api, shows_users))
}

/// Renders the metrics that are meaningful for a member without data. Others, such as a backup lag
/// of 0, would be misleading.
pub fn text_at_startup(metrics: &Metrics, conflicts: &[(MemberId, StoreSummary)]) -> String {
    Page::text(|page| {
        for family in metrics
            .families()
            .iter()
            .filter(|family| family.name() == metric_names::REJOIN_STEPS_TOTAL)
        {
            page.registered(family);
        }
        has_leader(page, false);
        peers::write_conflicts(page, conflicts);
    })
}

/// Adds all metrics to `page`.
pub(super) fn write(page: &mut Page, api: &ApiContext, shows_users: bool) {
    for family in api.monitoring.metrics.families() {
        // The WAL is preallocated, so it may not have noticed yet.
        if family.name() == metric_names::DISK_FULL && api.published.obstacles.lacks_space() {
            page.gauge(family.name(), family.help(), 1);
        } else {
            page.registered(&family);
        }
    }
    server(page, api);
    peers::write(page, &api.published);
    peers::write_replicas(page, &api.published, api.settings.heartbeat_interval);
    peers::write_port(page, &api.published.peer_port);
    peers::write_conflicts(page, &api.published.history_conflicts());
    peers::write_orphans(page, &api.published);
    peers::write_origin(page, &api.published);
    store::write(page, api);
    services::write(page, api);
    named_watchers(page, api);
    mailboxes(page, &api.monitoring.metrics.mailboxes());
    certificates(page, api);
    client_certificates(page, api, shows_users);
    limits(page, api);
    audit_log(page, api);
    process(page);
    scrapes(page, api);
    always_zero::write(page);
    api.monitoring.grpc.write(page);
}

fn load(cell: &AtomicU64) -> u64 {
    cell.load(Ordering::Relaxed)
}

fn has_leader(page: &mut Page, has_leader: bool) {
    let help = "Whether or not a leader exists. 1 is existence, 0 is not.";
    page.gauge(metric_names::ETCD_SERVER_HAS_LEADER, help, has_leader.into());
}

/// Only the numbers, because the page may be open to users who may not list the watchers.
fn named_watchers(page: &mut Page, api: &ApiContext) {
    let named = api.monitoring.watchers.count_named();
    let counts = [named.rejected, named.pending, named.applied].map(|count| count as u64);
    let help = "Named watchers by what they have last told this member, within three minutes.";
    page.family(Gauge, metric_names::NAMED_WATCHERS, help)
        .by("state", Verdict::ALL.map(Verdict::name).into_iter().zip(counts));
}

fn server(page: &mut Page, api: &ApiContext) {
    let published = &api.published;
    let raft = &published.raft;
    has_leader(page, raft.leader().is_some());
    page.gauge(
        metric_names::ETCD_SERVER_IS_LEADER,
        "Whether or not this member is a leader. 1 if is, 0 otherwise.",
        u64::from(published.is_leader()),
    );
    let state = published.state.load();
    let own = state.membership().member(published.identity.member_id);
    page.gauge(
        metric_names::ETCD_SERVER_IS_LEARNER,
        "Whether or not this member is a learner. 1 if is, 0 otherwise.",
        u64::from(own.is_some_and(|member| member.learner)),
    );
    page.gauge(
        metric_names::MAX_LEARNERS,
        "The value of the option max-learners.",
        api.settings.max_learners as u64,
    );
    page.counter(
        metric_names::ETCD_SERVER_LEADER_CHANGES_SEEN_TOTAL,
        "The number of leader changes seen.",
        load(&raft.leader_changes),
    );
    page.counter(
        metric_names::UNPLANNED_LEADER_CHANGES_TOTAL,
        "Leader changes that this voter has seen after a failure, without planned transfers.",
        load(&raft.unplanned_leader_changes),
    );
    page.gauge(
        metric_names::ETCD_SERVER_PROPOSALS_COMMITTED_TOTAL,
        "The total number of consensus proposals committed.",
        raft.commit().0,
    );
    page.gauge(
        metric_names::ETCD_SERVER_PROPOSALS_APPLIED_TOTAL,
        "The total number of consensus proposals applied.",
        raft.applied().0,
    );
    page.gauge(
        metric_names::LAST_LOG_TERM,
        "The term of the last entry in this member's log, whether or not that entry is committed.",
        load(&raft.last_term),
    );
    page.gauge(
        metric_names::LAST_LOG_INDEX,
        "The index of the last entry in this member's log, whether or not that entry is committed.",
        load(&raft.last_index),
    );
    page.gauge(
        metric_names::ETCD_SERVER_PROPOSALS_PENDING,
        "The current number of pending proposals to commit.",
        load(&raft.pending),
    );
    page.counter(
        metric_names::ETCD_SERVER_PROPOSALS_FAILED_TOTAL,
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
    page.counter(
        "callboard_store_leader_transfers_total",
        "Leadership transfers that this member started because it had stopped applying entries.",
        load(&raft.store_transfers),
    );
    let help = "1 while this member cannot serve, with the reason.";
    let reason = published.availability().reason().map(|reason| (reason.name(), 1));
    page.family(Gauge, metric_names::UNAVAILABLE, help).by("reason", reason);
    page.gauge(
        "callboard_disk_unwritable",
        "1 while this member sends clients elsewhere because its disk is full or stalled.",
        u64::from(published.disk.is_unwritable()),
    );
    page.gauge(
        metric_names::DISK_DETACHED,
        "1 while the data or WAL directory is no longer at its path.",
        u64::from(published.disk.is_detached()),
    );
    page.gauge(
        metric_names::CORS_ANY_ORIGIN,
        "1 if the cors option allows all origins, 0 otherwise.",
        u64::from(Cors::new(&api.settings.cors).allows_any()),
    );
    apply_durations(page, api);
    let help =
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.";
    let id = format!("{:x}", published.identity.member_id);
    page.family(Gauge, metric_names::ETCD_SERVER_ID, help).sample(&[("server_id", &id)], 1);
    let help = "Which version is running. 1 for 'server_version' label with current version.";
    page.family(Gauge, "etcd_server_version", help).by("server_version", [(ETCD_VERSION, 1)]);
    let help =
        "Which version is running. 1 for 'cluster_version' label with current cluster version";
    page.family(Gauge, "etcd_cluster_version", help)
        .by("cluster_version", [(cluster_version(), 1)]);
    let help = "Always 1, with the Callboard version in the version label.";
    page.family(Gauge, metric_names::BUILD_INFO, help)
        .by("version", [(env!("CARGO_PKG_VERSION"), 1)]);
}

/// Writes etcd's apply duration histogram. etcd has one per operation type; here, entries of all
/// types are applied and timed in batches.
fn apply_durations(page: &mut Page, api: &ApiContext) {
    let help = "Time to apply one batch of committed entries of any kind.";
    let labels = [("version", "all"), ("op", "batch"), ("success", "all")];
    page.family(Histogram, "etcd_server_apply_duration_seconds", help).registered_histogram(
        &labels,
        api.monitoring.metrics.apply_seconds.metric().get_histogram(),
    );
}

/// The major and minor version of [`ETCD_VERSION`].
fn cluster_version() -> &'static str {
    ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(version, _)| version)
}

fn certificates(page: &mut Page, api: &ApiContext) {
    let all = api.monitoring.certificates.iter();
    let used = all.filter(|(_, metrics)| metrics.is_used.load(Ordering::Relaxed));
    if used.clone().next().is_none() {
        return;
    }
    let of = |read: fn(&CertificateMetrics) -> u64| used.clone().map(move |it| (it.0, read(&it.1)));
    let help = "The time at which the certificate or its CA expires, in Unix seconds.";
    let expiries = of(|it| it.not_after.load(Ordering::Relaxed).max(0).unsigned_abs());
    page.family(Gauge, metric_names::TLS_CERTIFICATE_NOT_AFTER_SECONDS, help)
        .by("of", expiries.filter(|&(_, time)| time > 0)); // 0 stands for no certificate
    let help = "The time at which warnings about the certificate's expiry begin, in Unix seconds.";
    let mut family = page.family(Gauge, metric_names::TLS_CERTIFICATE_WARN_AFTER_SECONDS, help);
    for (of, it) in used.clone().filter(|(_, it)| it.not_after.load(Ordering::Relaxed) > 0) {
        let part = if it.expires_with_ca.load(Ordering::Relaxed) { "ca" } else { "certificate" };
        let source = if it.is_from_setup.load(Ordering::Relaxed) { "setup" } else { "other" };
        let time = it.warn_after.load(Ordering::Relaxed).max(0).unsigned_abs();
        family.sample(&[("of", *of), ("part", part), ("source", source)], time);
    }
    page.family(Counter, "callboard_tls_reloads_total", "Successful certificate reloads.")
        .by("of", of(|it| load(&it.reloads)));
    let help = "Failed certificate reloads. The previous certificates remain in use.";
    page.family(Counter, "callboard_tls_reload_failures_total", help)
        .by("of", of(|it| load(&it.reload_failures)));
    let help = "Whether the current certificate files were rejected.";
    page.family(Gauge, metric_names::TLS_LAST_RELOAD_FAILED, help)
        .by("of", of(|it| it.has_reload_failed.load(Ordering::Relaxed).into()));
    let help = "Whether the member's trusted CAs have stopped validating its own certificate.";
    page.family(Gauge, metric_names::TLS_CERTIFICATE_UNTRUSTED, help)
        .by("of", of(|it| it.is_untrusted.load(Ordering::Relaxed).into()));
    let help = "1 while the member's trusted CAs do not validate its certificate, with the reason.";
    let mut family = page.family(Gauge, metric_names::TLS_CERTIFICATE_DEFECT, help);
    for (of, it) in used.clone() {
        if let Some(defect) = **it.defect.load() {
            family.sample(&[("of", *of), ("reason", defect.name())], 1);
        }
    }
}

/// Returns the common names and expiry times of the client certificates that expire soon.
pub(super) fn expiring_clients(api: &ApiContext) -> Vec<(String, i64)> {
    let port = api.monitoring.certificates.iter().find(|(of, _)| *of == "client");
    port.map_or_default(|(_, metrics)| metrics.connections.expiring_clients())
}

fn client_certificates(page: &mut Page, api: &ApiContext, shows_users: bool) {
    let mut clients = expiring_clients(api);
    let Some(earliest) = clients.iter().map(|(_, time)| *time).min() else { return };
    if !shows_users {
        clients = vec![(String::new(), earliest)];
    }
    let help = "The expiry time of a client certificate that expires soon, in Unix seconds.";
    page.family(Gauge, metric_names::TLS_CLIENT_CERTIFICATE_NOT_AFTER_SECONDS, help)
        .by("user", clients.iter().map(|(name, time)| (name.as_str(), time.unsigned_abs())));
}

fn mailboxes(page: &mut Page, mailboxes: &[Arc<dyn MailboxMetrics>]) {
    let all = || mailboxes.iter();
    for (name, help) in [
        (metric_names::MAILBOX_DEPTH, "Messages queued in the mailbox."),
        (metric_names::MAILBOX_WATCH_DEPTH, "Revisions queued for the fullest watch stream."),
    ] {
        let included = all().filter(|it| depth_metric(it.name()) == name);
        page.family(Gauge, name, help)
            .by("mailbox", included.map(|it| (it.name(), it.depth() as u64)));
    }
    page.family(Gauge, metric_names::MAILBOX_CAPACITY, "Capacity of the mailbox, in messages.")
        .by("mailbox", all().map(|it| (it.name(), it.capacity() as u64)));
    let help = "Highest depth of the mailbox in the last one to two minutes.";
    page.family(Gauge, metric_names::MAILBOX_PEAK, help)
        .by("mailbox", all().map(|it| (it.name(), it.peak().get() as u64)));
    let help = "The recent peak, or the queued and rejected messages of the largest burst at the \
                current capacity if they were more.";
    page.family(Gauge, metric_names::MAILBOX_DEMAND, help)
        .by("mailbox", all().map(|it| (it.name(), it.demand() as u64)));
    let help = "Messages rejected or delayed because the mailbox was full.";
    page.family(Counter, metric_names::MAILBOX_OVERFLOWS_TOTAL, help)
        .by("mailbox", all().map(|it| (it.name(), it.overflows())));
    let help = "Bytes queued in the mailbox, for mailboxes with a byte limit.";
    page.family(Gauge, "callboard_mailbox_bytes", help)
        .by("mailbox", all().filter_map(|it| Some((it.name(), it.bytes()? as u64))));
    let help = "Requests rejected because the mailbox was full.";
    page.family(Counter, metric_names::MAILBOX_REJECTED_TOTAL, help)
        .by("mailbox", all().map(|it| (it.name(), it.rejected())));
    let help = "Time that messages spent in the mailbox.";
    let mut family = page.family(Histogram, metric_names::MAILBOX_QUEUE_SECONDS, help);
    for mailbox in mailboxes {
        let Some((counts, sum, count)) = mailbox.queue_time() else { continue };
        let buckets = WAIT_BOUNDS_MICROS.iter().map(|&bound| bound as f64 / 1e6).zip(counts);
        family.histogram(&[("mailbox", mailbox.name())], buckets, sum.as_secs_f64(), count);
    }
}

fn limits(page: &mut Page, api: &ApiContext) {
    let limits = &api.limits;
    let connections = &limits.connections;
    let open = connections.open.load(Ordering::Relaxed) as u64;
    page.gauge(metric_names::CONNECTIONS, "Open client connections.", open);
    let help = "Client connections rejected because of a limit.";
    let mut family = page.family(Counter, metric_names::CONNECTIONS_REFUSED_TOTAL, help);
    family.sample(&[("beyond", "listener")], load(&connections.rejected_by_listener));
    family.sample(&[("beyond", "address")], load(&connections.rejected_by_address));
    let help = "Client connections rejected because the member lacks a resource.";
    let mut family = page.family(Counter, metric_names::CONNECTIONS_STARVED_TOTAL, help);
    family.sample(&[("resource", "open-files")], load(&connections.rejected_for_files));
    family.sample(&[("resource", "memory")], load(&connections.rejected_for_memory));
    let classes = RequestClass::ALL.map(|class| (class.name(), limits.class(class)));
    let help = "Requests in flight, by class.";
    let mut family = page.family(Gauge, metric_names::REQUESTS_UNDER_WAY, help);
    family.by("class", classes.map(|(class, limiter)| (class, limiter.used() as u64)));
    family.sample(&[("class", "large")], api.budgets.large_reads.running() as u64);
    let help = "Requests rejected because of the limit of their class.";
    let mut family = page.family(Counter, metric_names::REQUESTS_REFUSED_TOTAL, help);
    family.by("class", classes.map(|(class, limiter)| (class, limiter.rejected())));
    family.sample(&[("class", "large-writes")], load(&limits.large_writes_rejected));
    family.sample(&[("class", "large")], 0); // counted by the `large-reads` mailbox
    let (help, is_set) =
        ("Whether v2-poll-first-event-only is set.", limits.is_v2_poll_first_event_only());
    page.gauge(metric_names::V2_POLL_FIRST_EVENT_ONLY, help, is_set.into());
    let waiting = api.budgets.response_bytes() as u64;
    page.gauge(
        "callboard_response_bytes",
        "Bytes of large responses that clients have not read yet.",
        waiting,
    );
    page.counter(
        metric_names::RESPONSES_REFUSED_TOTAL,
        "Always 0: reads wait for max-response-bytes.",
        0,
    );
}

fn audit_log(page: &mut Page, api: &ApiContext) {
    let Some(log) = &api.monitoring.audit else { return };
    let metrics = log.metrics();
    for (name, help, value) in [
        ("callboard_audit_lines_total", "Lines written to the audit log.", &metrics.written),
        (metric_names::AUDIT_DROPPED_TOTAL, "Audit log lines that were dropped.", &metrics.dropped),
        ("callboard_audit_errors_total", "Failed writes to the audit log.", &metrics.errors),
    ] {
        page.counter(name, help, load(value));
    }
}

fn process(page: &mut Page) {
    if let Some(used) = callboard_common::platform::open_file_count() {
        page.gauge("os_fd_used", "The number of used file descriptors.", used as u64);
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

fn scrapes(page: &mut Page, api: &ApiContext) {
    page.gauge(
        "promhttp_metric_handler_requests_in_flight",
        "Current number of scrapes being served. Always 1, because scrapes are served sequentially.",
        1,
    );
    let help = "Total number of scrapes by HTTP status code.";
    let earlier = api.monitoring.metrics.scrapes.fetch_add(1, Ordering::Relaxed);
    page.family(Counter, "promhttp_metric_handler_requests_total", help)
        .by("code", [("200", earlier)]);
}
