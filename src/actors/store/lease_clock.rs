//! The clock of the leases, which counts the Store's ticks.
//!
//! Ticks wait in the Store's mailbox, one at a time, and so do renewals. After a late tick, leases
//! therefore expire a few ticks later. The clock stands still during a single stall, when no client
//! can renew. If the Store stays busy, it makes up for the ticks that were missed.

use super::TICKS_PER_SECOND;

/// The ticks for which expiries wait after a late one. A renewal takes up to three trips through the
/// mailbox, and at most one tick passes during each.
pub(super) const POSTPONEMENT_TICKS: usize = 5;
/// The most that one tick advances the clock.
pub(super) const STEP_MAX: u64 = TICKS_PER_SECOND;

/// A time in ticks.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseClock {
    pub(super) now: u64,
    /// The times before the latest ticks, oldest first.
    earlier: [u64; POSTPONEMENT_TICKS],
    /// The number of ticks until the Store no longer counts as busy.
    busy_ticks: usize,
}

impl LeaseClock {
    /// Handles a tick that has waited for this many whole intervals.
    pub(super) fn tick(&mut self, waited: u64) {
        self.earlier.rotate_left(1);
        self.earlier[POSTPONEMENT_TICKS - 1] = self.now;
        self.now += waited.clamp(1, self.next_step_max());
        self.busy_ticks =
            if waited > 0 { POSTPONEMENT_TICKS } else { self.busy_ticks.saturating_sub(1) };
    }

    /// Returns the time from which a TTL counts. The next tick may make up for time before now.
    pub(super) fn start(&self) -> u64 {
        self.now + self.next_step_max() - 1
    }

    /// Returns the time up to which leases may expire.
    pub(super) fn horizon(&self) -> u64 {
        if self.busy_ticks > 0 { self.earlier[0] } else { self.now }
    }

    fn next_step_max(&self) -> u64 {
        if self.busy_ticks > 0 { STEP_MAX } else { 1 }
    }
}
