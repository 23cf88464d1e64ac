//! Decides when an instance reads its keys again.

use std::time::Duration;

/// The debounce interval: changes this close together count as one.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// The maximum debounce delay when changes keep arriving.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Changes that have not been read.
#[derive(Clone, Copy, Debug)]
struct Unread {
    first: Duration,
    last: Duration,
    may_be_restored: bool,
}

/// The changes and reads of an instance's keys.
#[derive(Debug)]
pub struct Reading {
    /// The changes since the last read began.
    unread: Option<Unread>,
    /// The read that is in progress: the changes that it covers, and the revision that it must reach.
    pending: Option<(Option<Unread>, i64)>,
    /// The keys that were last read are at least as new as this revision.
    current_until: i64,
    /// The revision of the last event.
    last_event: i64,
}

impl Reading {
    pub fn new(revision: i64) -> Reading {
        Reading { unread: None, pending: None, current_until: revision, last_event: 0 }
    }

    /// Records an event at `revision`, or an interruption of the watches.
    pub fn changed(&mut self, now: Duration, revision: Option<i64>) {
        let unread =
            self.unread.get_or_insert(Unread { first: now, last: now, may_be_restored: false });
        unread.last = now;
        unread.may_be_restored |= revision.is_none();
        self.last_event = revision.map_or(0, |revision| revision.max(self.last_event));
    }

    /// Begins a read if one is due, or if the keys are older than the revision `needed`. Returns the
    /// revision that a stale member must have reached.
    pub fn next(&mut self, now: Duration, needed: i64) -> Option<i64> {
        let is_due = self.deadline().is_some_and(|at| at <= now) || needed > self.current_until;
        if self.pending.is_some() || !is_due {
            return None;
        }
        self.pending = Some((self.unread.take(), needed));
        Some(needed.max(self.current_until).max(self.last_event))
    }

    /// Ends the read. Only a restore can make its revision lower than the needed one.
    pub fn finished(&mut self, revision: i64) {
        let (_, needed) = self.pending.take().unwrap_or_default();
        self.current_until = revision.max(needed);
    }

    /// Returns when the unread changes have settled.
    pub fn deadline(&self) -> Option<Duration> {
        self.unread.map(|unread| (unread.last + QUIET_TIME).min(unread.first + WAIT_MAX))
    }

    /// Returns the revision that the keys are known to have reached.
    pub fn current_until(&self) -> i64 {
        self.current_until
    }

    /// Whether the last event was in a revision after `from`, up to `to`.
    pub fn has_event_between(&self, from: i64, to: i64) -> bool {
        from < self.last_event && self.last_event <= to
    }

    /// Whether the keys may have changed since they were read.
    pub fn is_behind(&self) -> bool {
        self.changes().next().is_some()
    }

    /// Whether the revision of the keys may no longer identify a state.
    pub fn may_be_restored(&self) -> bool {
        self.changes().any(|changes| changes.may_be_restored)
    }

    fn changes(&self) -> impl Iterator<Item = Unread> {
        self.unread.into_iter().chain(self.pending.and_then(|(changes, _)| changes))
    }
}
