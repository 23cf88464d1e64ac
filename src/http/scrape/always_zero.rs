//! etcd metrics for work that this server never does. They are exported as 0 for dashboards that
//! expect them, and their help texts explain why.

use crate::metrics::{
    Kind::{self, Counter, Gauge, Histogram},
    Page,
};

const NO_PAGES: &str =
    "Always empty: there is no page file to rebalance, and a commit writes only to the WAL.";
const NO_PROXY: &str = "Always 0: a member is not a gRPC proxy.";

/// Name, type and help text of each metric.
const METRICS: [(&str, Kind, &str); 11] = [
    ("etcd_debugging_disk_backend_commit_rebalance_duration_seconds", Histogram, NO_PAGES),
    ("etcd_debugging_disk_backend_commit_spill_duration_seconds", Histogram, NO_PAGES),
    ("etcd_debugging_disk_backend_commit_write_duration_seconds", Histogram, NO_PAGES),
    (
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        Histogram,
        "Always empty: compaction is incremental and does not pause requests.",
    ),
    (
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        Histogram,
        "Always empty: there is no separate index for compaction to lock.",
    ),
    (
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        Histogram,
        "Always empty: a snapshot is encoded while it is written, not before.",
    ),
    ("etcd_grpc_proxy_cache_hits_total", Gauge, NO_PROXY),
    ("etcd_grpc_proxy_cache_keys_total", Gauge, NO_PROXY),
    ("etcd_grpc_proxy_cache_misses_total", Gauge, NO_PROXY),
    ("etcd_grpc_proxy_events_coalescing_total", Counter, NO_PROXY),
    ("etcd_grpc_proxy_watchers_coalescing_total", Gauge, NO_PROXY),
];

/// Writes these metrics.
pub(super) fn write(page: &mut Page) {
    for (name, kind, help) in METRICS {
        let mut family = page.family(kind, name, help);
        if kind == Histogram { family.histogram(&[], [], 0.0, 0) } else { family.sample(&[], 0) }
    }
    page.family(Gauge, "etcd_server_go_version", "Always 0: this server is not written in Go.")
        .by("server_go_version", [("none", 0)]);
}
