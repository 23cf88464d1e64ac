//! The only test module that reads the clock or sleeps, for tests of real processes.
//!
//! Tests wait for events, with a deadline after which they fail. Use [`pause`] only to poll for
//! something that sends no notification, such as a port opening or a counter changing.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The time at which a wait fails.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    /// Returns the deadline `wait` from now.
    pub fn after(wait: Duration) -> Self {
        Self(now() + wait)
    }

    /// Returns the time left, or `None` when the deadline has passed.
    pub fn left(self) -> Option<Duration> {
        self.0.checked_duration_since(now()).filter(|left| !left.is_zero())
    }
}

/// Returns the monotonic time.
#[allow(clippy::disallowed_methods, reason = "a real process runs in real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the wall clock time in seconds since 1970.
#[allow(clippy::disallowed_methods, reason = "expirations are times of day")]
pub fn unix_seconds() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970").as_secs_f64()
}

const PAUSE: Duration = Duration::from_millis(20);

/// Sleeps 20 ms between two polls.
pub fn pause() {
    sleep(PAUSE);
}

#[allow(
    clippy::disallowed_methods,
    reason = "a started process sends no notification when it is ready"
)]
fn sleep(length: Duration) {
    std::thread::sleep(length);
}

/// Calls `check` until it returns `Some`. Returns `None` after `wait`. It pauses for 20 ms, and for
/// up to 200 ms after a slow check, which leaves the CPU to the processes for which it waits.
pub fn poll<T>(wait: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Deadline::after(wait);
    loop {
        let started = now();
        if let Some(value) = check() {
            return Some(value);
        }
        deadline.left()?;
        sleep((4 * started.elapsed()).clamp(PAUSE, 10 * PAUSE));
    }
}
