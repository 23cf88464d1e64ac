//! Decides from measurements how close a member is to its memory limit. Does no I/O.
//!
//! The capacity limits only the data. Connections, fragmentation and compacted versions that are
//! still in use share the rest of the memory, which is called the reserve.

use std::time::Duration;

use callboard_common::capacity::capacity;

use crate::published::headroom::{COPIES_PER_WRITE, COVERED_WRITE_BYTES};

/// How long writes may wait for the release of compacted versions without an alarm.
const RELEASE_WAIT_MAX: Duration = Duration::from_mins(2);
/// How long exhausted memory may take to recover without an alarm, once writes have stopped.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(30);

/// A measurement, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemorySample {
    pub resident: u64,
    pub data: u64,
    /// The compacted versions that snapshots and readers hold.
    pub pinned: u64,
}

/// How close the process is to its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pressure {
    #[default]
    Low,
    /// Near the limit, but steady, because new versions reuse freed memory.
    Steady,
    /// Near the limit and growing, so writes slow down.
    Growing,
    /// Almost no memory is free, so writes wait or are rejected.
    Exhausted,
}

#[derive(Debug)]
pub(super) struct PressureGauge {
    memory: u64,
    reserve: u64,
    /// The resident memory that needs no slowing. It follows the measurements at a limited rate.
    accepted: u64,
    pressure: Pressure,
    /// When writes stopped, and since when compacted versions have not been the cause.
    stopped: Option<(Duration, Duration)>,
    shortage: Option<Shortage>,
}

/// A reservation that has failed, and for which there has been no room since.
#[derive(Clone, Copy, Debug)]
struct Shortage {
    bytes: u64,
    /// Since when compacted versions have not been the cause.
    since: Duration,
    /// When a reservation last failed.
    refused_at: Duration,
}

impl PressureGauge {
    pub fn new(memory: u64) -> PressureGauge {
        let reserve = memory - capacity(memory);
        PressureGauge {
            memory,
            reserve,
            accepted: 0,
            pressure: Pressure::Low,
            stopped: None,
            shortage: None,
        }
    }

    /// Handles a measurement. Near the limit, the process may grow by `growth` since the last one.
    pub fn update(&mut self, resident: u64, growth: u64) -> Pressure {
        let near = self.memory - self.reserve / 5 * 2;
        let divisor = if self.pressure == Pressure::Exhausted { 4 } else { 5 }; // hysteresis
        self.accepted = resident.min(self.accepted + growth).max(near);
        self.pressure = match resident {
            _ if resident > self.memory - self.reserve / divisor => Pressure::Exhausted,
            _ if resident > self.accepted => Pressure::Growing,
            _ if resident > near => Pressure::Steady,
            _ => Pressure::Low,
        };
        self.pressure
    }

    /// Returns whether compacted versions take more than the free capacity and their part of the
    /// reserve.
    pub fn has_too_much_pinned(&self, sample: MemorySample) -> bool {
        let capacity = capacity(self.memory);
        sample.resident > capacity
            && sample.pinned > capacity.saturating_sub(sample.data) + self.reserve / 8
    }

    /// Returns whether writes must wait, without an alarm, until compacted versions or the buffers of
    /// earlier writes are released.
    /// Call this after [`update`](Self::update), with the time since any fixed instant.
    ///
    /// Released versions leave gaps that new ones can fill, but the process does not shrink. Writes
    /// therefore stop before the memory is exhausted.
    pub fn awaits_release(&mut self, sample: MemorySample, now: Duration) -> bool {
        let is_exhausted = self.pressure == Pressure::Exhausted;
        let is_pinned = if is_exhausted {
            sample.pinned > self.tolerance()
        } else {
            self.pressure > Pressure::Low && self.has_too_much_pinned(sample)
        };
        if is_pinned {
            self.stopped.get_or_insert((now, now)).1 = now;
        } else if is_exhausted {
            self.stopped.get_or_insert((now, now));
        } else {
            self.stopped = None;
        }
        self.stopped.is_some_and(|(first, last)| {
            now < (first + RELEASE_WAIT_MAX).min(last + RECOVERY_WAIT_MAX)
        })
    }

    /// Returns whether writes of an ordinary size have found no room for so long that the memory counts
    /// as exhausted. They would otherwise be rejected for ever without an alarm. `refused` is a
    /// reservation that has just failed, and `free` is the memory for reservations.
    pub fn is_starved(
        &mut self,
        sample: MemorySample,
        free: u64,
        refused: Option<u64>,
        now: Duration,
    ) -> bool {
        if let Some(bytes) = refused.filter(|&it| it <= COVERED_WRITE_BYTES * COPIES_PER_WRITE) {
            let is_pinned = sample.pinned > self.tolerance();
            let since = self.shortage.filter(|_| !is_pinned).map_or(now, |it| it.since);
            let bytes = self.shortage.map_or(bytes, |it| it.bytes.max(bytes));
            self.shortage = Some(Shortage { bytes, since, refused_at: now });
        }
        self.shortage.take_if(|it| it.bytes <= free);
        self.shortage.is_some_and(|it| it.refused_at > it.since + RECOVERY_WAIT_MAX)
    }

    /// Returns how much peers may send between two measurements once the process uses its reserve.
    /// An entry takes several times its size on its way to the disk and the store, and a leader sends
    /// megabytes at a time to a follower that catches up.
    pub fn burst_bytes_max(&self, resident: u64) -> Option<u64> {
        let free = self.memory.saturating_sub(resident);
        (free < self.reserve).then_some(free / 32)
    }

    /// Returns whether a member that awaits a release can afford a few entries, such as deletions.
    pub fn has_room_for_entries(&self, sample: MemorySample) -> bool {
        sample.pinned <= self.tolerance() && sample.resident < self.memory - self.reserve / 8
    }

    /// Returns how many bytes of compacted versions are harmless in any case.
    pub fn tolerance(&self) -> u64 {
        self.reserve / 16
    }

    /// Returns whether the process has entered the reserve with more than its versions and queues
    /// explain.
    pub fn needs_defragmentation(&self, sample: MemorySample) -> bool {
        let explained = sample.data + sample.pinned + self.reserve / 2;
        sample.resident > explained.max(capacity(self.memory))
    }
}

#[cfg(test)]
mod tests {
    use super::{Pressure::*, *};

    #[test]
    fn only_growth_is_slowed_near_the_limit() {
        let mut gauge = PressureGauge::new(512 << 20);
        let found = [470, 484, 484, 497, 494, 480].map(|mib| gauge.update(mib << 20, 2 << 20));
        assert_eq!(found, [Low, Growing, Steady, Exhausted, Exhausted, Low]);
    }

    #[test]
    fn writes_await_a_release_for_a_limited_time() {
        let mut gauge = PressureGauge::new(512 << 20);
        for (second, resident, pinned, expected) in [
            (0, 480, 40, false),
            (1, 488, 45, true),
            (9, 488, 0, false),
            (20, 498, 45, true),
            (21, 498, 0, true), // the pages have not been returned yet
            (51, 498, 0, false),
            (52, 470, 0, false),
            (60, 498, 0, true), // exhausted by buffers or clients
            (91, 498, 0, false),
            (92, 498, 45, true),
            (200, 498, 45, false),
        ] {
            let sample =
                MemorySample { resident: resident << 20, data: 420 << 20, pinned: pinned << 20 };
            gauge.update(sample.resident, 0);
            let found = gauge.awaits_release(sample, Duration::from_secs(second));
            assert_eq!(found, expected, "at {second} s");
        }
    }

    #[test]
    fn a_write_that_never_finds_room_counts_as_exhaustion() {
        let mut gauge = PressureGauge::new(512 << 20);
        for (second, free, refused, pinned, expected) in [
            (0, 5, Some(8), 0, false),
            (40, 5, None, 0, false), // the client has given up
            (41, 8, None, 0, false),
            (50, 5, Some(8), 0, false),
            (70, 5, Some(8), 45, false),
            (90, 5, Some(8), 0, false),
            (101, 5, Some(8), 0, true),
            (200, 7, None, 0, true),
            (201, 8, None, 0, false),
            (210, 50, Some(80), 0, false), // left to the check of the capacity
            (250, 50, Some(80), 0, false),
        ] {
            let sample = MemorySample { resident: 0, data: 0, pinned: pinned << 20 };
            let (refused, now) = (refused.map(|mib| mib << 20), Duration::from_secs(second));
            assert_eq!(gauge.is_starved(sample, free << 20, refused, now), expected, "{second} s");
        }
    }

    #[test]
    fn compacted_versions_may_use_the_free_capacity() {
        let gauge = PressureGauge::new(512 << 20);
        for (data, pinned, expected) in [(300, 140, false), (420, 30, true), (460, 5, false)] {
            let sample =
                MemorySample { resident: 470 << 20, data: data << 20, pinned: pinned << 20 };
            assert_eq!(gauge.has_too_much_pinned(sample), expected, "{sample:?}");
        }
    }
}
