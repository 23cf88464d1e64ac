//! The peer session state machine: decides when to connect, when to ping, when a connection is
//! considered broken, and what to report to RaftNode.
//!
//! Time is a duration since an arbitrary epoch, and randomness comes from a seed.

use std::time::Duration;

use crate::wire::peer_frame::PROGRESS_NONCE;

/// The minimum delay between attempts right after a disconnect.
const REDIAL_DELAY_MIN: Duration = Duration::from_millis(5);

/// The intervals and timeouts of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTimeouts {
    /// The initial reconnect delay. It doubles with each attempt.
    pub retry_min: Duration,
    /// The reconnect delay after a rejection. Other delays are at most ten times the initial one: a
    /// member that has lost its data may serve an empty store until a peer calls it.
    pub retry_max: Duration,
    /// The interval between pings.
    pub ping_interval: Duration,
    /// A connection is considered broken after this long without a response.
    pub silence_max: Duration,
}

impl SessionTimeouts {
    /// Returns the timeouts for a cluster with this heartbeat interval.
    pub fn for_heartbeat(heartbeat: Duration) -> SessionTimeouts {
        let ping_interval =
            (heartbeat * 5).clamp(Duration::from_millis(100), Duration::from_secs(2));
        SessionTimeouts {
            retry_min: Duration::from_millis(100),
            retry_max: Duration::from_secs(5),
            ping_interval,
            silence_max: ping_interval * 6,
        }
    }
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectFailure {
    /// The peer could not be reached, or the connection broke.
    Unreachable(String),
    /// Nothing is listening at the peer's URL.
    Refused(String),
    /// The peer rejected the connection.
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The response body.
        text: String,
    },
}

/// An event that the session handles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerInput {
    /// The peer has accepted the connection.
    Connected,
    /// A connection attempt failed, or the connection ended.
    Failed(ConnectFailure),
    /// Messages were dropped because there is no connection or its buffer is full.
    Dropped,
    /// All buffered messages have been written.
    Flushed,
    /// The peer responded to a ping.
    Pong {
        /// The nonce of the ping.
        nonce: u64,
    },
    /// Some time has passed.
    Tick,
}

/// An action for the peer's task to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEffect {
    /// Report lost messages to RaftNode.
    Unreachable,
    /// Report a refused connection to RaftNode.
    Refused,
    /// Report to RaftNode that the peer is still reading.
    Delivering,
    /// Send a ping.
    Ping {
        /// Echoed in the response.
        nonce: u64,
    },
    /// Close the connection because the peer is unresponsive.
    Close,
    /// Record that the peer has become responsive or unresponsive.
    Active(bool),
    /// Record the round-trip time of a ping.
    RoundTrip(Duration),
    /// Log a failure that differs from the last one.
    Warn(ConnectFailure),
    /// Stop the process: the peer reports that this member was removed.
    RejectedAsRemoved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connection {
    /// Disconnected. The next attempt is due at `dial_at`.
    Down { dial_at: Duration },
    /// Connected. The peer last responded at `heard`.
    Up { heard: Duration, ping_at: Duration },
}

/// The session with one peer, across reconnects.
#[derive(Debug)]
pub struct PeerSession {
    timeouts: SessionTimeouts,
    random: u64,
    connection: Connection,
    /// Connection attempts since the peer last responded.
    attempts: u32,
    /// Selects the URL. It stays the same for as long as that URL works.
    url_cursor: usize,
    /// When the last connection was established.
    connected_at: Duration,
    /// When a stable connection broke, until the peer accepts or refuses another.
    broke_at: Option<Duration>,
    /// Message loss has been reported to RaftNode.
    is_loss_reported: bool,
    /// The most recently logged failure.
    reason: Option<ConnectFailure>,
    /// The nonce and send time of the outstanding ping.
    ping: Option<(u64, Duration)>,
    nonce: u64,
}

impl PeerSession {
    /// Creates a disconnected session. The first attempt is due immediately.
    pub fn new(timeouts: SessionTimeouts, seed: u64) -> PeerSession {
        PeerSession {
            timeouts,
            random: seed,
            connection: Connection::Down { dial_at: Duration::ZERO },
            attempts: 0,
            url_cursor: 0,
            connected_at: Duration::ZERO,
            broke_at: None,
            is_loss_reported: false,
            reason: None,
            ping: None,
            nonce: 0,
        }
    }

    /// Returns when the next attempt is due; `None` while there is a connection.
    pub fn dial_at(&self) -> Option<Duration> {
        match self.connection {
            Connection::Down { dial_at } => Some(dial_at),
            Connection::Up { .. } => None,
        }
    }

    /// Returns when the next [`PeerInput::Tick`] is needed, unless a pong arrives first; `None` while
    /// there is no connection.
    pub fn tick_at(&self, now: Duration) -> Option<Duration> {
        let Connection::Up { heard, ping_at } = self.connection else { return None };
        let closes_at = heard + self.timeouts.silence_max;
        let is_ping_held_up = self.ping.is_some() && ping_at <= now;
        Some(if is_ping_held_up { closes_at } else { ping_at.min(closes_at) })
    }

    /// Returns which of the peer's `count` URLs to try next, in round-robin order.
    pub fn next_url(&self, count: usize) -> usize {
        self.url_cursor % count.max(1)
    }

    /// Makes the next attempt due immediately, because the peer's URLs changed or it connected to
    /// this member.
    pub fn retry_now(&mut self, now: Duration) {
        self.attempts = 0;
        if let Connection::Down { dial_at } = &mut self.connection {
            *dial_at = now;
        }
    }

    pub fn handle(&mut self, now: Duration, input: PeerInput) -> Vec<PeerEffect> {
        match (input, self.connection) {
            (PeerInput::Connected, _) => {
                self.connection = Connection::Up { heard: now, ping_at: now };
                (self.connected_at, self.broke_at) = (now, None);
                self.is_loss_reported = false;
                self.ping = None;
                self.tick(now)
            }
            (PeerInput::Failed(failure), before) => self.failed(now, failure, before),
            (PeerInput::Dropped, _) => self.report_loss().into_iter().collect(),
            (PeerInput::Flushed, Connection::Up { .. }) => {
                self.is_loss_reported = false;
                Vec::new()
            }
            (PeerInput::Pong { nonce: PROGRESS_NONCE }, Connection::Up { ping_at, .. }) => {
                self.connection = Connection::Up { heard: now, ping_at };
                vec![PeerEffect::Delivering]
            }
            (PeerInput::Pong { nonce }, Connection::Up { ping_at, .. }) => {
                let Some((_, sent)) = self.ping.take_if(|ping| ping.0 == nonce) else {
                    return Vec::new(); // stale or unknown nonce
                };
                self.connection = Connection::Up { heard: now, ping_at };
                // Reset only here, so that a peer that accepts streams and then drops them still
                // gets backoff.
                self.attempts = 0;
                self.reason = None;
                vec![PeerEffect::Active(true), PeerEffect::RoundTrip(now.saturating_sub(sent))]
            }
            (PeerInput::Tick, Connection::Up { .. }) => self.tick(now),
            (
                PeerInput::Tick | PeerInput::Flushed | PeerInput::Pong { .. },
                Connection::Down { .. },
            ) => Vec::new(),
        }
    }

    fn tick(&mut self, now: Duration) -> Vec<PeerEffect> {
        let Connection::Up { heard, ping_at } = self.connection else { return Vec::new() };
        if now.saturating_sub(heard) >= self.timeouts.silence_max {
            return vec![PeerEffect::Close];
        }
        if now < ping_at || self.ping.is_some() {
            return Vec::new(); // one at a time: the last has no response yet
        }
        self.nonce += 1;
        self.ping = Some((self.nonce, now));
        self.connection = Connection::Up { heard, ping_at: now + self.timeouts.ping_interval };
        vec![PeerEffect::Ping { nonce: self.nonce }]
    }

    fn failed(
        &mut self,
        now: Duration,
        failure: ConnectFailure,
        before: Connection,
    ) -> Vec<PeerEffect> {
        let mut effects = Vec::new();
        if let Connection::Up { heard, .. } = before {
            let was_stable = heard >= self.connected_at + self.timeouts.ping_interval;
            self.broke_at = was_stable.then_some(now);
            effects.push(PeerEffect::Active(false));
            self.is_loss_reported = false; // this is a new disconnect
        }
        effects.extend(self.report_loss());
        let delay = self.redial_delay(now, &failure, before).unwrap_or_else(|| {
            let delay = self.retry_delay(&failure);
            self.attempts = self.attempts.saturating_add(1);
            self.url_cursor = self.url_cursor.wrapping_add(1);
            delay
        });
        self.connection = Connection::Down { dial_at: now + delay };
        if matches!(failure, ConnectFailure::Refused(_)) {
            effects.push(PeerEffect::Refused);
        }
        if matches!(failure, ConnectFailure::Rejected { status: 410, .. }) {
            effects.push(PeerEffect::RejectedAsRemoved);
        }
        if self.reason.as_ref() != Some(&failure) {
            self.reason = Some(failure.clone());
            effects.push(PeerEffect::Warn(failure));
        }
        effects
    }

    fn report_loss(&mut self) -> Option<PeerEffect> {
        (!std::mem::replace(&mut self.is_loss_reported, true)).then_some(PeerEffect::Unreachable)
    }

    /// Returns the delay before the next attempt if a stable connection has just broken. An
    /// immediate attempt shows whether the peer has exited. It takes several, because an exiting
    /// process may close its listener last.
    fn redial_delay(
        &mut self,
        now: Duration,
        failure: &ConnectFailure,
        before: Connection,
    ) -> Option<Duration> {
        let elapsed = now.saturating_sub(self.broke_at?);
        if elapsed >= self.timeouts.retry_min || !matches!(failure, ConnectFailure::Unreachable(_))
        {
            self.broke_at = None;
            return None;
        }
        Some(match before {
            Connection::Up { .. } => Duration::ZERO,
            Connection::Down { .. } => elapsed.max(REDIAL_DELAY_MIN),
        })
    }

    /// Returns the delay before the next attempt, jittered to between half and all of the backoff
    /// step so that members that disconnected together do not redial in lockstep. A rejection gets
    /// the maximum delay.
    fn retry_delay(&mut self, failure: &ConnectFailure) -> Duration {
        let step = match failure {
            // 503: the peer is still bootstrapping.
            ConnectFailure::Unreachable(_)
            | ConnectFailure::Refused(_)
            | ConnectFailure::Rejected { status: 503, .. } => {
                let doubled = self.timeouts.retry_min.saturating_mul(1 << self.attempts.min(16));
                doubled.min(10 * self.timeouts.retry_min).min(self.timeouts.retry_max)
            }
            ConnectFailure::Rejected { .. } => self.timeouts.retry_max,
        };
        let half = step / 2;
        half + half.mul_f64(self.fraction())
    }

    /// Returns a random number between 0 and 1, using SplitMix64.
    fn fraction(&mut self) -> f64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: SessionTimeouts = SessionTimeouts {
        retry_min: Duration::from_millis(100),
        retry_max: Duration::from_secs(5),
        ping_interval: Duration::from_millis(500),
        silence_max: Duration::from_secs(3),
    };

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn lost() -> ConnectFailure {
        ConnectFailure::Unreachable("gone".to_owned())
    }

    fn rejected(status: u16) -> ConnectFailure {
        ConnectFailure::Rejected { status, text: "no".to_owned() }
    }

    #[test]
    fn a_peer_that_is_still_reading_is_not_disconnected() {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        assert_eq!(session.handle(ms(0), PeerInput::Connected), [PeerEffect::Ping { nonce: 1 }]);
        assert_eq!(
            session.handle(ms(2900), PeerInput::Pong { nonce: PROGRESS_NONCE }),
            [PeerEffect::Delivering]
        );
        assert_eq!(session.handle(ms(5800), PeerInput::Tick), []);
        assert_eq!(session.handle(ms(5900), PeerInput::Tick), [PeerEffect::Close]);
    }

    #[test]
    fn a_tick_is_needed_only_for_a_ping_or_a_timeout() {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        assert_eq!(session.tick_at(ms(0)), None);
        for (now, input, expected) in [
            (0, PeerInput::Connected, 500),
            (10, PeerInput::Pong { nonce: 1 }, 500),
            (500, PeerInput::Tick, 1000),
            (1000, PeerInput::Tick, 3010),
            (1200, PeerInput::Pong { nonce: 2 }, 1000),
        ] {
            session.handle(ms(now), input);
            assert_eq!(session.tick_at(ms(now)), Some(ms(expected)), "at {now}");
        }
    }

    #[test]
    fn delays_grow_and_urls_rotate() {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        assert_eq!((session.dial_at(), session.next_url(2)), (Some(ms(0)), 0));
        for (step, url) in [(100, 1), (200, 0), (400, 1), (800, 0), (1000, 1), (1000, 0)] {
            let now = session.dial_at().unwrap();
            session.handle(now, PeerInput::Failed(lost()));
            let wait = session.dial_at().unwrap().saturating_sub(now);
            assert!(wait >= ms(step) / 2 && wait <= ms(step), "{wait:?} of {step} ms");
            assert_eq!(session.next_url(2), url);
        }
        session.handle(ms(90_000), PeerInput::Connected);
        session.handle(ms(90_001), PeerInput::Pong { nonce: 1 });
        session.handle(ms(90_002), PeerInput::Failed(lost()));
        assert!(session.dial_at().unwrap() <= ms(90_102), "a response makes the delay short again");
        session.retry_now(ms(90_003));
        assert_eq!(session.dial_at(), Some(ms(90_003)));
    }

    #[test]
    fn a_connection_that_breaks_before_a_response_counts_as_an_attempt() {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        for _ in 0..10 {
            session.handle(ms(0), PeerInput::Connected);
            session.handle(ms(0), PeerInput::Failed(lost()));
        }
        assert!(session.dial_at().unwrap() >= ms(500));
    }

    /// Returns a session whose connection to its second URL broke at 1 s, after two pings.
    fn after_stable_connection() -> PeerSession {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        session.handle(ms(0), PeerInput::Failed(lost()));
        session.handle(ms(100), PeerInput::Connected);
        session.handle(ms(101), PeerInput::Pong { nonce: 1 });
        session.handle(ms(600), PeerInput::Tick);
        session.handle(ms(601), PeerInput::Pong { nonce: 2 });
        session.handle(ms(1000), PeerInput::Failed(lost()));
        session
    }

    #[test]
    fn a_stable_connection_is_redialed_immediately_before_the_backoff_begins() {
        let mut session = after_stable_connection();
        for at in [1000, 1005, 1010, 1020, 1040, 1080, 1160] {
            assert_eq!((session.dial_at(), session.next_url(2)), (Some(ms(at)), 1));
            session.handle(ms(at), PeerInput::Failed(lost()));
        }
        assert!((ms(1210)..=ms(1260)).contains(&session.dial_at().unwrap()));
        assert_eq!(session.next_url(2), 0);
    }

    #[test]
    fn a_refused_connection_is_reported_and_starts_the_backoff() {
        let mut session = after_stable_connection();
        let refused = ConnectFailure::Refused("closed".to_owned());
        let effects = session.handle(ms(1000), PeerInput::Failed(refused.clone()));
        assert_eq!(effects, [PeerEffect::Refused, PeerEffect::Warn(refused)]);
        assert!(session.dial_at().unwrap() >= ms(1050));
    }

    #[test]
    fn the_delay_depends_on_the_seed() {
        let wait = |seed| {
            let mut session = PeerSession::new(TIMEOUTS, seed);
            session.handle(ms(0), PeerInput::Failed(lost()));
            session.dial_at()
        };
        assert_ne!(wait(1), wait(2));
        assert_eq!(wait(1), wait(1));
    }

    #[test]
    fn each_loss_is_reported_once() {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        assert_eq!(session.handle(ms(0), PeerInput::Dropped), [PeerEffect::Unreachable]);
        assert_eq!(session.handle(ms(0), PeerInput::Dropped), []);
        assert_eq!(session.handle(ms(0), PeerInput::Failed(lost())), [PeerEffect::Warn(lost())]);
        assert_eq!(session.handle(ms(1), PeerInput::Connected), [PeerEffect::Ping { nonce: 1 }]);
        assert_eq!(session.handle(ms(2), PeerInput::Dropped), [PeerEffect::Unreachable]);
        assert_eq!(session.handle(ms(2), PeerInput::Dropped), []);
        assert_eq!(session.handle(ms(3), PeerInput::Flushed), []);
        assert_eq!(session.handle(ms(4), PeerInput::Dropped), [PeerEffect::Unreachable]);
        assert_eq!(
            session.handle(ms(5), PeerInput::Failed(lost())),
            [PeerEffect::Active(false), PeerEffect::Unreachable],
            "the same reason as before is not logged again"
        );
        assert_eq!(session.handle(ms(6), PeerInput::Dropped), []);
    }

    #[test]
    fn pings_measure_the_round_trip_and_silence_closes_the_connection() {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        assert_eq!(session.handle(ms(0), PeerInput::Connected), [PeerEffect::Ping { nonce: 1 }]);
        assert_eq!(session.handle(ms(3), PeerInput::Pong { nonce: 9 }), []);
        assert_eq!(
            session.handle(ms(4), PeerInput::Pong { nonce: 1 }),
            [PeerEffect::Active(true), PeerEffect::RoundTrip(ms(4))]
        );
        assert_eq!(session.handle(ms(5), PeerInput::Pong { nonce: 1 }), []);
        assert_eq!(session.handle(ms(499), PeerInput::Tick), []);
        assert_eq!(session.handle(ms(500), PeerInput::Tick), [PeerEffect::Ping { nonce: 2 }]);
        assert_eq!(session.handle(ms(1500), PeerInput::Tick), [], "one ping at a time");
        assert_eq!(session.handle(ms(3003), PeerInput::Tick), []);
        assert_eq!(session.handle(ms(3004), PeerInput::Tick), [PeerEffect::Close]);
    }

    #[test]
    fn a_rejection_is_logged_once_and_has_the_longest_delay() {
        let mut session = PeerSession::new(TIMEOUTS, 7);
        let table = [
            (rejected(412), vec![PeerEffect::Unreachable, PeerEffect::Warn(rejected(412))]),
            (rejected(412), vec![]),
            (rejected(403), vec![PeerEffect::Warn(rejected(403))]),
            (rejected(410), vec![PeerEffect::RejectedAsRemoved, PeerEffect::Warn(rejected(410))]),
        ];
        for (failure, expected) in table {
            assert_eq!(session.handle(ms(0), PeerInput::Failed(failure.clone())), expected);
            assert!(session.dial_at().unwrap() >= ms(2500), "{failure:?}");
        }
    }
}
