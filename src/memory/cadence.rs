//! Decides when the monitor may rest, and tells it of the traffic that ends a rest.
//!
//! The policy limits only what clients and peers send or request. While they do neither, a measurement
//! has no use, provided that their first byte causes one.

use std::{
    mem,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use tokio::sync::Notify;

use super::engine::{Measurement, MemoryPolicy, WritePolicy};

/// How long a process must be quiet before the monitor rests. The work of a request can start late.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// A process whose memory changes by this much between two measurements is not quiet.
const CHANGE_BYTES: u64 = 1 << 20;
/// A process with this much room in the first half of its memory cannot reach its limit during a rest.
const AMPLE_BYTES: u64 = 1 << 30;
/// The traffic that such a process may have between two measurements, and still be quiet.
const AMPLE_TRAFFIC_BYTES: u64 = 1 << 20;

/// Counts the bytes that clients and peers transfer, up to an allowance.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Negative once the allowance is exceeded.
    left: AtomicI64,
    exceeded: Notify,
}

impl Traffic {
    /// Counts `bytes`. Beyond the allowance it only reads, so busy threads do not contend.
    pub fn add(&self, bytes: usize) {
        let bytes = bytes as i64;
        if bytes > 0 && !self.is_exceeded() && self.left.fetch_sub(bytes, Relaxed) < bytes {
            self.exceeded.notify_one();
        }
    }

    /// Starts a new allowance. Returns whether the previous one was exceeded.
    pub(super) fn allow(&self, bytes: u64) -> bool {
        self.left.swap(bytes as i64, Relaxed) < 0
    }

    /// Waits until the allowance is exceeded.
    pub(super) async fn exceeded(&self) {
        while !self.is_exceeded() {
            self.exceeded.notified().await;
        }
    }

    fn is_exceeded(&self) -> bool {
        self.left.load(Relaxed) < 0
    }
}

/// Returns the traffic that needs no measurement after this one.
pub(super) fn traffic_allowance(input: &Measurement) -> u64 {
    let is_ample = input.used + AMPLE_BYTES <= input.limit.min(input.soft_limit) / 2;
    if is_ample { AMPLE_TRAFFIC_BYTES } else { 0 }
}

/// For how long the process has had no traffic, no change of its memory, and no restriction.
#[derive(Debug, Default)]
pub(super) struct QuietPeriod {
    length: Duration,
    used: u64,
}

impl QuietPeriod {
    /// Adds a measurement and its policy. Returns whether the monitor may rest.
    pub fn extend(
        &mut self,
        input: &Measurement,
        policy: &MemoryPolicy,
        had_traffic: bool,
    ) -> bool {
        let change = mem::replace(&mut self.used, input.used).abs_diff(input.used);
        let is_restricted = policy.writes != WritePolicy::Accept
            || policy.is_near_limit
            || policy.peer_bytes.is_some()
            || policy.clients_max.is_some()
            || policy.stall_max.is_some();
        let is_active = had_traffic || change >= CHANGE_BYTES || input.refused.is_some();
        self.length =
            if is_restricted || is_active { Duration::ZERO } else { self.length + input.elapsed };
        self.length >= QUIET_TIME
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::{super::engine::MemoryEngine, *};

    fn measurement(limit_mib: u64, used_mib: u64) -> Measurement {
        Measurement {
            elapsed: Duration::from_millis(100),
            limit: limit_mib << 20,
            soft_limit: limit_mib << 20,
            used: used_mib << 20,
            ..Measurement::default()
        }
    }

    #[test]
    fn the_first_byte_ends_a_rest_unless_memory_is_ample() {
        let slow = Measurement { soft_limit: 512 << 20, ..measurement(8192, 20) };
        for (input, unnoticed) in [
            (measurement(256, 20), 0),
            (measurement(2048, 20), 0),
            (measurement(8192, 3500), 0),
            (slow, 0),
            (measurement(8192, 20), 1 << 20),
        ] {
            let traffic = Traffic::default();
            traffic.add(1); // its notification is outdated by the new allowance
            assert!(traffic.allow(traffic_allowance(&input)));
            let mut exceeded = pin!(traffic.exceeded());
            traffic.add(unnoticed);
            assert_eq!(exceeded.as_mut().now_or_never(), None, "{input:?}");
            traffic.add(1);
            assert_eq!(exceeded.now_or_never(), Some(()), "{input:?}");
        }
    }

    #[test]
    fn only_a_quiet_second_with_room_allows_a_rest() {
        let idle = measurement(512, 20);
        for (input, had_traffic, may_rest) in [
            (idle, false, true),
            (idle, true, false),
            (measurement(512, 21), false, false),
            (Measurement { refused: Some(1), ..idle }, false, false),
            (Measurement { has_waiting_responses: true, ..idle }, false, false),
            (Measurement { has_too_many_versions: true, ..idle }, false, false),
            (measurement(24, 20), false, false),
        ] {
            let (mut engine, mut quiet) = (MemoryEngine::default(), QuietPeriod::default());
            let mut extend = |input: &Measurement, had_traffic| {
                quiet.extend(input, &engine.handle(input).0, had_traffic)
            };
            assert_eq!((0..20).position(|_| extend(&idle, false)), Some(10));
            assert_eq!(extend(&input, had_traffic), may_rest, "{input:?}");
            assert_eq!(extend(&idle, false), may_rest, "{input:?}");
        }
    }
}
