//! Implements `--max-stale`: a member's own copy is accepted once no endpoint has had a leader.

use std::{
    cell::Cell,
    fmt,
    io::{self, Write as _},
    time::{Duration, Instant},
};

use tonic::metadata::{MetadataMap, MetadataValue};

/// What a member without a leader does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leaderless {
    /// It waits for a leader.
    Wait,
    /// It rejects the request.
    Reject,
    /// It serves its own copy if that is younger than this, and rejects the request otherwise. Unlike
    /// `Reject`, this also ends a request that is waiting when the leader is lost.
    ServeWithin(Duration),
}

impl Leaderless {
    pub fn reject_if(needs_leader: bool) -> Leaderless {
        if needs_leader { Leaderless::Reject } else { Leaderless::Wait }
    }

    pub fn add_to(self, metadata: &mut MetadataMap) {
        if self != Leaderless::Wait {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        if let Leaderless::ServeWithin(bound) = self {
            let seconds = bound.as_secs_f64().to_string().parse().expect("a number is ASCII");
            metadata.insert("callboard-max-stale", seconds);
        }
    }
}

/// Returns the age of a stale response.
pub(crate) fn age_in(metadata: &MetadataMap) -> Option<Duration> {
    metadata.get("callboard-stale")?.to_str().ok()?.parse().ok().map(Duration::from_secs)
}

/// The command's bound, and the state of its data. Changes of that state go to standard error.
#[derive(Clone, Debug)]
pub struct Staleness {
    bound: Option<Duration>,
    state: Cell<State>,
    last_age: Cell<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Current,
    /// Within the bound until this time.
    Stale(Instant),
    Expired,
}

impl Staleness {
    pub(crate) fn new(bound: Option<Duration>) -> Staleness {
        Staleness { bound, state: Cell::new(State::Current), last_age: Cell::default() }
    }

    /// Whether the latest data came from a member without a leader. It can be older than earlier data.
    pub fn is_stale(&self) -> bool {
        self.state.get() != State::Current
    }

    /// Returns the age that the latest response has reported; zero if it was current.
    pub fn last_age(&self) -> Duration {
        self.last_age.get()
    }

    /// Returns how to send a read, or `None` without `--max-stale`.
    pub(crate) fn mode(&self, is_last_resort: bool) -> Option<Leaderless> {
        let bound = self.bound?;
        Some(Leaderless::ServeWithin(if is_last_resort { bound } else { Duration::ZERO }))
    }

    /// Records a response, with its age if it is stale.
    pub(crate) fn served(&self, endpoint: &str, age: Option<Duration>) {
        let Some(bound) = self.bound else { return };
        self.last_age.set(age.unwrap_or_default());
        let stale = |age| State::Stale(Instant::now() + bound.saturating_sub(age));
        match (self.state.replace(age.map_or(State::Current, stale)), age) {
            (State::Current, None) | (State::Stale(_), Some(_)) => {}
            (_, None) => note(format_args!("the data is current again, from {endpoint}")),
            (_, Some(age)) => note(format_args!(
                "the data is stale: {endpoint} has no leader, and was current {age:?} ago"
            )),
        }
    }

    /// Records that a member without a leader has rejected a request despite the bound.
    pub(crate) fn rejected(&self, endpoint: &str) {
        if !matches!(self.state.get(), State::Stale(until) if Instant::now() < until)
            && self.state.replace(State::Expired) != State::Expired
        {
            note(format_args!("{endpoint} has no leader, and no data within --max-stale"));
        }
    }
}

fn note(message: fmt::Arguments<'_>) {
    _ = writeln!(io::stderr(), "callboard: {message}");
}
