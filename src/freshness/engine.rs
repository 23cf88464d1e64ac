//! Has the leader confirm this member's data every second, and derives the member's state.
//!
//! Only an applied read index is proof. A heartbeat may have been delayed, may come from a deposed
//! leader, and does not show that this member has caught up.

use std::time::Duration;

use super::state::{
    CUT_OFF_TIMEOUTS, Confirmation, Freshness,
    FreshnessState::{Behind, CatchingUp, Current, CutOff, Failover, Starting},
};
use crate::types::{Index, Moment};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The election timeouts that a probe may take before the member is behind.
const PROBE_TIMEOUTS: u32 = 5;
/// The election timeouts with a leader within which an ordinary startup is confirmed.
const STARTUP_TIMEOUTS: u32 = 2;

/// An event that RaftNode reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreshnessInput {
    Tick,
    LeaderFound,
    LeaderLost,
    /// The probe's read index has been applied and published.
    Confirmed(Index),
    ProbeFailed,
}

/// What RaftNode does for the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreshnessEffect {
    /// Request a read index, and report the outcome. At most one probe is in flight.
    Probe,
}

/// See the module documentation.
#[derive(Debug)]
pub struct FreshnessEngine {
    election_timeout: Duration,
    freshness: Freshness,
    has_leader: bool,
    /// When `has_leader` last changed.
    leader_changed: Moment,
    /// When the probe in flight was requested.
    probe: Option<Moment>,
    /// Whether any probe has succeeded since startup.
    was_confirmed: bool,
}

impl FreshnessEngine {
    /// Creates the engine of a member that has loaded its data. `stored` is the proof of its age.
    pub fn new(election_timeout: Duration, now: Moment, stored: Option<Confirmation>) -> Self {
        let lifetime = PROBE_INTERVAL + PROBE_TIMEOUTS * election_timeout;
        FreshnessEngine {
            election_timeout,
            freshness: Freshness { confirmation: stored, lifetime, ..Freshness::default() },
            has_leader: false,
            leader_changed: now,
            probe: None,
            was_confirmed: false,
        }
    }

    /// Returns the result as of the last input.
    pub fn freshness(&self) -> Freshness {
        self.freshness
    }

    pub fn handle(&mut self, now: Moment, input: FreshnessInput) -> Option<FreshnessEffect> {
        self.freshness = self.freshness.at(now);
        match input {
            FreshnessInput::Tick => {}
            FreshnessInput::LeaderFound | FreshnessInput::LeaderLost => {
                let has_leader = input == FreshnessInput::LeaderFound;
                if self.has_leader != has_leader {
                    (self.has_leader, self.leader_changed) = (has_leader, now);
                }
            }
            FreshnessInput::Confirmed(index) => self.confirm(index, now),
            FreshnessInput::ProbeFailed => {
                self.probe = None;
                return None; // the next tick retries, because a probe can fail immediately
            }
        }
        self.follow_leader(now);
        let is_current = self.freshness.state == Current;
        if is_current {
            self.freshness.last_current = Some(now);
        }
        let is_recent = self.freshness.confirmation.is_some_and(|it| it.age(now) < PROBE_INTERVAL);
        if !self.has_leader || self.probe.is_some() || (is_current && is_recent) {
            return None;
        }
        self.probe = Some(now);
        Some(FreshnessEffect::Probe)
    }

    fn confirm(&mut self, index: Index, now: Moment) {
        let Some(at) = self.probe.take() else { return };
        self.freshness.confirmation = Some(Confirmation { index, at, initial_age: Duration::ZERO });
        self.was_confirmed = true;
        // After a long wait, the member may be far behind again.
        if self.has_leader && now.since(at) < PROBE_TIMEOUTS * self.election_timeout {
            self.freshness.state = Current;
        } else if matches!(self.freshness.state, Starting | CatchingUp) {
            self.freshness.state = Behind;
        }
    }

    /// Makes the transitions that depend on the leader. Finding one never makes a member current.
    fn follow_leader(&mut self, now: Moment) {
        let elapsed = now.steady.0.saturating_sub(self.leader_changed.steady.0);
        let has_lasted =
            |timeouts: u32| Duration::from_nanos(elapsed) >= timeouts * self.election_timeout;
        self.freshness.state = match (self.freshness.state, self.has_leader) {
            (_, false) if has_lasted(CUT_OFF_TIMEOUTS) => CutOff,
            (Current, false) => Failover,
            (CutOff, true) if self.was_confirmed => Behind,
            (CutOff, true) => Starting,
            (Starting, true) if has_lasted(STARTUP_TIMEOUTS) => CatchingUp,
            (state, _) => state,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{
        FreshnessInput::{LeaderFound, LeaderLost, ProbeFailed, Tick},
        *,
    };
    use crate::{freshness::FreshnessState, types::UnixNanos};

    const CONFIRMED: FreshnessInput = FreshnessInput::Confirmed(Index(7));

    fn at(millis: u64) -> Moment {
        Moment { wall: UnixNanos(millis * 1_000_000), steady: UnixNanos(millis * 1_000_000) }
    }

    /// Each step has the time, the input, the expected state, and whether a probe is expected.
    fn run(steps: &[(u64, FreshnessInput, FreshnessState, bool)]) -> Freshness {
        let mut engine = FreshnessEngine::new(Duration::from_secs(1), at(0), None);
        for &(millis, input, state, probes) in steps {
            let effect = engine.handle(at(millis), input);
            assert_eq!(
                (engine.freshness().state, effect.is_some()),
                (state, probes),
                "at {millis}"
            );
        }
        engine.freshness()
    }

    #[test]
    fn only_a_confirmation_makes_a_member_current() {
        run(&[
            (100, Tick, Starting, false),
            (200, LeaderFound, Starting, true),
            (210, CONFIRMED, Current, false),
            (1100, Tick, Current, false),
            (1200, Tick, Current, true),
            (1210, CONFIRMED, Current, false),
            (1300, LeaderLost, Failover, false),
            (1400, LeaderFound, Failover, true),
            (1500, CONFIRMED, Current, false),
            (2000, LeaderLost, Failover, false),
            (4900, Tick, Failover, false),
            (5000, Tick, CutOff, false),
            (5100, LeaderFound, Behind, true),
            (5200, ProbeFailed, Behind, false),
            (5300, Tick, Behind, true),
            (5400, CONFIRMED, Current, false),
            (6300, Tick, Current, true),
            (11_300, Tick, Current, false),
            (11_400, Tick, Behind, false),
        ]);
    }

    #[test]
    fn a_late_confirmation_has_the_age_of_its_probe() {
        let freshness = run(&[
            (3000, Tick, CutOff, false),
            (4000, LeaderFound, Starting, true),
            (6000, Tick, CatchingUp, false),
            (7000, LeaderLost, CatchingUp, false),
            (8000, LeaderFound, CatchingUp, false),
            (60_000, CONFIRMED, Behind, true),
        ]);
        assert_eq!(freshness.confirmation.unwrap().age(at(61_000)), Duration::from_secs(57));
        assert!(freshness.is_outage_longer_than(Duration::MAX, at(61_000)));
    }

    #[test]
    fn a_pause_is_noticed_by_either_clock_without_an_input() {
        let freshness = run(&[(0, LeaderFound, Starting, true), (0, CONFIRMED, Current, false)]);
        for (wall, steady, state) in [(6000, 6000, Current), (7000, 0, Behind), (0, 7000, Behind)] {
            let now = Moment { wall: at(wall).wall, steady: at(steady).steady };
            assert_eq!(freshness.at(now).state, state);
            let is_outage = freshness.at(now).is_outage_longer_than(Duration::from_secs(1), now);
            assert_eq!(is_outage, state == Behind);
        }
    }
}
