//! Turns a measurement into a [`MemoryPolicy`] and effects.
//!
//! The capacity limits only the data. Connections, fragmentation and compacted versions that are
//! still in use share the rest of the memory, which is called the reserve.

#[cfg(test)]
mod tests;

use std::{mem, time::Duration};

use callboard_common::capacity::{capacity, usable};

use super::pool::{COPIES_PER_ENTRY, COPIES_PER_WRITE, COVERED_WRITE_BYTES, reservable};

/// How fast peers may send entries, and the process may grow, while memory is short.
const SHORT_BYTES_PER_MILLI: u64 = 2 << 10;
/// How long writes may wait for the release of compacted versions without an alarm.
const RELEASE_WAIT_MAX: Duration = Duration::from_mins(2);
/// How long exhausted memory may take to recover without an alarm, once writes have stopped.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(30);
/// The clients that a full member accepts, so that an operator can delete keys.
const CLIENTS_MIN: usize = 256;
/// The memory that an HTTP/2 connection needs in addition while it sends. One write can wake them all.
const HTTP2_SEND_BYTES: u64 = 6 << 10;

/// A part of the reserve, as its numerator and denominator.
type Fraction = (u64, u64);
/// Growth is slowed while less is left. The program and the queues normally take the rest.
const LEFT_WHEN_NEAR: Fraction = (2, 5);
/// Writes stop while less is left, which is just before the pool is empty.
const LEFT_WHEN_EXHAUSTED: Fraction = (1, 5);
/// They resume only with this much, so that the policy does not change at each measurement.
const LEFT_WHEN_RECOVERED: Fraction = (1, 4);
/// With less, even the entries that delete keys are dropped.
const LEFT_FOR_ENTRIES: Fraction = (1, 8);
/// For compacted versions beyond the free capacity, so that a full member can write a snapshot.
const FOR_PINNED: Fraction = (1, 8);
/// For the program and the queues. What the process has beyond that is fragmentation.
const FOR_PROGRAM: Fraction = (1, 2);
/// The amount of compacted versions that is harmless in any case.
const TOLERATED: Fraction = (1, 16);

/// The treatment of writes that need space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum WritePolicy {
    #[default]
    Accept,
    /// They are delayed in proportion to their size.
    Delay,
    /// They wait for memory to be released, without an alarm.
    Hold,
    /// Waiting has not helped, so a voter raises the NOSPACE alarm.
    Reject,
}

/// Why clients may stop reading only for a short time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StallCause {
    /// The process is near its limit.
    Memory,
    /// Readers keep too many versions that have been compacted.
    CompactedVersions,
    /// Other responses wait for room.
    #[default]
    WaitingResponses,
}

/// The decisions that follow from a measurement. `None` means that no limit applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryPolicy {
    pub writes: WritePolicy,
    pub is_near_limit: bool,
    /// The size of the pool.
    pub free_bytes: Option<u64>,
    /// The entries that peers may send until the next measurement.
    pub peer_bytes: Option<u64>,
    /// The limit on the connections of a client listener, on streams, and on watches.
    pub clients_max: Option<usize>,
    /// The number of HTTP/2 connections that have enough memory to send at the same time.
    pub http2_connections_max: Option<usize>,
    /// How long a client may stop reading.
    pub stall_max: Option<Duration>,
    pub stall_cause: StallCause,
    /// The memory of versions outside the state at which a defragmentation waits.
    pub relocated_bytes_max: Option<u64>,
}

/// The input of the engine. Amounts are in bytes.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the observations are independent")]
pub struct Measurement {
    /// The time since the last measurement.
    pub elapsed: Duration,
    /// The memory at which the kernel kills the process.
    pub limit: u64,
    /// The memory at which the process becomes slow. The queues stay below it.
    pub soft_limit: u64,
    /// Everything that counts toward the limit.
    pub used: u64,
    /// The part of `used` in socket buffers.
    pub sockets: u64,
    pub data: u64,
    /// The size of the store, as the quota counts it.
    pub size: u64,
    /// The versions that the record of the compacted revision keeps.
    pub kept: u64,
    /// The other compacted versions, which snapshots and readers hold.
    pub pinned: u64,
    /// The smallest reservation that has failed since the last measurement.
    pub refused: Option<u64>,
    pub has_too_many_versions: bool,
    pub has_waiting_responses: bool,
    pub has_revisions_to_free: bool,
    pub has_oversized_files: bool,
    pub is_learner: bool,
}

impl Measurement {
    fn reserve(&self) -> u64 {
        self.limit - capacity(self.limit)
    }

    fn part_of_reserve(&self, (numerator, denominator): Fraction) -> u64 {
        self.reserve() / denominator * numerator
    }

    fn tolerance(&self) -> u64 {
        self.part_of_reserve(TOLERATED)
    }

    /// Returns whether compacted versions exceed the free capacity and their part of the reserve.
    fn has_too_much_pinned(&self) -> bool {
        let capacity = capacity(self.limit);
        self.used > capacity
            && self.pinned > capacity.saturating_sub(self.data) + self.part_of_reserve(FOR_PINNED)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryEffect {
    ReturnFreedMemory {
        is_urgent: bool,
    },
    Defragment,
    WarnOfPinnedVersions,
    /// A learner does not stop writes, so nothing else would end its growth.
    ExitLearner,
}

/// How close the process is to its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Pressure {
    #[default]
    Low,
    /// Near the limit, but steady, because new versions reuse freed memory.
    Steady,
    Growing,
    Exhausted,
}

/// Makes all decisions that follow from the measured memory.
#[derive(Debug, Default)]
pub(super) struct MemoryEngine {
    now: Duration,
    pressure: Pressure,
    /// The memory that needs no slowing. It follows the measurements at a limited rate.
    accepted: u64,
    /// When writes stopped, and since when compacted versions have not been the cause.
    stopped: Option<(Duration, Duration)>,
    /// The size of a reservation that has found no room, and its first and last failure.
    shortage: Option<(u64, Duration, Duration)>,
    pinned_since: Option<Duration>,
    returned_at: Duration,
    /// The last size of the store, and the sum of its decreases.
    size: u64,
    freed: u64,
    defragmented_at: Option<Duration>,
}

impl MemoryEngine {
    pub fn handle(&mut self, input: &Measurement) -> (MemoryPolicy, Vec<MemoryEffect>) {
        self.now += input.elapsed;
        let growth = SHORT_BYTES_PER_MILLI * input.elapsed.as_millis().min(100) as u64;
        self.update_pressure(input, growth);
        let is_exhausted = self.pressure == Pressure::Exhausted;
        let is_pinned = input.has_too_much_pinned();
        let is_short = is_pinned || self.pressure >= Pressure::Growing;
        self.pinned_since = (is_pinned || input.has_too_many_versions)
            .then(|| self.pinned_since.unwrap_or(self.now));

        let free = usable(input.limit).saturating_sub(input.used);
        let (is_held, is_starved) = (self.awaits_release(input), self.is_starved(input, free));
        let writes = match () {
            () if is_starved || (is_exhausted && !is_held) => WritePolicy::Reject,
            () if is_held => WritePolicy::Hold,
            () if is_short => WritePolicy::Delay,
            () => WritePolicy::Accept,
        };
        let left = input.limit.saturating_sub(input.used);
        let peer_bytes = match () {
            () if is_held
                && (input.pinned > input.tolerance()
                    || left <= input.part_of_reserve(LEFT_FOR_ENTRIES)) =>
            {
                Some(0)
            }
            () if is_short => Some(growth),
            // A leader sends megabytes at a time, and a follower copies each entry several times.
            () => (left < input.reserve()).then_some(left / 32),
        };
        // A follower without room for an entry could not accept any later one, such as a deletion.
        let spare = free.checked_sub(COVERED_WRITE_BYTES * COPIES_PER_ENTRY);
        let is_full = is_exhausted || spare.is_none();
        let senders = usize::try_from(spare.unwrap_or(0) / HTTP2_SEND_BYTES).ok();
        let free_capacity = capacity(input.limit).saturating_sub(input.used);
        let policy = MemoryPolicy {
            writes,
            is_near_limit: self.pressure > Pressure::Low,
            free_bytes: Some(free),
            peer_bytes,
            clients_max: is_full.then_some(CLIENTS_MIN),
            http2_connections_max: senders.map(|count| count.max(CLIENTS_MIN)),
            stall_max: self.stall_seconds_max(input).map(Duration::from_secs),
            stall_cause: match (self.pressure, self.pinned_since) {
                (Pressure::Low, Some(_)) => StallCause::CompactedVersions,
                (Pressure::Low, None) => StallCause::WaitingResponses,
                _ => StallCause::Memory,
            },
            relocated_bytes_max: Some(input.kept + free_capacity + input.tolerance()),
        };
        (policy, self.effects(input, &policy))
    }

    fn update_pressure(&mut self, input: &Measurement, growth: u64) {
        let near = input.limit - input.part_of_reserve(LEFT_WHEN_NEAR);
        let left = if self.pressure == Pressure::Exhausted {
            LEFT_WHEN_RECOVERED
        } else {
            LEFT_WHEN_EXHAUSTED
        };
        self.accepted = input.used.min(self.accepted + growth).max(near);
        self.pressure = match input.used {
            used if used > input.limit - input.part_of_reserve(left) => Pressure::Exhausted,
            used if used > self.accepted => Pressure::Growing,
            used if used > near => Pressure::Steady,
            _ => Pressure::Low,
        };
    }

    /// Returns whether writes must wait for the release of compacted versions or buffers. Released
    /// versions leave gaps instead of shrinking the process, so writes stop before it is exhausted.
    fn awaits_release(&mut self, input: &Measurement) -> bool {
        let is_pinned = match self.pressure {
            Pressure::Low => false,
            Pressure::Steady | Pressure::Growing => input.has_too_much_pinned(),
            Pressure::Exhausted => input.pinned > input.tolerance(),
        };
        let (first, last) = self.stopped.unwrap_or((self.now, self.now));
        let last = if is_pinned { self.now } else { last };
        self.stopped = (is_pinned || self.pressure == Pressure::Exhausted).then_some((first, last));
        self.stopped.is_some()
            && self.now < (first + RELEASE_WAIT_MAX).min(last + RECOVERY_WAIT_MAX)
    }

    /// Returns whether writes of an ordinary size have long found no room. They would otherwise be
    /// rejected forever without an alarm.
    fn is_starved(&mut self, input: &Measurement, free: u64) -> bool {
        if let Some(bytes) =
            input.refused.filter(|&it| it <= COVERED_WRITE_BYTES * COPIES_PER_WRITE)
        {
            let (largest, first, _) = self.shortage.unwrap_or((bytes, self.now, self.now));
            let first = if input.pinned > input.tolerance() { self.now } else { first };
            self.shortage = Some((bytes.max(largest), first, self.now));
        }
        self.shortage.take_if(|(bytes, ..)| *bytes <= reservable(free));
        self.shortage.is_some_and(|(_, first, last)| last > first + RECOVERY_WAIT_MAX)
    }

    fn stall_seconds_max(&self, input: &Measurement) -> Option<u64> {
        match (self.pinned_since, self.pressure) {
            // The versions are then held by clients that do read, but slowly.
            (Some(since), _) if self.now >= since + Duration::from_secs(3) => Some(0),
            (Some(_), _) | (_, Pressure::Growing | Pressure::Exhausted) => Some(1),
            _ => input.has_waiting_responses.then_some(5),
        }
    }

    fn effects(&mut self, input: &Measurement, policy: &MemoryPolicy) -> Vec<MemoryEffect> {
        let (is_near, mut effects) = (policy.is_near_limit, Vec::new());
        if self.now >= self.returned_at + Duration::from_millis(if is_near { 100 } else { 500 }) {
            self.returned_at = self.now;
            effects.push(MemoryEffect::ReturnFreedMemory { is_urgent: is_near });
        }
        if self.pinned_since == Some(self.now) {
            effects.push(MemoryEffect::WarnOfPinnedVersions);
        }
        if self.is_defragmentation_due(input, policy.writes) {
            self.defragmented_at = Some(self.now);
            effects.push(MemoryEffect::Defragment);
        }
        if input.is_learner && is_near && input.data > capacity(input.limit) {
            effects.push(MemoryEffect::ExitLearner);
        }
        effects
    }

    /// Returns whether the process has entered the reserve with more than its versions, queues and
    /// sockets explain, or has stayed large after a deletion.
    fn is_defragmentation_due(&mut self, input: &Measurement, writes: WritePolicy) -> bool {
        let explained =
            input.data + input.pinned + input.sockets + input.part_of_reserve(FOR_PROGRAM);
        let is_urgent = self.pressure == Pressure::Exhausted && writes == WritePolicy::Hold;
        let interval = Duration::from_secs(if is_urgent { 5 } else { 120 });
        let mut is_due = input.used > explained.max(capacity(input.limit))
            && self.defragmented_at.is_none_or(|at| self.now > at + interval);
        self.freed += mem::replace(&mut self.size, input.size).saturating_sub(input.size);
        if self.freed > (input.size / 4).max(64 << 20) && !input.has_revisions_to_free {
            self.freed = 0;
            is_due |= input.used > input.size / 2 * 3 + (128 << 20) || input.has_oversized_files;
        }
        is_due
    }
}
