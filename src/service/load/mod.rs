//! Tracks which clients and which prefixes cause the load.
//!
//! | module | responsibility |
//! |-|-|
//! | `clients` | the table of clients and their counters |
//! | `connection` | attributes a connection's requests to clients, and confirms what was written |
//! | `trace` | collects the figures of the request that a thread is running |
//! | `slow_log` | logs slow requests |
//! | `usage` | derives the figures of prefixes from the state and the history |
//!
//! Requests only add to counters. Everything else is derived when a report is requested.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use callboard_common::activity::encode_key;

pub use self::slow_log::SlowLog;

pub(crate) mod clients;
pub(crate) mod connection;
pub(crate) mod slow_log;
pub(crate) mod trace;
pub(crate) mod usage;

/// The period over which rates are averaged.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// The interval between samples of the clients' counters.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Longer keys are truncated in reports and in the log.
const KEY_BYTES_MAX: usize = 512;

/// Percent-encodes a key for a report. A long key is truncated, and ends with `...`.
pub fn key_text(key: &[u8]) -> String {
    match key.get(..KEY_BYTES_MAX) {
        Some(start) if start.len() < key.len() => encode_key(start) + "...",
        _ => encode_key(key),
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
