//! Throttles repeated password failures per user and address. The delay grows with each failure.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use sha2::{Digest as _, Sha256};

/// The number of failures allowed without a delay, to tolerate typos.
const FREE_FAILURES: u32 = 10;
const DELAY_MAX: Duration = Duration::from_secs(60);
/// How long failures are remembered.
const FAILURES_TTL: Duration = Duration::from_secs(300);
/// The maximum number of tracked user and address pairs. Beyond it, the entry with the oldest
/// failure is evicted.
const ENTRIES_MAX: usize = 4096;

/// Identifies the user and source address of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptKey([u8; 32]);

impl AttemptKey {
    /// Creates the key. It is a digest, because user names may be long.
    pub fn of(remote: Option<IpAddr>, user: &str) -> AttemptKey {
        let remote = remote.map_or_default(|ip| ip.to_string());
        AttemptKey(Sha256::digest(format!("{remote} {user}")).into())
    }
}

#[derive(Clone, Copy)]
struct Failures {
    count: u32,
    last: Instant,
}

impl Failures {
    fn delay(self) -> Duration {
        match self.count.checked_sub(FREE_FAILURES) {
            None => Duration::ZERO,
            Some(excess) => Duration::from_secs(1 << excess.min(16)).min(DELAY_MAX),
        }
    }
}

/// The failures per user and address.
#[derive(Default)]
pub struct Throttle(BTreeMap<AttemptKey, Failures>);

impl Throttle {
    /// Whether another password may be tried now.
    pub fn may_try(&self, attempt: AttemptKey, now: Instant) -> bool {
        self.0
            .get(&attempt)
            .is_none_or(|failures| now.saturating_duration_since(failures.last) >= failures.delay())
    }

    /// Records a wrong password.
    pub fn failed(&mut self, attempt: AttemptKey, now: Instant) {
        if self.0.len() >= ENTRIES_MAX && !self.0.contains_key(&attempt) {
            self.0
                .retain(|_, failures| now.saturating_duration_since(failures.last) < FAILURES_TTL);
            let oldest = self.0.iter().min_by_key(|(_, failures)| failures.last);
            if let Some(oldest) = oldest.map(|(attempt, _)| *attempt)
                && self.0.len() >= ENTRIES_MAX
            {
                self.0.remove(&oldest);
            }
        }
        let failures = self.0.entry(attempt).or_insert(Failures { count: 0, last: now });
        if now.saturating_duration_since(failures.last) >= FAILURES_TTL {
            failures.count = 0;
        }
        failures.count = failures.count.saturating_add(1);
        failures.last = now;
    }

    /// Records a correct password, which clears the failures.
    pub fn succeeded(&mut self, attempt: AttemptKey) {
        self.0.remove(&attempt);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_with_each_failure() {
        let mut throttle = Throttle::default();
        let attempt = AttemptKey::of(None, "ann");
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let mut now = Instant::now();
        for _ in 0..FREE_FAILURES {
            assert!(throttle.may_try(attempt, now));
            throttle.failed(attempt, now);
        }
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert!(!throttle.may_try(attempt, now));
            now += Duration::from_secs(seconds);
            assert!(throttle.may_try(attempt, now), "after {seconds} s");
            throttle.failed(attempt, now);
        }
        assert!(throttle.may_try(AttemptKey::of(None, "bob"), now));
        assert!(throttle.may_try(AttemptKey::of("::1".parse().ok(), "ann"), now));
        now += FAILURES_TTL;
        throttle.failed(attempt, now);
        assert!(throttle.may_try(attempt, now));
        for number in 0..2 * ENTRIES_MAX {
            throttle.failed(AttemptKey::of(None, &number.to_string()), now);
        }
        assert!(throttle.0.len() <= ENTRIES_MAX);
        throttle.succeeded(attempt);
        assert!(throttle.may_try(attempt, now));
    }
}
