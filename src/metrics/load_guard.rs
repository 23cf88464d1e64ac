//! Detects that a store does not fit while it is loaded, before the kernel kills the process.
//!
//! It measures the process instead of estimating the store, so that a store above the capacity still
//! opens if it can, and its keys can be deleted.

use std::{thread, time::Duration};

use callboard_common::capacity::{capacity, memory_for};

use super::memory::{fatal_limit, resident_and_swapped_bytes, return_freed_memory};

/// How long the allocator takes to return freed memory, in steps.
const RETURN_STEPS: u32 = 15;
const RETURN_STEP: Duration = Duration::from_millis(100);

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
        LoadGuard::new(fatal_limit().unwrap_or(u64::MAX))
    }
}

impl LoadGuard {
    /// Creates a guard for a process that is limited to `memory`.
    pub fn new(memory: u64) -> LoadGuard {
        LoadGuard { memory }
    }

    /// Fails if loading must stop after `done` of `total` bytes of input. Before that, it blocks until
    /// freed memory has been returned.
    #[expect(clippy::disallowed_methods, reason = "the allocator's delay ends without an event")]
    pub fn check(self, done: u64, total: u64) -> Result<(), InsufficientMemory> {
        for _ in 0..RETURN_STEPS {
            if self.check_now(done, total).is_ok() {
                return Ok(());
            }
            thread::sleep(RETURN_STEP);
            return_freed_memory();
        }
        self.check_now(done, total)
    }

    /// Returns how much more than `used` bytes the process can take.
    pub fn headroom(self, used: u64) -> u64 {
        self.used_max().saturating_sub(used)
    }

    /// The rest is for the kernel and the program's code.
    fn used_max(self) -> u64 {
        self.memory - (self.memory - capacity(self.memory)) / 6
    }

    /// Like [`Self::check`], but does not block.
    pub fn check_now(self, done: u64, total: u64) -> Result<(), InsufficientMemory> {
        match resident_and_swapped_bytes() {
            Some(used) if used > self.used_max() => {
                Err(InsufficientMemory::new(self.memory, used, (done, total)))
            }
            _ => Ok(()),
        }
    }
}
