//! The memory that the process may use, and the return of what it has freed.

use std::sync::OnceLock;

use callboard_common::platform::{self, MemoryLimits};

/// The option `memory-limit`. Like the limits of the kernel, it belongs to the process.
static CONFIGURED_LIMIT: OnceLock<u64> = OnceLock::new();

/// Replaces the detected limits where they are higher. Only the first call has an effect.
pub fn set_memory_limit(bytes: u64) {
    _ = CONFIGURED_LIMIT.set(bytes);
}

/// Returns the memory of the machine, or the lowest limit of this process's control groups. Beyond
/// it, the process may only become slow, so it sizes what is optional, such as queues and history.
pub fn memory_limit() -> Option<u64> {
    limits().map(|limits| limits.soft)
}

/// Returns the memory and swap space beyond which the kernel kills this process. It determines the
/// capacity.
pub fn fatal_limit() -> Option<u64> {
    limits().map(|limits| limits.fatal)
}

/// Returns both limits, for the cost of one.
pub(super) fn limits() -> Option<MemoryLimits> {
    let detected = platform::memory_limits();
    let Some(&bytes) = CONFIGURED_LIMIT.get() else { return detected };
    let MemoryLimits { soft, fatal } =
        detected.unwrap_or(MemoryLimits { soft: bytes, fatal: bytes });
    Some(MemoryLimits { soft: soft.min(bytes), fatal: fatal.min(bytes) })
}

/// Makes the allocator return free pages to the system, which an idle process would otherwise keep.
/// Unless `is_urgent`, it keeps those that were freed within the last second. Pages that another
/// thread still owns are not returned.
pub fn return_freed_memory(is_urgent: bool) {
    mimalloc::collect(is_urgent);
}
