//! What a member knows about the age of its data.

use std::time::Duration;

use crate::types::{Index, Moment};

/// As in etcd, a member is cut off after this many election timeouts without a leader.
pub const CUT_OFF_TIMEOUTS: u32 = 3;

/// How current a member's data is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FreshnessState {
    /// No leader has confirmed the data since startup, but one may be about to.
    #[default]
    Starting,
    /// The member has had a leader for a while, and has not caught up with it since startup.
    CatchingUp,
    /// The leader has recently confirmed the data.
    Current,
    /// The member was current, and has lost its leader. The next one has yet to confirm the data.
    Failover,
    /// The last confirmation is overdue, or precedes a period in which the member was cut off.
    Behind,
    /// There has been no leader for longer than a failover takes.
    CutOff,
}

impl FreshnessState {
    /// Whether clients that wait for changes are told that the data is stale. An ordinary failover
    /// does not disturb them.
    pub fn is_stale(self) -> bool {
        !matches!(self, FreshnessState::Current | FreshnessState::Failover)
    }
}

/// Proof that the log up to `index` has every write that was acknowledged before some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmation {
    pub index: Index,
    pub at: Moment,
    /// The age at that moment. It is zero unless the proof is from before a restart.
    pub initial_age: Duration,
}

impl Confirmation {
    /// Returns an upper bound for the age of a state that has applied `index`.
    pub fn age(self, now: Moment) -> Duration {
        self.initial_age + now.since(self.at)
    }

    /// Returns the age in seconds, rounded up.
    pub fn age_seconds(self, now: Moment) -> u64 {
        self.age(now).as_secs() + 1
    }
}

/// The published result of the engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    pub state: FreshnessState,
    /// The latest confirmation whose index is applied. `None` if the age is unknown.
    pub confirmation: Option<Confirmation>,
    /// The age at which that confirmation is overdue.
    pub lifetime: Duration,
    /// When the member was last seen in the state `Current`. `None` if it has not been since startup.
    pub last_current: Option<Moment>,
}

impl Freshness {
    /// Returns what this has become by `now`. After a pause of the process, requests can come
    /// before the engine's next input.
    #[must_use]
    pub fn at(mut self, now: Moment) -> Freshness {
        if !self.state.is_stale() && self.confirmation.is_some_and(|it| it.age(now) > self.lifetime)
        {
            self.state = FreshnessState::Behind;
        }
        self
    }

    /// Whether the member has not been current for longer than `limit`, or since its startup.
    pub fn is_outage_longer_than(&self, limit: Duration, now: Moment) -> bool {
        self.state != FreshnessState::Current
            && self.last_current.is_none_or(|at| now.since(at) > limit)
    }
}
