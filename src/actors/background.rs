//! Keeps long work on other threads, like a snapshot, from delaying requests.

use std::{thread, time::Duration};

/// The niceness of such a thread, of at most 19.
const NICENESS: i32 = 10;
/// Records of so many bytes take about a third of a millisecond to encode.
const BYTES_BETWEEN_PAUSES: usize = 128 << 10;
/// Long enough for the thread to leave its core.
const PAUSE: Duration = Duration::from_micros(20);

/// Gives the calling thread a smaller share of a busy core.
pub fn lower_priority() {
    _ = rustix::process::setpriority_process(None, NICENESS); // it works without as well
}

/// Returns a function that is given the length of each processed record, and pauses now and then.
///
/// A low priority is not enough: Linux lets a thread use its time slice of some milliseconds before another one gets the
/// core. A sleep ends the slice. A yield would as well, but on a busy machine it can leave the thread almost no time.
#[allow(clippy::disallowed_methods, reason = "only background threads call it")]
pub fn pauses() -> impl FnMut(usize) + Send {
    let mut bytes = 0;
    move |len| {
        bytes += len;
        if bytes >= BYTES_BETWEEN_PAUSES {
            bytes = 0;
            thread::sleep(PAUSE);
        }
    }
}
