//! Checks that the data of a restore fits in memory.

use std::{path::Path, thread, time::Duration};

use callboard_common::capacity::{capacity, memory_for};
use crossbeam_channel::{RecvTimeoutError, bounded};

use crate::{
    memory::{LoadGuard, fatal_limit},
    storage::mvcc::{State, record::KeyRecord},
    telemetry,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Calls `load`, which reads a store from `file` or elsewhere. Ends the process with an error if the
/// kernel is about to kill it.
pub(super) fn while_loading<T>(file: Option<&Path>, load: impl FnOnce() -> T) -> T {
    let total = file.and_then(|file| file.metadata().ok()).map_or(0, |file| file.len());
    let (guard, (loading, finished)) = (LoadGuard::default(), bounded::<()>(0));
    thread::spawn(move || {
        while finished.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // A version takes up to a quarter more in memory than in the file.
            if let Err(error) = guard.check(KeyRecord::allocated_bytes() / 5 * 4, total) {
                eprintln!("callboard: {error}");
                telemetry::exit_with_failure();
            }
        }
    });
    let loaded = load();
    drop(loading);
    loaded
}

/// Warns if a member with the memory of this process would reject writes to a restored state. The
/// member may run under another limit, so this is no error.
pub(super) fn warn_if_full(state: &State) {
    let bytes = state.memory_bytes();
    if let Some(memory) = fatal_limit().filter(|&memory| bytes > capacity(memory)) {
        eprintln!(
            "callboard: warning: a member needs more than {} MiB of memory to accept writes to this \
             data, but {} MiB are available here",
            memory_for(bytes) >> 20,
            memory >> 20
        );
    }
}
