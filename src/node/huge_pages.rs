//! Restricts transparent huge pages, which the allocator asks for, to the loading of a large store.
//!
//! There they save most page faults. At any other time, they would make the untouched parts of
//! connection buffers resident, and the kernel would fill in pages that the allocator has returned.

use std::sync::OnceLock;

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// The least memory for which the waste in partly used pages is negligible.
const MEMORY_MIN: u64 = 1 << 30;
/// Smaller files load quickly anyway.
const FILE_BYTES_MIN: u64 = 128 << 20;

/// Whether the process was started with huge pages allowed.
static WERE_ALLOWED: OnceLock<bool> = OnceLock::new();

/// Keeps this process and its children from getting further huge pages.
pub fn disable_huge_pages() {
    WERE_ALLOWED.get_or_init(|| transparent_huge_pages_are_disabled() == Ok(false));
    _ = disable_transparent_huge_pages(true); // a sandbox may forbid it
}

/// Disables huge pages again when it is dropped.
pub(super) struct HugePages(());

impl HugePages {
    /// Enables huge pages if that pays off for loading `file_bytes` into `memory`.
    pub fn for_loading(file_bytes: u64, memory: u64) -> Option<HugePages> {
        let pays_off = file_bytes > FILE_BYTES_MIN && memory >= MEMORY_MIN;
        (pays_off && *WERE_ALLOWED.get()? && disable_transparent_huge_pages(false).is_ok())
            .then(|| HugePages(()))
    }
}

impl Drop for HugePages {
    fn drop(&mut self) {
        disable_huge_pages();
    }
}
