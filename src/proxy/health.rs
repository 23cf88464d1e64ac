//! Decides from the results of health checks whether an endpoint keeps its connections. Performs no
//! I/O; the caller supplies the time.
//!
//! A check also fails during an election, without a quorum, and when the machine that checks is slow.
//! Then the checks of all endpoints fail, and moving clients would not help. Connections are therefore
//! closed only if another endpoint is known to be better.

use std::time::Duration;

use tokio::time::Instant;

/// The pause between two checks of an endpoint.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The result of a check, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Ready,
    /// The endpoint accepts a new connection and closes it, as a member at its limit does. That says
    /// nothing about the connections that it has.
    Full,
    /// It responds that it cannot serve. It may still serve stale data.
    Unready,
    /// It does not respond in time, or cannot be reached.
    Silent,
    /// It must not be used, for example because it belongs to another cluster.
    Foreign,
}

/// What happens to the clients of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Keep,
    /// No endpoint is ready, but another responds. The requests that can be repeated move there.
    MoveRequests,
    CloseConnections,
}

/// The recent checks of an endpoint.
#[derive(Clone, Copy, Debug)]
pub struct History {
    pub health: Health,
    /// When `health` was found. `None` while it is only assumed.
    pub checked: Option<Instant>,
    /// The number of consecutive checks that it has passed.
    passes: u32,
    /// When the first of the consecutive checks ended that it has failed.
    failing_since: Option<Instant>,
}

impl History {
    pub fn assuming(health: Health) -> History {
        History { health, checked: None, passes: 0, failing_since: None }
    }

    /// Adds a result. A check that is overdue has the result [`Health::Silent`] before its own.
    pub fn record(&mut self, health: Health, now: Instant) {
        self.health = health;
        self.checked = Some(now);
        self.passes = if health == Health::Ready { self.passes.saturating_add(1) } else { 0 };
        self.failing_since = (health > Health::Full).then(|| self.failing_since.unwrap_or(now));
    }

    /// Judges the endpoint by its latest result. `others` may include the endpoint itself.
    pub fn verdict(&self, others: &[History]) -> Verdict {
        let (Some(since), Some(latest)) = (self.failing_since, self.checked) else {
            return Verdict::Keep;
        };
        if latest - since < CHECK_INTERVAL {
            return Verdict::Keep; // these are the results of a single check
        }
        let mut meanwhile = others.iter().filter(|other| other.checked > Some(since));
        // With a single pass, the first member to learn of a new leader would disconnect the others.
        if meanwhile.clone().any(|other| other.passes >= 2) {
            Verdict::CloseConnections
        } else if self.health == Health::Silent
            && meanwhile.any(|other| other.health == Health::Unready)
        {
            Verdict::MoveRequests
        } else {
            Verdict::Keep
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    /// Returns the last verdict on the first of two endpoints. Each character is 250 ms, and the
    /// initial of the result that a check has then.
    fn last_verdict(own: &str, other: &str) -> Verdict {
        let (start, mut verdict) = (Instant::now(), Keep);
        let mut histories = [History::assuming(Health::Ready); 2];
        for (step, (own, other)) in (0..).zip(own.chars().zip(other.chars())) {
            for (index, result) in [(1, other), (0, own)] {
                let health = match result {
                    'R' => Health::Ready,
                    'F' => Health::Full,
                    'U' => Health::Unready,
                    'S' => Health::Silent,
                    _ => continue,
                };
                histories[index].record(health, start + CHECK_INTERVAL / 2 * step);
                if index == 0 {
                    verdict = histories[0].verdict(&histories);
                }
            }
        }
        verdict
    }

    #[test]
    fn connections_are_closed_only_if_another_endpoint_is_better() {
        #[rustfmt::skip] // the two lines of a case are read in parallel
        let cases = [
            ("frozen",               "R.....S...S",
                                     "R.R.R.R.R.R", CloseConnections),
            ("cut off",              "R.U.U",
                                     "R.R.R", CloseConnections),
            ("one failure",          "R.....S",
                                     "R.R.R.R", Keep),
            ("one late failure",     "R.....SU",
                                     "R.R.R..R", Keep),
            ("always slow",          "R.....SR.....S",
                                     "R.R.R.R.R.R.R.", Keep),
            ("at its limit",         "R.F.F.F.F",
                                     "R.R.R.R.R", Keep),
            ("an election",          "R.....S...SSS",
                                     "R.R.....S...S", Keep),
            ("its end",              "R.....S...SSS",
                                     "R.....S...SR.", Keep),
            ("a frozen leader",      "R.....S...SSSS",
                                     "R.....S...SR.R", CloseConnections),
            ("an earlier pass",      "R...U.U",
                                     "R.R.R..", Keep),
            ("no quorum",            "R.U.U.U.U",
                                     "R.U.U.U.U", Keep),
            ("frozen without one",   "R.....S...S",
                                     "R.U.U.U.U.U", MoveRequests),
        ];
        for (name, own, other, expected) in cases {
            assert_eq!(last_verdict(own, other), expected, "{name}");
        }
    }
}
