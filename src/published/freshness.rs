//! [`Freshness`] tells when this member last knew that its data was current.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use crate::{clock::wall_clock, types::UnixNanos};

/// A past moment, by two clocks: the wall clock can be set back, and the monotonic one stops while
/// the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    wall: UnixNanos,
    monotonic: Instant,
    /// The age when the clocks were read.
    initial_age: Duration,
}

impl Moment {
    /// Returns the moment `age` ago.
    pub fn ago(age: Duration) -> Moment {
        Moment { wall: wall_clock(), monotonic: Instant::now(), initial_age: age }
    }

    /// Returns the time since then, by the clock that has advanced further.
    pub fn age(self) -> Duration {
        let by_wall = Duration::from_nanos(wall_clock().0.saturating_sub(self.wall.0));
        self.initial_age + by_wall.max(self.monotonic.elapsed())
    }

    /// Returns the age in seconds, rounded up.
    pub fn age_seconds(self) -> u64 {
        self.age().as_secs() + 1
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Freshness {
    /// The last confirmation, and the age at which it leaves the member stale.
    confirmed: Mutex<Option<(Moment, Duration)>>,
    is_stale: watch::Sender<bool>,
}

impl Freshness {
    /// Records that the published state has every write that was acknowledged before `moment`. Without
    /// another confirmation, the member is stale when that is `lifetime` ago.
    pub fn confirm(&self, moment: Moment, lifetime: Duration) {
        *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner) = Some((moment, lifetime));
    }

    /// Returns the last such moment, if one is known.
    pub fn confirmed(&self) -> Option<Moment> {
        self.confirmation().map(|(moment, _)| moment)
    }

    fn confirmation(&self) -> Option<(Moment, Duration)> {
        *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_stale(&self, is_stale: bool) {
        self.is_stale.send_if_modified(|was| std::mem::replace(was, is_stale) != is_stale);
    }

    /// Whether the member was cut off for longer than a failover takes, and has not caught up since.
    pub fn is_stale(&self) -> bool {
        // After the process was paused, requests can come before any timer.
        if self.confirmation().is_some_and(|(moment, lifetime)| moment.age() > lifetime) {
            self.set_stale(true);
        }
        *self.is_stale.borrow()
    }

    /// Completes when [`Self::is_stale`] differs from `was_stale`.
    pub async fn changed(&self, was_stale: bool) {
        _ = self.is_stale.subscribe().wait_for(|&is_stale| is_stale != was_stale).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_confirmation_is_noticed_without_a_timer() {
        let is_stale = [1, 3].map(|hours| {
            let freshness = Freshness::default();
            freshness.confirm(Moment::ago(Duration::from_hours(hours)), Duration::from_hours(2));
            freshness.is_stale()
        });
        assert_eq!(is_stale, [false, true]);
    }
}
