//! Disables transparent huge pages, which some systems impose. They would make the untouched parts
//! of its pages resident, and quadruple the memory of an idle command.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// Whether the process was started with huge pages allowed, and has disabled them.
static HAS_DISABLED: AtomicBool = AtomicBool::new(false);

/// Keeps this process from getting further huge pages, unless a sandbox forbids that.
pub fn disable() {
    if transparent_huge_pages_are_disabled() == Ok(false) {
        HAS_DISABLED.store(disable_transparent_huge_pages(true).is_ok(), Relaxed);
    }
}

/// Calls `start` with the original setting, which the user's program that it starts inherits.
pub fn with_original_setting<T>(start: impl FnOnce() -> T) -> T {
    if !HAS_DISABLED.load(Relaxed) {
        return start();
    }
    _ = disable_transparent_huge_pages(false);
    let started = start();
    disable();
    started
}
