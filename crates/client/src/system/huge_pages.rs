//! Disables transparent huge pages, which some systems impose. They would make the untouched parts
//! of its pages resident, and quadruple the memory of an idle command.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use callboard_common::platform::{has_huge_pages, set_huge_pages};

/// Whether the process was started with huge pages allowed, and has disabled them.
static HAS_DISABLED: AtomicBool = AtomicBool::new(false);

/// Keeps this process from getting further huge pages, unless a sandbox forbids that.
pub fn disable() {
    if has_huge_pages() {
        HAS_DISABLED.store(set_huge_pages(false), Relaxed);
    }
}

/// Calls `start` with the original setting, which the user's program that it starts inherits.
pub fn with_original_setting<T>(start: impl FnOnce() -> T) -> T {
    if !HAS_DISABLED.load(Relaxed) {
        return start();
    }
    set_huge_pages(true);
    let started = start();
    disable();
    started
}
