//! Metrics for defragmentation and the history, and the memory that the process may use.

use std::sync::OnceLock;

use callboard_common::platform;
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
        pub compacts_automatically: IntGauge = add.gauge("callboard_mvcc_auto_compaction",
            "1 if history is compacted automatically."),
        pub history_shortened: IntGauge = add.gauge("callboard_mvcc_history_shortened",
            "1 if a size limit has cut history shorter than its retention in the last 10 minutes."),
        pub limit: IntGauge = add.gauge("callboard_memory_limit_bytes",
            "Memory of the machine or the container, whichever is less; 0 if unknown."),
    }
}

/// The option `memory-limit`. Like the limits of the kernel, it belongs to the process.
static CONFIGURED_LIMIT: OnceLock<u64> = OnceLock::new();

/// Replaces the detected limits where they are higher. Only the first call has an effect.
pub fn set_memory_limit(bytes: u64) {
    _ = CONFIGURED_LIMIT.set(bytes);
}

/// Returns the memory of the machine, or the lowest limit of this process's control groups. Beyond
/// it, the process may only become slow, so it sizes what is optional, such as queues and history.
pub fn memory_limit() -> Option<u64> {
    CONFIGURED_LIMIT.get().copied().into_iter().chain(platform::memory_limit()).min()
}

/// Returns the memory and swap space beyond which the kernel kills this process. It determines the
/// capacity.
pub fn fatal_limit() -> Option<u64> {
    CONFIGURED_LIMIT.get().copied().into_iter().chain(platform::fatal_memory_limit()).min()
}

/// Makes the allocator return free pages to the system, which an idle process would otherwise keep.
/// Unless `is_urgent`, it keeps those that were freed within the last second.
pub fn return_freed_memory(is_urgent: bool) {
    use mimalloc as _; // links the function into programs with another allocator, such as tests

    // SAFETY: The signature is that of mimalloc.h. Any thread may call the function at any time.
    #[expect(unsafe_code, reason = "the mimalloc crate has no safe wrapper")]
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
    }
    mi_collect(is_urgent);
}
