//! etcd metrics for work that this server never does. They are exported as 0 for dashboards that
//! expect them, and their help texts explain why.

use super::PrometheusText;

const HISTOGRAM: &str = "histogram";
const GAUGE: &str = "gauge";
const COUNTER: &str = "counter";

const NO_PAGES: &str =
    "Always empty: there is no page file to rebalance, and a commit writes only to the WAL.";
const NO_PROXY: &str = "Always 0: a member is not a gRPC proxy.";

/// Name, type and help text of each metric.
const METRICS: [(&str, &str, &str); 11] = [
    ("etcd_debugging_disk_backend_commit_rebalance_duration_seconds", HISTOGRAM, NO_PAGES),
    ("etcd_debugging_disk_backend_commit_spill_duration_seconds", HISTOGRAM, NO_PAGES),
    ("etcd_debugging_disk_backend_commit_write_duration_seconds", HISTOGRAM, NO_PAGES),
    (
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        HISTOGRAM,
        "Always empty: compaction is incremental and does not pause requests.",
    ),
    (
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        HISTOGRAM,
        "Always empty: there is no separate index for compaction to lock.",
    ),
    (
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        HISTOGRAM,
        "Always empty: a snapshot is encoded while it is written, not before.",
    ),
    ("etcd_grpc_proxy_cache_hits_total", GAUGE, NO_PROXY),
    ("etcd_grpc_proxy_cache_keys_total", GAUGE, NO_PROXY),
    ("etcd_grpc_proxy_cache_misses_total", GAUGE, NO_PROXY),
    ("etcd_grpc_proxy_events_coalescing_total", COUNTER, NO_PROXY),
    ("etcd_grpc_proxy_watchers_coalescing_total", GAUGE, NO_PROXY),
];

/// Writes these metrics.
pub(super) fn write(page: &mut PrometheusText) {
    for (name, kind, help) in METRICS {
        page.head(name, help, kind);
        if kind == HISTOGRAM {
            page.line(format_args!("{name}_bucket{{le=\"+Inf\"}} 0\n{name}_sum 0\n{name}_count 0"));
        } else {
            page.line(format_args!("{name} 0"));
        }
    }
    let name = "etcd_server_go_version";
    page.head(name, "Always 0: this server is not written in Go.", GAUGE);
    page.labelled(name, "server_go_version", "none", 0);
}
