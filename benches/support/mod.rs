//! Code shared by the benchmarks: a clock, medians, process statistics, tables, a null disk, an
//! HTTP client, and a server process.
//!
//! Each benchmark is a separate binary and uses only part of this module. Results are printed and
//! never asserted, because they depend on the machine. An incorrect response is always reported as
//! an error.
#![allow(dead_code, reason = "each bench uses only a part of this module")]

pub mod http;
pub mod null_disk;
pub mod process;
pub mod server;
pub mod stats;

use std::time::{Duration, Instant};

/// Whether the program was started by `cargo bench`, which passes `--bench`. `cargo test
/// --all-targets` also runs the benches, but then they do nothing.
pub fn is_bench() -> bool {
    std::env::args().any(|argument| argument == "--bench")
}

/// The current time, for measuring.
#[allow(clippy::disallowed_methods, reason = "a bench measures time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Blocks the thread for `time`.
#[allow(clippy::disallowed_methods, reason = "a bench waits for other processes")]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// The number in the environment variable `name`, or `default`.
pub fn setting(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => {
            text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}"))
        }
        Err(_) => default,
    }
}

/// Whether `BENCH_ONLY` is unset, or one of its comma-separated parts occurs in `name`.
pub fn is_wanted(name: &str) -> bool {
    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    only.is_empty() || only.split(',').any(|part| name.contains(part.trim()))
}

/// A xorshift64* generator: random enough for choosing keys, and reproducible.
pub struct Random(u64);

impl Random {
    /// Creates the generator with a seed.
    pub fn new(seed: u64) -> Random {
        Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    /// A random number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let spread = self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32;
        ((spread * bound as u64) >> 32) as usize
    }
}
