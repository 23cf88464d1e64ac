//! The process's counters and histograms, using etcd's metric names where they exist.
//!
//! Each counter is a field, which avoids label lookups on hot paths. Values available in the
//! published state are not duplicated here; `http/scrape.rs` adds them to `/metrics`.
//! docs/metrics.md describes each metric.

mod adder;
pub mod backup;
mod healing;
mod http_requests;
mod memory;
mod process;
mod rpc_durations;

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder,
};

use self::{
    adder::{Adder, powers_of_two},
    http_requests::HttpRequestCounters,
};
pub use self::{
    healing::{REJOIN_STEPS, RejoinEvent, RejoinMetrics, ScrubMetrics},
    http_requests::V2RequestKind,
    memory::{memory_limit, resident_bytes},
    process::ProcessCollector,
};

/// A registered mailbox: its current metrics, and its capacity, which a reload can change.
pub trait MailboxMetrics: std::fmt::Debug + Send + Sync {
    /// Returns the mailbox's name, as used in the `[mailbox]` configuration section.
    fn name(&self) -> &'static str;

    /// Returns the maximum number of queued requests.
    fn capacity(&self) -> usize;

    /// Changes the capacity. Queued requests stay queued, even if they exceed it.
    fn resize(&self, capacity: usize);

    /// Returns the number of queued requests.
    fn depth(&self) -> usize;

    /// Returns the number of queued bytes, or `None` if bytes are not tracked.
    fn bytes(&self) -> Option<usize>;

    /// Returns the number of requests rejected so far.
    fn rejected(&self) -> u64;

    /// Returns the queue time histogram: the bucket counts, the sum and the number of requests.
    fn queue_time(&self) -> (Vec<u64>, Duration, u64);
}

/// All counters and histograms.
#[derive(Debug)]
pub struct Metrics {
    /// WAL fdatasync latency.
    pub wal_fsync_seconds: Histogram,
    /// 1 while the WAL's disk is full.
    pub disk_full: IntGauge,
    /// Bytes written to the WAL.
    pub wal_write_bytes: IntCounter,
    /// Entries per WAL write and fdatasync.
    pub wal_batch_entries: Histogram,
    /// The time to publish the state of a batch.
    pub backend_commit_seconds: Histogram,
    /// The time to apply a batch of entries.
    pub apply_seconds: Histogram,
    /// Batches that took longer to apply than `--warning-apply-duration`.
    pub slow_applies: IntCounter,
    /// 1 while a peer's snapshot is being installed.
    pub installing_snapshot: IntGauge,
    /// Learners that were promoted while this member was the leader.
    pub learners_promoted: IntCounter,
    /// Rejected promotions requested through this member, by reason.
    pub promotions_rejected: IntCounterVec,
    /// The time to send the database to a client (`Maintenance.Snapshot`).
    pub client_snapshot_seconds: Histogram,
    /// The duration of `Maintenance.Hash`.
    pub hash_seconds: Histogram,
    /// The duration of `Maintenance.HashKV`.
    pub hash_kv_seconds: Histogram,
    /// Sync latency while saving a snapshot.
    pub snapshot_sync_seconds: Histogram,
    /// Sync latency while receiving a peer's snapshot.
    pub received_snapshot_sync_seconds: Histogram,
    /// The time to receive and save a peer's snapshot.
    pub received_snapshot_seconds: Histogram,
    /// The time to save a snapshot.
    pub snapshot_save_seconds: Histogram,
    /// Bytes of saved snapshots.
    pub snapshot_bytes: IntCounter,
    /// Open v3 watches. `/metrics` adds those of v2.
    pub watchers: IntGauge,
    /// Open v3 watch streams.
    pub watch_streams: IntGauge,
    /// v3 watches that are catching up from history.
    pub slow_watchers: IntGauge,
    /// Revisions queued for v3 watches.
    pub pending_events: IntGauge,
    /// Revisions sent to v3 watches.
    pub watch_events: IntCounter,
    /// Counters of v3 leases.
    pub leases: LeaseMetrics,
    /// Successful health checks.
    pub health_success: IntCounter,
    /// Failed health checks.
    pub health_failures: IntCounter,
    /// Keys written, through any API and member.
    pub mvcc_puts: IntCounter,
    /// Bytes of written keys and values.
    pub mvcc_put_bytes: IntGauge,
    /// Keys deleted, through any API and member.
    pub mvcc_deletes: IntCounter,
    /// Range requests to this member.
    pub mvcc_ranges: IntCounter,
    /// Transactions sent to this member.
    pub mvcc_txns: IntCounter,
    /// Revisions freed by compaction.
    pub compacted_revisions: IntCounter,
    /// Compaction durations.
    pub compactions: CompactionMetrics,
    /// Slow linearizable reads.
    pub slow_read_indexes: IntCounter,
    /// Requests for `/metrics`.
    pub scrapes: IntCounter,
    /// 1 for each configuration source, by `source` and `name`.
    pub config_sources: IntGaugeVec,
    /// The rejections that an `option` had caused when a reload last changed it.
    pub rejections_before_change: IntGaugeVec,
    /// The size of etcd's files that an adoption has kept.
    pub kept_etcd_bytes: IntGauge,
    /// The state of the backup.
    pub backup: backup::BackupMetrics,
    /// Defragmentation and automatic compaction.
    pub memory: memory::MemoryMetrics,
    /// The latencies of v3 requests and watch streams.
    pub rpc_durations: rpc_durations::RpcDurations,
    /// The steps of automatic rejoins.
    pub rejoin: RejoinMetrics,
    /// The progress and the findings of scrubbing.
    pub scrub: ScrubMetrics,
    /// Request latency by class.
    pub request_seconds: RequestDurations,
    requests: HttpRequestCounters,
    registry: Registry,
    mailboxes: Mutex<Vec<Arc<dyn MailboxMetrics>>>,
}

/// `callboard_request_seconds`, with one histogram per request class.
#[derive(Debug)]
pub struct RequestDurations {
    /// Lease changes, measured until they are applied.
    pub leases: Histogram,
    /// Other writes, measured until they are applied.
    pub writes: Histogram,
    /// Linearizable reads, measured until this member can serve them.
    pub reads: Histogram,
}

/// Counters of v3 leases.
#[derive(Debug)]
pub struct LeaseMetrics {
    /// Granted leases.
    pub granted: IntCounter,
    /// Leases that ended for any reason.
    pub revoked: IntCounter,
    /// Renewals by this member as the leader.
    pub renewed: IntCounter,
    /// Leases that expired by this member's clock.
    pub expired: IntCounter,
    /// The TTLs of granted leases.
    pub ttl_seconds: Histogram,
}

/// Measures the time from the start of a compaction until all compacted data is freed.
#[derive(Debug)]
pub struct CompactionMetrics {
    milliseconds: Histogram,
    last: IntGauge,
    /// When the running compaction began.
    began: Mutex<Option<Instant>>,
    is_running: AtomicBool,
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
        let registry = Registry::new();
        let add = Adder(&registry);
        let durations = |class: &str| {
            let help = "Time that requests waited for replication and the disk.";
            let opts = HistogramOpts::new("callboard_request_seconds", help);
            let buckets = powers_of_two(0.000_064, 16);
            add.histogram_with(opts.const_label("class", class).buckets(buckets))
        };
        let metrics = Metrics {
            config_sources: add.gauges(
                "callboard_config_source_info",
                "1 for the configuration file, or for each flag and variable that sets an option.",
                &["source", "name"],
            ),
            rejections_before_change: add.gauges(
                "callboard_config_rejections_before_change",
                "Rejections that the option had caused when a reload last changed it.",
                &["option"],
            ),
            kept_etcd_bytes: add.gauge(
                "callboard_disk_kept_etcd_bytes",
                "Size of etcd's files that were moved aside when the member adopted them.",
            ),
            backup: backup::BackupMetrics::new(&add),
            memory: memory::MemoryMetrics::new(&add),
            rpc_durations: rpc_durations::RpcDurations::new(&add),
            rejoin: RejoinMetrics::new(&registry),
            scrub: ScrubMetrics::new(&registry),
            request_seconds: RequestDurations {
                leases: durations("leases"),
                writes: durations("writes"),
                reads: durations("reads"),
            },
            wal_fsync_seconds: add.disk_histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "The latency distributions of fsync called by WAL.",
            ),
            disk_full: add.gauge(
                "callboard_disk_full",
                "1 while the WAL's disk is full.",
            ),
            wal_write_bytes: add.counter(Opts::new(
                "etcd_disk_wal_write_bytes_total",
                "Total number of bytes written in WAL.",
            )),
            wal_batch_entries: add.histogram(
                "callboard_wal_batch_entries",
                "Entries per WAL write and fsync.",
                powers_of_two(1.0, 12),
            ),
            backend_commit_seconds: add.disk_histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "The latency distributions of commit called by backend.",
            ),
            apply_seconds: add.histogram(
                "callboard_apply_batch_seconds",
                "Time to apply one batch of committed entries.",
                powers_of_two(0.000_01, 16),
            ),
            slow_applies: add.counter(Opts::new(
                "etcd_server_slow_apply_total",
                "The total number of slow apply requests (likely overloaded from slow disk).",
            )),
            installing_snapshot: add.gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "1 if the server is applying the incoming snapshot. 0 if none.",
            ),
            learners_promoted: add.counter(Opts::new(
                "etcd_server_learner_promote_successes",
                "The total number of successful learner promotions while this member is leader.",
            )),
            promotions_rejected: add.counters(
                Opts::new(
                    "etcd_server_learner_promote_failures",
                    "The total number of failed learner promotions that were requested from this member.",
                ),
                "Reason",
            ),
            client_snapshot_seconds: add.histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "The latency distribution of backend snapshots.",
                powers_of_two(0.01, 17),
            ),
            hash_seconds: add.histogram(
                "etcd_mvcc_hash_duration_seconds",
                "The latency distribution of storage hash operation.",
                powers_of_two(0.01, 15),
            ),
            hash_kv_seconds: add.histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "The latency distribution of storage hash by revision operation.",
                powers_of_two(0.01, 15),
            ),
            snapshot_sync_seconds: add.disk_histogram(
                "etcd_snap_fsync_duration_seconds",
                "The latency distributions of fsync called by snap.",
            ),
            received_snapshot_sync_seconds: add.disk_histogram(
                "etcd_snap_db_fsync_duration_seconds",
                "The latency distributions of fsyncing a snapshot that a peer sent.",
            ),
            received_snapshot_seconds: add.histogram(
                "etcd_snap_db_save_total_duration_seconds",
                "The total latency distributions of saving a snapshot that a peer sent.",
                powers_of_two(0.1, 10),
            ),
            snapshot_save_seconds: add.disk_histogram(
                "etcd_debugging_snap_save_total_duration_seconds",
                "The total latency distributions of save called by snapshot.",
            ),
            snapshot_bytes: add.counter(Opts::new(
                "callboard_snapshot_bytes_total",
                "Bytes of saved snapshots.",
            )),
            watchers: IntGauge::new("watchers", "Open v3 watches.").expect("a valid name"),
            watch_streams: add
                .gauge("etcd_debugging_mvcc_watch_stream_total", "Total number of watch streams."),
            slow_watchers: add.gauge(
                "etcd_debugging_mvcc_slow_watcher_total",
                "Total number of unsynced slow watchers.",
            ),
            pending_events: add.gauge(
                "etcd_debugging_mvcc_pending_events_total",
                "Total number of pending events to be sent.",
            ),
            watch_events: add.counter(Opts::new(
                "etcd_debugging_mvcc_events_total",
                "Total number of events sent by this member.",
            )),
            leases: LeaseMetrics {
                granted: add.counter(Opts::new(
                    "etcd_debugging_lease_granted_total",
                    "The total number of granted leases.",
                )),
                revoked: add.counter(Opts::new(
                    "etcd_debugging_lease_revoked_total",
                    "The total number of revoked leases.",
                )),
                renewed: add.counter(Opts::new(
                    "etcd_debugging_lease_renewed_total",
                    "The number of renewed leases seen by the leader.",
                )),
                expired: add.counter(Opts::new(
                    "etcd_debugging_server_lease_expired_total",
                    "The total number of expired leases.",
                )),
                ttl_seconds: add.histogram(
                    "etcd_debugging_lease_ttl_total",
                    "Bucketed histogram of lease TTLs.",
                    powers_of_two(1.0, 24),
                ),
            },
            health_success: add.counter(Opts::new(
                "etcd_server_health_success",
                "The total number of successful health checks",
            )),
            health_failures: add.counter(Opts::new(
                "etcd_server_health_failures",
                "The total number of failed health checks",
            )),
            mvcc_puts: add.counter(Opts::new(
                "etcd_mvcc_put_total",
                "Total number of puts seen by this member.",
            )),
            mvcc_put_bytes: add.gauge(
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                "The total size of put kv pairs seen by this member.",
            ),
            mvcc_deletes: add.counter(Opts::new(
                "etcd_mvcc_delete_total",
                "Total number of deletes seen by this member.",
            )),
            mvcc_ranges: add.counter(Opts::new(
                "etcd_mvcc_range_total",
                "Total number of ranges seen by this member.",
            )),
            mvcc_txns: add.counter(Opts::new(
                "etcd_mvcc_txn_total",
                "Total number of txns seen by this member.",
            )),
            compacted_revisions: add.counter(Opts::new(
                "etcd_debugging_mvcc_db_compaction_keys_total",
                "Total number of db keys compacted.",
            )),
            compactions: CompactionMetrics {
                milliseconds: add.histogram(
                    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                    "Bucketed histogram of db compaction total duration.",
                    powers_of_two(100.0, 14),
                ),
                last: add.gauge(
                    "etcd_debugging_mvcc_db_compaction_last",
                    "The unix time of the last db compaction. Resets to 0 on start.",
                ),
                began: Mutex::default(),
                is_running: AtomicBool::default(),
            },
            scrapes: IntCounter::new("scrapes", "Scrapes of /metrics.").expect("a valid name"),
            slow_read_indexes: add.counter(Opts::new(
                "etcd_server_slow_read_indexes_total",
                "The total number of pending read indexes not in sync with leader's or timed out read index requests.",
            )),
            requests: HttpRequestCounters::new(&add),
            mailboxes: Mutex::new(Vec::new()),
            registry: registry.clone(),
        };
        add.collector(Box::new(ProcessCollector::new().expect("valid names")));
        Arc::new(metrics)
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
        self.requests.all.count(kind, status);
    }

    /// Counts a response to a request for `/kv`.
    pub fn count_kv_request(&self, kind: V2RequestKind, status: u16) {
        self.requests.all.count(kind, status);
        self.requests.kv.count(kind, status);
    }

    /// Returns the number of v2 watches so far.
    pub fn v2_watches(&self) -> u64 {
        self.requests.all.watches().saturating_sub(self.requests.kv.watches())
    }

    /// Adds a mailbox to `/metrics`.
    pub fn register_mailbox(&self, mailbox: Arc<impl MailboxMetrics + 'static>) {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner).push(mailbox);
    }

    /// Returns the mailboxes in registration order.
    pub fn mailboxes(&self) -> Vec<Arc<dyn MailboxMetrics>> {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the counters and histograms in the Prometheus text format.
    pub fn text(&self) -> String {
        let mut out = String::new();
        if let Err(error) = TextEncoder::new().encode_utf8(&self.registry.gather(), &mut out) {
            tracing::error!(%error, "failed to encode metrics");
        }
        out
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

    #[test]
    fn disk_histograms_have_etcds_buckets() {
        let buckets = adder::disk_buckets();
        assert_eq!((buckets.len(), buckets[0], buckets[13]), (14, 0.001, 8.192));
        let metrics = Metrics::new();
        metrics.observe_wal_group(Duration::from_millis(3), 2, true);
        let text = metrics.text();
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
        let text = metrics.text();
        for line in [
            r#"callboard_http_v2_requests_total{code="201",kind="write"} 1"#,
            r#"callboard_http_v2_requests_total{code="4xx",kind="refused"} 1"#,
            r#"callboard_http_kv_requests_total{code="4xx",kind="refused"} 1"#,
            r#"callboard_http_kv_requests_total{code="201",kind="write"} 0"#,
            r#"callboard_http_v2_requests_total{code="2xx",kind="read"} 0"#,
        ] {
            assert!(text.contains(line), "{line} is missing in {text}");
        }
    }
}
