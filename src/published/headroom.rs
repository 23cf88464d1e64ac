//! [`Headroom`]: the memory that work may still take before the process is measured again.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The memory that a write takes on its way to the log, the peers and the store, as a multiple of its
/// size.
pub const COPIES_PER_WRITE: u64 = 8;
/// The same for an entry on a follower.
pub const COPIES_PER_ENTRY: u64 = 3;
/// The reserve has room for the copies of a write of this size, which exceeds the default maximum.
pub const COVERED_WRITE_BYTES: u64 = 2 << 20;
/// Work that takes no more than this always fits, so that deletions and alarms do not wait for memory.
const UNRESERVED_BYTES: u64 = 512 << 10;
/// About how long it takes until reserved memory is in use, and therefore measured.
const RESERVATION_TIME: Duration = Duration::from_millis(160);

/// The free memory at the last measurement, less the memory that has been reserved since.
#[derive(Debug)]
pub struct Headroom {
    free: AtomicU64,
    reserved: AtomicU64,
    /// The smallest reservation that has failed since the last measurement, or `u64::MAX`.
    refused: AtomicU64,
}

impl Default for Headroom {
    fn default() -> Headroom {
        Headroom { free: u64::MAX.into(), reserved: 0.into(), refused: u64::MAX.into() }
    }
}

impl Headroom {
    /// Reserves `bytes` for work that is about to allocate them, or returns false if they do not fit.
    pub fn try_reserve(&self, bytes: u64) -> bool {
        if bytes <= UNRESERVED_BYTES {
            return true;
        }
        let free = self.free.load(Relaxed);
        let add = |reserved: u64| reserved.checked_add(bytes).filter(|&sum| sum <= free);
        let fits = self.reserved.fetch_update(Relaxed, Relaxed, add).is_ok();
        if !fits {
            self.refused.fetch_min(bytes, Relaxed);
        }
        fits
    }

    /// Records a measurement, and lets reservations fade by the `interval` between measurements.
    /// Returns the smallest reservation that has failed since the last call.
    pub fn measured(&self, free: u64, interval: Duration) -> Option<u64> {
        self.free.store(free, Relaxed);
        let kept = 1.0 - interval.div_duration_f64(RESERVATION_TIME).min(1.0);
        let fade = |reserved| Some((reserved as f64 * kept) as u64);
        _ = self.reserved.fetch_update(Relaxed, Relaxed, fade);
        Some(self.refused.swap(u64::MAX, Relaxed)).filter(|&bytes| bytes < u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_reservation_counts_until_measurements_can_include_it() {
        let headroom = Headroom::default();
        assert_eq!(headroom.measured(100 * MIB, RESERVATION_TIME), None);
        assert!(!headroom.try_reserve(101 * MIB));
        assert!(headroom.try_reserve(80 * MIB) && !headroom.try_reserve(30 * MIB));
        assert_eq!(headroom.measured(100 * MIB, RESERVATION_TIME / 2), Some(30 * MIB));
        assert!(!headroom.try_reserve(61 * MIB) && headroom.try_reserve(60 * MIB));
    }

    #[test]
    fn small_work_needs_no_headroom() {
        let headroom = Headroom::default();
        headroom.measured(0, RESERVATION_TIME);
        assert!(headroom.try_reserve(UNRESERVED_BYTES) && !headroom.try_reserve(MIB));
    }
}
