//! Metrics for defragmentation and the history.

use callboard_common::metric_names;
use prometheus::{Histogram, IntGauge};

use super::adder::{define_metrics, powers_of_two};

define_metrics! {
    |add|

    /// The metrics of defragmentation and of automatic compaction.
    pub struct MemoryMetrics {
        pub defragmenting: IntGauge = add.gauge("etcd_disk_defrag_inflight",
            "1 while the member defragments."),
        pub defragment_seconds: Histogram = add.histogram(
            "etcd_disk_backend_defrag_duration_seconds",
            "Duration of defragmentations. Requests are served meanwhile.", powers_of_two(0.1, 13)),
        pub compacts_automatically: IntGauge = add.gauge(metric_names::MVCC_AUTO_COMPACTION,
            "1 if history is compacted automatically."),
        pub history_shortened: IntGauge = add.gauge(metric_names::MVCC_HISTORY_SHORTENED,
            "1 if a size limit has cut history shorter than its retention in the last 10 minutes."),
        pub limit: IntGauge = add.gauge(metric_names::MEMORY_LIMIT_BYTES,
            "Memory of the machine or the container, whichever is less; 0 if unknown."),
    }
}
