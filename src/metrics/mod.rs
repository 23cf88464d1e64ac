//! The process's counters and histograms, using etcd's metric names where they exist.
//!
//! Each counter is a field, which avoids label lookups on hot paths. Values available in the
//! published state are not duplicated here; `http/scrape/` adds them to `/metrics`.
//! docs/metrics.md describes each metric.

mod adder;
mod healing;
mod http_requests;
mod mailbox;
mod memory;
mod page;
mod process;
mod rpc_durations;

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use callboard_common::metric_names;
use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry,
    proto::MetricFamily,
};

pub(crate) use self::adder::{Adder, define_metrics};
use self::{
    adder::{disk_buckets, powers_of_two},
    http_requests::{ErrorCounters, RequestCounters},
    memory::MemoryMetrics,
    rpc_durations::RpcDurations,
};
pub use self::{
    healing::{RejoinEvent, RejoinMetrics, ScrubMetrics},
    http_requests::V2RequestKind,
    mailbox::{MailboxMetrics, PeakDepth},
    page::{Kind, Page},
    process::ProcessCollector,
};

define_metrics! {
    |add|

    /// All counters and histograms.
    pub struct Metrics {
        pub wal_fsync_seconds: Histogram = add.histogram(metric_names::ETCD_DISK_WAL_FSYNC_DURATION_SECONDS,
            "The latency distributions of fsync called by WAL.", disk_buckets()),
        pub disk_full: IntGauge = add.gauge(metric_names::DISK_FULL,
            "1 while a full disk blocks writes, a snapshot or a new member."),
        pub wal_write_bytes: IntCounter = add.counter("etcd_disk_wal_write_bytes_total",
            "Total number of bytes written in WAL."),
        pub wal_batch_entries: Histogram = add.histogram("callboard_wal_batch_entries",
            "Entries per WAL write and fsync.", powers_of_two(1.0, 12)),
        /// The time to publish the state of a batch.
        pub backend_commit_seconds: Histogram = add.histogram(
            "etcd_disk_backend_commit_duration_seconds",
            "The latency distributions of commit called by backend.", disk_buckets()),
        pub apply_seconds: Histogram = add.histogram("callboard_apply_batch_seconds",
            "Time to apply one batch of committed entries.", powers_of_two(0.000_01, 16)),
        /// Batches that took longer to apply than `--warning-apply-duration`.
        pub slow_applies: IntCounter = add.counter("etcd_server_slow_apply_total",
            "The total number of slow apply requests (likely overloaded from slow disk)."),
        pub installing_snapshot: IntGauge = add.gauge(
            metric_names::ETCD_SERVER_SNAPSHOT_APPLY_IN_PROGRESS_TOTAL,
            "1 if the server is applying the incoming snapshot. 0 if none."),
        pub learners_promoted: IntCounter = add.counter("etcd_server_learner_promote_successes",
            "The total number of successful learner promotions while this member is leader."),
        pub promotions_rejected: IntCounterVec = add.counters(
            "etcd_server_learner_promote_failures",
            "The total number of failed learner promotions that were requested from this member.",
            &["Reason"]),
        /// The time to send the database to a client (`Maintenance.Snapshot`).
        pub client_snapshot_seconds: Histogram = add.histogram(
            metric_names::ETCD_DISK_BACKEND_SNAPSHOT_DURATION_SECONDS,
            "The latency distribution of backend snapshots.", powers_of_two(0.01, 17)),
        pub hash_seconds: Histogram = add.histogram("etcd_mvcc_hash_duration_seconds",
            "The latency distribution of storage hash operation.", powers_of_two(0.01, 15)),
        pub hash_kv_seconds: Histogram = add.histogram("etcd_mvcc_hash_rev_duration_seconds",
            "The latency distribution of storage hash by revision operation.",
            powers_of_two(0.01, 15)),
        pub snapshot_sync_seconds: Histogram = add.histogram("etcd_snap_fsync_duration_seconds",
            "The latency distributions of fsync called by snap.", disk_buckets()),
        pub received_snapshot_sync_seconds: Histogram = add.histogram(
            "etcd_snap_db_fsync_duration_seconds",
            "The latency distributions of fsyncing a snapshot that a peer sent.", disk_buckets()),
        pub received_snapshot_seconds: Histogram = add.histogram(
            "etcd_snap_db_save_total_duration_seconds",
            "The total latency distributions of saving a snapshot that a peer sent.",
            powers_of_two(0.1, 10)),
        pub snapshot_save_seconds: Histogram = add.histogram(
            "etcd_debugging_snap_save_total_duration_seconds",
            "The total latency distributions of save called by snapshot.", disk_buckets()),
        pub snapshot_bytes: IntCounter = add.counter("callboard_snapshot_bytes_total",
            "Bytes of saved snapshots."),
        pub watch_streams: IntGauge = add.gauge("etcd_debugging_mvcc_watch_stream_total",
            "Total number of watch streams."),
        /// v3 watches that are catching up from history.
        pub slow_watchers: IntGauge = add.gauge("etcd_debugging_mvcc_slow_watcher_total",
            "Total number of unsynced slow watchers."),
        /// Revisions queued for v3 watches.
        pub pending_events: IntGauge = add.gauge("etcd_debugging_mvcc_pending_events_total",
            "Total number of pending events to be sent."),
        /// Revisions sent to v3 watches.
        pub watch_events: IntCounter = add.counter("etcd_debugging_mvcc_events_total",
            "Total number of events sent by this member."),
        pub health_success: IntCounter = add.counter("etcd_server_health_success",
            "The total number of successful health checks"),
        pub health_failures: IntCounter = add.counter("etcd_server_health_failures",
            "The total number of failed health checks"),
        pub mvcc_puts: IntCounter = add.counter(metric_names::ETCD_MVCC_PUT_TOTAL,
            "Total number of puts seen by this member."),
        pub mvcc_put_bytes: IntGauge = add.gauge("etcd_debugging_mvcc_total_put_size_in_bytes",
            "The total size of put kv pairs seen by this member."),
        pub mvcc_deletes: IntCounter = add.counter(metric_names::ETCD_MVCC_DELETE_TOTAL,
            "Total number of deletes seen by this member."),
        pub mvcc_ranges: IntCounter = add.counter("etcd_mvcc_range_total",
            "Total number of ranges seen by this member."),
        pub mvcc_txns: IntCounter = add.counter("etcd_mvcc_txn_total",
            "Total number of txns seen by this member."),
        /// Revisions freed by compaction.
        pub compacted_revisions: IntCounter = add.counter(
            "etcd_debugging_mvcc_db_compaction_keys_total", "Total number of db keys compacted."),
        pub slow_read_indexes: IntCounter = add.counter("etcd_server_slow_read_indexes_total",
            "The total number of pending read indexes not in sync with leader's or timed out read index requests."),
        pub unplanned_start_time: IntGauge = add.gauge("callboard_unplanned_start_time_seconds",
            "The Unix time of this start if the previous run did not end by SIGTERM or SIGINT, else 0."),
        pub config_sources: IntGaugeVec = add.gauges(metric_names::CONFIG_SOURCE_INFO,
            "1 for the configuration file, or for each flag and variable that sets an option.",
            &["source", "name"]),
        pub config_file_invalid: IntGauge = add.gauge(metric_names::CONFIG_FILE_INVALID,
            "Whether the configuration file has become invalid, so that a reload or restart fails."),
        pub rejections_before_change: IntGaugeVec = add.gauges(
            metric_names::CONFIG_REJECTIONS_BEFORE_CHANGE,
            "Rejections that the option had caused when a reload last changed it.", &["option"]),
        pub kept_etcd_bytes: IntGauge = add.gauge(metric_names::DISK_KEPT_ETCD_BYTES,
            "Size of etcd's files that were moved aside when the member adopted them."),
        pub kept_corrupt_bytes: IntGauge = add.gauge(metric_names::DISK_KEPT_CORRUPT_BYTES,
            "Size of the files that were moved aside when the member rejoined the cluster."),
        /// Open v3 watches. `/metrics` adds those of v2.
        pub watchers: IntGauge = IntGauge::new("watchers", "Open v3 watches.").expect("a name"),
        /// Requests for `/metrics`.
        pub scrapes: AtomicU64 = AtomicU64::default(),
        pub leases: LeaseMetrics = LeaseMetrics::register(add),
        pub compactions: CompactionMetrics = CompactionMetrics::register(add),
        pub backup: BackupMetrics = BackupMetrics::register(add),
        pub memory: MemoryMetrics = MemoryMetrics::register(add),
        pub rpc_durations: RpcDurations = RpcDurations::register(add),
        pub rejoin: RejoinMetrics = RejoinMetrics::register(add),
        pub scrub: ScrubMetrics = ScrubMetrics::register(add),
        pub request_seconds: RequestDurations = RequestDurations::register(add),
        /// Despite its name, this includes `/kv`, and alerting rules rely on that.
        requests: RequestCounters = RequestCounters::register(add,
            metric_names::HTTP_V2_REQUESTS_TOTAL,
            "Responses of /v2/keys and /kv, by request kind and status class."),
        kv_requests: RequestCounters = RequestCounters::register(add,
            metric_names::HTTP_KV_REQUESTS_TOTAL,
            "Responses of /kv, by request kind and status class."),
        http_errors: ErrorCounters = ErrorCounters::register(add),
        pub v2_poll_rereads: IntCounter = add.counter(metric_names::V2_POLL_REREADS_TOTAL,
            "v2 long polls that got error 401 because several keys changed in one revision."),
        _process: ProcessCollector = add.metric(ProcessCollector::new()),
        registry: Registry = add.0.clone(),
        mailboxes: Mutex<Vec<Arc<dyn MailboxMetrics>>> = Mutex::default(),
    }

    /// Request latency by class.
    pub struct RequestDurations {
        /// Lease changes, measured until they are applied.
        pub leases: Histogram = request_seconds(add, "leases"),
        /// Other writes, measured until they are applied.
        pub writes: Histogram = request_seconds(add, "writes"),
        /// Linearizable reads, measured until this member can serve them.
        pub reads: Histogram = request_seconds(add, "reads"),
    }

    /// Counters of v3 leases.
    pub struct LeaseMetrics {
        pub granted: IntCounter = add.counter("etcd_debugging_lease_granted_total",
            "The total number of granted leases."),
        /// Leases that ended for any reason.
        pub revoked: IntCounter = add.counter("etcd_debugging_lease_revoked_total",
            "The total number of revoked leases."),
        pub renewed: IntCounter = add.counter("etcd_debugging_lease_renewed_total",
            "The number of renewed leases seen by the leader."),
        pub expired: IntCounter = add.counter("etcd_debugging_server_lease_expired_total",
            "The total number of expired leases."),
        pub ttl_seconds: Histogram = add.histogram("etcd_debugging_lease_ttl_total",
            "Bucketed histogram of lease TTLs.", powers_of_two(1.0, 24)),
    }

    /// The state of the backup configured with `--backup-to`.
    pub struct BackupMetrics {
        pub key: IntGaugeVec = add.gauges(metric_names::BACKUP_KEY_INFO,
            "The ID of the backup key.", &["key_id"]),
        pub problems: IntGaugeVec = add.gauges(metric_names::BACKUP_PROBLEM,
            "1 while the backup has this problem.", &["reason"]),
        pub enabled: IntGauge = add.gauge(metric_names::BACKUP_ENABLED, "1 if backup-to is set."),
        pub interval_seconds: IntGauge = add.gauge(metric_names::BACKUP_INTERVAL_SECONDS,
            "The value of backup-interval, or 0 if backup-to is not set."),
        pub lag_seconds: IntGauge = add.gauge(metric_names::BACKUP_LAG_SECONDS,
            "Age of the oldest change that is not in the backup."),
        pub last_success: IntGauge = add.gauge(metric_names::BACKUP_LAST_SUCCESS_SECONDS,
            "Unix time at which this member last brought the backup up to date."),
        pub failures: IntCounter = add.counter("callboard_backup_failures_total",
            "Failed attempts to write or verify the backup."),
        pub streamed: IntGauge = add.gauge("callboard_backup_verified_by_streaming",
            "1 if the last full backup that this member verified was checked without restoring it."),
        pub bytes: IntCounter = add.counter(metric_names::BACKUP_BYTES_TOTAL,
            "Bytes uploaded to the backup destination."),
    }

    /// Measures the time from the start of a compaction until all compacted data is freed.
    pub struct CompactionMetrics {
        milliseconds: Histogram = add.histogram(
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
            "Bucketed histogram of db compaction total duration.", powers_of_two(100.0, 14)),
        last: IntGauge = add.gauge("etcd_debugging_mvcc_db_compaction_last",
            "The unix time of the last db compaction. Resets to 0 on start."),
        /// When the running compaction began.
        began: Mutex<Option<Instant>> = Mutex::default(),
        is_running: AtomicBool = AtomicBool::default(),
    }
}

fn request_seconds(add: &Adder, class: &str) -> Histogram {
    let help = "Time that requests waited for replication and the disk.";
    let opts = HistogramOpts::new(metric_names::REQUEST_SECONDS, help).const_label("class", class);
    add.metric(Histogram::with_opts(opts.buckets(powers_of_two(0.000_064, 18))))
}

impl CompactionMetrics {
    /// Returns whether a compaction is running.
    pub fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    /// Starts a compaction at this Unix time in seconds. Overlapping compactions are measured as
    /// one.
    #[allow(clippy::disallowed_methods, reason = "measures the Store's work, which sees no clock")]
    pub fn begin(&self, time: i64) {
        self.last.set(time);
        self.began.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(Instant::now);
        self.is_running.store(true, Ordering::Relaxed);
    }

    /// Ends the running compaction.
    pub fn end(&self) {
        self.is_running.store(false, Ordering::Relaxed);
        if let Some(began) = self.began.lock().unwrap_or_else(PoisonError::into_inner).take() {
            self.milliseconds.observe(began.elapsed().as_secs_f64() * 1000.0);
        }
    }
}

impl Metrics {
    /// Creates all metrics.
    pub fn new() -> Arc<Metrics> {
        Arc::new(Metrics::register(&Adder::default()))
    }

    /// Records a WAL write, which included an fdatasync if `synced` is set.
    pub fn observe_wal_group(&self, took: Duration, entries: usize, synced: bool) {
        if synced {
            self.wal_fsync_seconds.observe(took.as_secs_f64());
        }
        self.wal_batch_entries.observe(entries as f64);
    }

    /// Records a saved snapshot.
    pub fn observe_snapshot(&self, took: Duration, bytes: u64) {
        self.snapshot_save_seconds.observe(took.as_secs_f64());
        self.snapshot_bytes.inc_by(bytes);
    }

    /// Records how long a linearizable read waited for its read index.
    pub fn observe_read_index(&self, waited: Duration) {
        /// As in etcd.
        const SLOW: Duration = Duration::from_millis(500);
        self.request_seconds.reads.observe(waited.as_secs_f64());
        if waited >= SLOW {
            self.slow_read_indexes.inc();
        }
    }

    /// Counts a response to a request for `/v2/keys`.
    pub fn count_request(&self, kind: V2RequestKind, status: u16) {
        self.requests.count(kind, status);
        self.http_errors.count("v2", kind, status);
    }

    /// Counts a response to a request for `/kv`.
    pub fn count_kv_request(&self, kind: V2RequestKind, status: u16) {
        self.requests.count(kind, status);
        self.kv_requests.count(kind, status);
        self.http_errors.count("kv", kind, status);
    }

    /// Returns the number of v2 watches so far.
    pub fn v2_watches(&self) -> u64 {
        self.requests.watches().saturating_sub(self.kv_requests.watches())
    }

    /// Adds a mailbox to `/metrics`.
    pub fn register_mailbox(&self, mailbox: Arc<impl MailboxMetrics + 'static>) {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner).push(mailbox);
    }

    /// Returns the mailboxes in registration order.
    pub fn mailboxes(&self) -> Vec<Arc<dyn MailboxMetrics>> {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the current values, sorted by name.
    pub fn families(&self) -> Vec<MetricFamily> {
        self.registry.gather()
    }
}

/// Increments a gauge, and decrements it when dropped.
pub struct GaugeGuard(IntGauge);

impl GaugeGuard {
    /// Increments `gauge`.
    pub fn new(gauge: &IntGauge) -> GaugeGuard {
        gauge.inc();
        GaugeGuard(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(metrics: &Metrics) -> String {
        Page::text(|page| metrics.families().iter().for_each(|family| page.registered(family)))
    }

    #[test]
    fn disk_histograms_have_etcds_buckets() {
        let buckets = disk_buckets();
        assert_eq!((buckets.len(), buckets[0], buckets[13]), (14, 0.001, 8.192));
        let metrics = Metrics::new();
        metrics.observe_wal_group(Duration::from_millis(3), 2, true);
        let text = text(&metrics);
        assert!(
            text.contains(r#"etcd_disk_wal_fsync_duration_seconds_bucket{le="0.004"} 1"#),
            "{text}"
        );
    }

    #[test]
    fn requests_are_counted_by_kind() {
        let metrics = Metrics::new();
        metrics.count_request(V2RequestKind::Write, 201);
        metrics.count_kv_request(V2RequestKind::Rejected, 404);
        let text = text(&metrics);
        for line in [
            r#"callboard_http_v2_requests_total{code="201",kind="write"} 1"#,
            r#"callboard_http_v2_requests_total{code="4xx",kind="refused"} 1"#,
            r#"callboard_http_kv_requests_total{code="4xx",kind="refused"} 1"#,
            r#"callboard_http_errors_total{api="kv",status="404"} 1"#,
            r#"callboard_http_errors_total{api="kv",status="429"} 0"#,
            r#"callboard_http_kv_requests_total{code="201",kind="write"} 0"#,
            r#"callboard_http_v2_requests_total{code="2xx",kind="read"} 0"#,
        ] {
            assert!(text.contains(line), "{line} is missing in {text}");
        }
    }
}
