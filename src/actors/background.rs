//! Keeps long-running background work, such as a snapshot, from delaying requests and from
//! holding on to memory.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::task::JoinHandle;

/// The nice value of a background thread (the maximum is 19).
const NICENESS: i32 = 10;
/// Encoding this many bytes of records takes about a third of a millisecond.
const BYTES_BETWEEN_PAUSES: usize = 128 << 10;
/// Long enough for the thread to be descheduled.
const PAUSE: Duration = Duration::from_micros(20);

/// Lowers the scheduling priority of the calling thread.
pub fn lower_priority() {
    callboard_common::platform::lower_thread_priority(NICENESS);
}

/// Releases the empty pages of the calling thread.
///
/// The allocator does that by itself only on threads that allocate often. Any other keeps a page of up
/// to 4 MiB for each size that its buffers have had, above all for those that another thread has freed.
pub fn release_pages() {
    // Only a forced collection visits the pages that were full.
    crate::memory::return_freed_memory(true);
}

/// Runs `job` on the blocking pool, and then releases most [empty pages](release_pages) of its thread.
/// Regular jobs keep the threads of a pool alive, so they and the jobs with large results need this.
pub fn spawn_blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_blocking(move || {
        let result = job();
        crate::memory::return_freed_memory(false); // the next job may need the rest right away
        result
    })
}

/// Returns a function that takes the length of each processed record and sleeps periodically.
///
/// Linux lets a thread finish its time slice of several milliseconds before scheduling another.
/// Sleeping ends the slice. On a saturated machine it also loses the core for a while, so the thread
/// then works for as long as it has waited.
#[allow(clippy::disallowed_methods, reason = "only background threads call it")]
pub fn pauses() -> impl FnMut(usize) + Send {
    let (mut bytes, mut next_pause) = (0, Instant::now());
    move |len| {
        bytes += len;
        if bytes >= BYTES_BETWEEN_PAUSES {
            bytes = 0;
            let started = Instant::now();
            if started >= next_pause {
                thread::sleep(PAUSE);
                next_pause = Instant::now() + started.elapsed();
            }
        }
    }
}
