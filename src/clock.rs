//! The wall clock, for actors and APIs. Engines and storage receive the time as an input.

use std::{
    sync::LazyLock,
    time::{Instant, SystemTime},
};

use crate::types::{Moment, UnixNanos};

/// Returns the Unix time in seconds.
pub fn unix_seconds() -> i64 {
    i64::try_from(wall_clock().0 / 1_000_000_000).unwrap_or(i64::MAX)
}

/// Returns the Unix time in nanoseconds, or 0 if the clock is before 1970.
#[allow(clippy::disallowed_methods, reason = "the only place that reads the wall clock")]
pub fn wall_clock() -> UnixNanos {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    UnixNanos(since.as_nanos() as u64)
}

/// Returns the time of a clock that is set from the wall clock once, and never jumps afterward.
#[allow(clippy::disallowed_methods, reason = "measures the time since it was set")]
pub fn steady_clock() -> UnixNanos {
    static START: LazyLock<(UnixNanos, Instant)> = LazyLock::new(|| (wall_clock(), Instant::now()));
    UnixNanos(START.0.0 + START.1.elapsed().as_nanos() as u64)
}

/// Reads both clocks.
pub fn moment() -> Moment {
    Moment { wall: wall_clock(), steady: steady_clock() }
}
