//! Tracks which clients cause the load, and which changes each watcher has been sent.
//!
//! | module | responsibility |
//! |-|-|
//! | [`clients`] | the table of clients and their counters |
//! | [`connection`] | attributes a connection's requests to clients, and confirms what was written |
//! | [`trace`] | collects the figures of the request that a thread is running |
//! | [`slow_log`] | logs slow requests |
//! | [`progress`] | how far a watcher has been sent its changes |
//! | [`watchers`] | the table of watches and long polls |
//! | [`confirmation`] | what a named watcher says in a request |
//! | [`named`] | decides which named watchers have applied a change |
//! | [`lag`] | decides from the history which watchers are behind |
//! | [`shared_identity`] | detects long-poll clients that can hide each other |
//! | [`usage`] | derives the figures of prefixes from the state and the history |
//!
//! Requests only add to counters. Everything else is derived when a report is requested.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use callboard_common::activity::encode_key;
use tokio::time::{Instant, MissedTickBehavior, interval};

pub(crate) mod clients;
pub(crate) mod confirmation;
pub(crate) mod connection;
pub(crate) mod lag;
pub(crate) mod named;
pub(crate) mod progress;
pub(crate) mod shared_identity;
pub(crate) mod slow_log;
pub(crate) mod trace;
pub(crate) mod usage;
pub(crate) mod watchers;

/// The period over which rates are averaged.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// The interval between samples of the clients' counters.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Longer keys are truncated in reports and in the log.
const KEY_BYTES_MAX: usize = 512;

/// The clients and watchers of a member.
pub struct Activity {
    pub clients: Arc<clients::ClientTable>,
    /// The watches and long polls.
    pub watchers: Arc<watchers::WatcherTable>,
    /// The log of slow requests.
    pub slow_log: slow_log::SlowLog,
}

impl Activity {
    /// Creates empty tables. The watchers without an open request take up to `absent_bytes_max`.
    pub fn new(absent_bytes_max: usize) -> Activity {
        Activity {
            clients: Arc::default(),
            watchers: Arc::new(watchers::WatcherTable::new(absent_bytes_max)),
            slow_log: slow_log::SlowLog::default(),
        }
    }

    /// Samples the counters and forgets old entries until the member stops.
    pub fn maintain(&self) -> impl Future<Output = ()> + use<> {
        let (clients, watchers) = (Arc::clone(&self.clients), Arc::clone(&self.watchers));
        async move {
            let mut ticks = interval(SAMPLE_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                clients.sample(Instant::now());
                while watchers.expire(Instant::now()) {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}

/// Percent-encodes a key for a report. A long key is truncated, and ends with `...`.
pub fn key_text(key: &[u8]) -> String {
    match key.get(..KEY_BYTES_MAX) {
        Some(start) if start.len() < key.len() => encode_key(start) + "...",
        _ => encode_key(key),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
