//! The decisions for one read or poll with `max_stale`.

use std::time::Duration;

use super::{
    rules::{RequestKind, Rule},
    state::{Confirmation, Freshness, FreshnessState},
};
use crate::types::{Moment, Revision};

/// The member's copy is older than the request accepts, or its age is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooOld;

/// A request's bound on the age of its data, and what it was served.
#[derive(Clone, Copy, Debug)]
pub struct BoundedRead {
    bound: Duration,
    served: Option<Confirmation>,
    /// Whether any of its reads was stale. Unlike `served`, this lasts: a member that is current
    /// again may still lack what the client has seen elsewhere a moment ago.
    was_stale: bool,
}

impl BoundedRead {
    pub fn new(bound: Duration) -> BoundedRead {
        BoundedRead { bound, served: None, was_stale: false }
    }

    /// Returns the proof of the age that the response must report. `None` if it is not stale.
    pub fn served(&self) -> Option<Confirmation> {
        self.served
    }

    /// Returns how much longer the member's copy is within the bound. `None` if it is not.
    pub fn time_left(&self, freshness: &Freshness, now: Moment) -> Option<Duration> {
        self.bound.checked_sub(freshness.confirmation?.age(now)).filter(|left| !left.is_zero())
    }

    /// Returns what the request does in place of, or while it waits for, a read index.
    pub fn rule(&self, freshness: &Freshness, now: Moment) -> Rule {
        match self.time_left(freshness, now) {
            Some(_) => RequestKind::WithinBound.rule(freshness.state),
            None => RequestKind::BeyondBound.rule(freshness.state),
        }
    }

    /// Records that the member's copy is about to be served as stale.
    pub fn accept_copy(&mut self, freshness: &Freshness, now: Moment) -> Result<(), TooOld> {
        self.time_left(freshness, now).ok_or(TooOld)?;
        (self.served, self.was_stale) = (freshness.confirmation, true);
        Ok(())
    }

    /// Precedes a read that does not wait for the leader, such as that of a poll which has woken.
    pub fn check(&mut self, freshness: &Freshness, now: Moment) -> Result<(), TooOld> {
        if RequestKind::WithinBound.rule(freshness.state) == Rule::ServeCopy {
            return self.accept_copy(freshness, now);
        }
        self.served = None;
        Ok(())
    }

    /// Whether a poll must keep the state at `own` from a client that has the one at `known`. Only a
    /// linearizable read shows that the client's revision was lost in a restore.
    pub fn withholds(&self, own: Revision, known: Revision) -> bool {
        self.was_stale && own < known
    }

    /// Whether a poll that began to wait in the state `from` ends early, so that its client learns
    /// that the data is stale, too old, or current again.
    pub fn ends_poll(&self, from: FreshnessState, freshness: &Freshness, now: Moment) -> bool {
        match freshness.state {
            FreshnessState::Current => self.was_stale || from != FreshnessState::Current,
            FreshnessState::Failover => false,
            _ => !from.is_stale() || self.time_left(freshness, now).is_none(),
        }
    }
}
