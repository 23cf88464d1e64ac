//! Detects that a store does not fit while it is loaded, before the kernel kills the process.
//!
//! It measures the process instead of estimating the store, so that a store above the capacity still
//! opens if it can, and its keys can be deleted.

use callboard_common::capacity::{memory_for, usable};

use super::limit::{fatal_limit, return_freed_memory};

/// The data does not fit in the memory of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data does not fit in {} MiB of memory; it needs {} {} MiB, so add memory",
    .memory >> 20, .precision, .needed >> 20
)]
pub struct InsufficientMemory {
    memory: u64,
    precision: &'static str,
    needed: u64,
}

impl InsufficientMemory {
    /// Extrapolates from the `used` bytes of memory after `done` of `total` bytes of input. These two
    /// are 0 if they are unknown.
    pub fn new(memory: u64, used: u64, (done, total): (u64, u64)) -> InsufficientMemory {
        let (precision, data) = if (1..total).contains(&done) {
            ("about", (u128::from(used) * u128::from(total) / u128::from(done)) as u64)
        } else {
            ("at least", used)
        };
        InsufficientMemory { memory, precision, needed: memory_for(data) }
    }
}

/// Compares the memory of this process with its limit.
#[derive(Clone, Copy, Debug)]
pub struct LoadGuard {
    memory: u64,
}

impl Default for LoadGuard {
    fn default() -> LoadGuard {
        LoadGuard { memory: fatal_limit().unwrap_or(u64::MAX) }
    }
}

impl LoadGuard {
    /// Fails if loading must stop after `done` of `total` bytes of input.
    pub fn check(self, done: u64, total: u64) -> Result<(), InsufficientMemory> {
        let excess = || {
            callboard_common::platform::resident_and_swapped_bytes()
                .filter(|&used| used > usable(self.memory))
        };
        let used = excess().and_then(|_| {
            return_freed_memory(true);
            excess()
        });
        used.map_or(Ok(()), |used| Err(InsufficientMemory::new(self.memory, used, (done, total))))
    }
}
