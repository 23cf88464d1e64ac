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
    confirmed: Mutex<Option<Moment>>,
    is_stale: watch::Sender<bool>,
}

impl Freshness {
    /// Records that the published state has every write that was acknowledged before `moment`.
    pub fn confirm(&self, moment: Moment) {
        *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner) = Some(moment);
    }

    /// Returns the last such moment, if one is known.
    pub fn confirmed(&self) -> Option<Moment> {
        *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_stale(&self, is_stale: bool) {
        self.is_stale.send_if_modified(|was| std::mem::replace(was, is_stale) != is_stale);
    }

    /// Whether the member was cut off for longer than a failover takes, and has not caught up since.
    pub fn is_stale(&self) -> bool {
        *self.is_stale.borrow()
    }

    /// Completes when [`Self::is_stale`] differs from `was_stale`.
    pub async fn changed(&self, was_stale: bool) {
        _ = self.is_stale.subscribe().wait_for(|&is_stale| is_stale != was_stale).await;
    }
}
