//! Judges one request of a named watcher.

use std::time::Duration;

use callboard_common::named_watchers::{
    ABSENCE_MAX, AbsenceKind, LockState, NamedWatcher, RESPONSE_ABSENCE_MAX, Verdict,
};
use serde::{Deserialize, Serialize};

use crate::{
    command::KeyRange,
    service::watchers::{
        confirmation::{Confirmation, ProcessExit},
        shared_identity::Polls,
    },
    types::Revision,
};

/// Members compute their parts of a report at different moments, so ages that are closer than this
/// do not show which request came later.
const SKEW_SECONDS: f64 = 1.0;
/// A command that is running repeats its `Confirm` call within this time.
const CONFIRM_GAP_MAX: Duration = Duration::from_secs(1);
const HIDDEN_REASON: &str =
    "the reason is hidden, because you may not read all keys of this watcher";

/// What a member has seen of a request. All times are those that have passed since.
#[derive(Clone, Copy, Debug)]
pub struct Sighting<'a> {
    pub confirmation: &'a Confirmation,
    pub user: &'a str,
    /// A hash that all requests of one watcher for the same keys share.
    pub identity_hash: u64,
    /// A hash of the client's address, if it is a poller.
    pub origin: Option<u64>,
    /// Its polls on this member, if it is a poller.
    pub polls: Option<Polls>,
    /// Whether the member has recently had a poll with the same name open for another address.
    pub is_name_shared: bool,
    /// The last revision that an earlier request has confirmed, if the member knows one.
    pub applied: Option<Revision>,
    /// The beginning of the request.
    pub started: Duration,
    /// The client's first request to this member.
    pub created: Duration,
    /// Since when the client has had a request open without interruption.
    pub present_since: Duration,
    /// The beginning and the end of the previous such period.
    pub earlier_presence: Option<(Duration, Duration)>,
    /// How and when the request has ended, if it has.
    pub ended: Option<(AbsenceKind, Duration)>,
}

/// One request of a named watcher, and what it says about the change in question.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NamedRequest {
    /// A hash that all requests of one watcher for the same keys share.
    #[serde(rename = "fingerprint")]
    pub(super) identity_hash: u64,
    /// A hash of the client's address, if it is a poller. Release 0.10.0 omits it.
    #[serde(default)]
    pub(super) origin: Option<u64>,
    /// See [`Sighting::polls`]. Release 0.10.0 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) polls: Option<Polls>,
    /// See [`Sighting::is_name_shared`]. Release 0.10.0 omits it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_name_shared: bool,
    /// The time since the request began.
    pub(super) age_seconds: f64,
    pub watcher: NamedWatcher,
    /// The keys whose values the reason may quote.
    pub quoted: Vec<KeyRange>,
    /// The ID of the process, and the number of the request in that process.
    pub(super) process: Option<(u64, u64)>,
    /// Whether the watcher has left without having tried a change that it has not reported on.
    pub(super) is_stopped: bool,
    /// The time since the client's first request to this member.
    pub(super) known_seconds: f64,
    /// The time since when the client has had a request open without interruption.
    pub(super) present_seconds: f64,
    /// The time since the beginning and the end of the previous such period.
    pub(super) earlier_presence: Option<(f64, f64)>,
}

impl NamedRequest {
    /// Judges a request. `has_seen` says whether the state that it names includes the change, and
    /// `is_affected` whether that has changed the watcher's keys. The latter is `None` if the report is
    /// about the current state rather than one change.
    pub fn new(sighting: Sighting<'_>, has_seen: bool, is_affected: Option<bool>) -> NamedRequest {
        let Sighting { confirmation, ended, .. } = sighting;
        let (process, exit) = (confirmation.process.as_ref(), confirmation.exit());
        // After its last request, a watcher is not expected back.
        let ended =
            ended.map(|(kind, ago)| (if exit.is_some() { AbsenceKind::Closed } else { kind }, ago));
        let has_failed = confirmation.has_failed_later();
        let state = match confirmation.rejection {
            _ if !has_seen => Verdict::Pending,
            // A later failure may have any cause, unless it follows the change in question.
            Some(_) if is_affected.unwrap_or(exit.is_none() && !has_failed) => Verdict::Rejected,
            None if exit.is_none() => Verdict::Applied,
            _ => Verdict::Pending,
        };
        let is_pending = state == Verdict::Pending;
        let lock = process.and_then(|process| process.lock);
        // One that is only cut off may yet get its turn, but a holder has lost the lock by then.
        let may_wait = |kind| kind != AbsenceKind::Closed && lock == Some(LockState::Waiting);
        let is_running =
            exit.is_none() && ended.is_none_or(|(kind, ago)| ago < ABSENCE_MAX || may_wait(kind));
        let has_died_waiting = !is_running && lock == Some(LockState::Waiting);
        let mut watcher = NamedWatcher {
            name: confirmation.name.clone(),
            user: sighting.user.to_owned(),
            state,
            reason: confirmation.rejection.clone(),
            absence: ended.map(|(kind, _)| kind),
            absent_seconds: ended.map(|(_, ago)| ago.as_secs_f64()),
            pending_reason: process.and_then(|process| process.pending_reason.clone()),
            lock: lock.filter(|_| is_running),
            queue: process.and_then(|process| process.queue.clone()).filter(|_| is_running),
            had_applied: has_seen && is_pending && (has_failed || confirmation.rejection.is_none()),
            is_busy: is_running && process.is_some_and(|process| process.is_busy),
            failed_checks: process.map_or(0, |process| process.failed_checks),
            applied_revision: sighting
                .applied
                .filter(|_| state == Verdict::Rejected)
                .map(|it| it.0),
            ..NamedWatcher::default()
        };
        if has_failed && is_pending {
            watcher.pending_reason = watcher.reason.take();
        }
        let seconds = |(from, to): (Duration, Duration)| (from.as_secs_f64(), to.as_secs_f64());
        let mut request = NamedRequest {
            identity_hash: sighting.identity_hash,
            origin: sighting.origin,
            polls: sighting.polls,
            is_name_shared: sighting.is_name_shared,
            age_seconds: sighting.started.as_secs_f64(),
            watcher,
            quoted: Vec::new(),
            process: process.map(|process| (process.id, process.sequence)),
            is_stopped: is_pending && (exit == Some(ProcessExit::Stopped) || has_died_waiting),
            known_seconds: sighting.created.as_secs_f64(),
            present_seconds: sighting.present_since.as_secs_f64(),
            earlier_presence: sighting.earlier_presence.map(seconds),
        };
        let is_expected = |(kind, ago): (AbsenceKind, Duration)| {
            kind == AbsenceKind::BetweenPolls && (process.is_none() || ago < CONFIRM_GAP_MAX)
        };
        if !ended.is_none_or(is_expected) {
            request.discount_if_absent();
        }
        request
    }

    /// Returns a request that shows only that a watcher was there a moment ago. It has the
    /// identity hash of a loop, and the ID of a process if the watcher has named one.
    pub fn of_name(name: String, user: String, identity_hash: u64, process: Option<u64>) -> Self {
        let watcher = NamedWatcher { name, user, ..NamedWatcher::default() };
        let process = process.map(|id| (id, 0));
        NamedRequest { identity_hash, watcher, process, ..NamedRequest::default() }
    }

    /// Returns the arguments of [`Self::of_name`], unless the watcher has left or closed its request.
    pub fn to_name(&self) -> Option<(&str, &str, u64, Option<u64>)> {
        let NamedWatcher { name, user, absence, .. } = &self.watcher;
        // A command closes its call to make the next one.
        let has_closed = *absence == Some(AbsenceKind::Closed)
            && self.absent_seconds() >= CONFIRM_GAP_MAX.as_secs_f64();
        (!self.is_stopped && !has_closed)
            .then(|| (&**name, &**user, self.identity_hash, self.process.map(|(id, _)| id)))
    }

    /// Removes all but the facts that the watcher exists, and when it was seen.
    #[must_use]
    pub fn without_verdict(self) -> NamedRequest {
        let NamedWatcher { name, user, absence, absent_seconds, .. } = self.watcher;
        let watcher = NamedWatcher { name, user, absence, absent_seconds, ..<_>::default() };
        NamedRequest { watcher, polls: None, ..self }
    }

    /// Returns what this request says after its member has not been heard from for `silence`. `None` once
    /// the watcher no longer counts.
    pub fn remembered(&self, silence: Duration) -> Option<NamedRequest> {
        let (mut request, seconds) = (self.clone(), silence.as_secs_f64());
        request.age_seconds += seconds;
        request.known_seconds += seconds;
        request.present_seconds += seconds;
        request.earlier_presence =
            self.earlier_presence.map(|(from, to)| (from + seconds, to + seconds));
        request.watcher.absent_seconds = Some(self.absent_seconds() + seconds);
        if self.watcher.absence != Some(AbsenceKind::Closed) {
            request.watcher.absence = Some(AbsenceKind::MemberUnavailable);
        }
        (request.absent_seconds() < RESPONSE_ABSENCE_MAX.as_secs_f64()).then_some(request)
    }

    /// Makes a confirmation pending unless its request is open.
    pub fn discount_if_absent(&mut self) {
        let watcher = &mut self.watcher;
        if watcher.state == Verdict::Applied && watcher.absent_seconds.is_some() {
            watcher.state = Verdict::Pending;
            watcher.had_applied = true;
        }
    }

    /// Hides the reasons from a user who may not read all keys of the watcher.
    pub fn protect_reason(&mut self, may_read: impl Fn(&KeyRange) -> bool) {
        if !self.quoted.iter().all(may_read) {
            for reason in self.watcher.reason.iter_mut().chain(&mut self.watcher.pending_reason) {
                HIDDEN_REASON.clone_into(reason);
            }
        }
    }

    pub(super) fn has_verdict(&self) -> bool {
        self.watcher.state != Verdict::Pending || self.watcher.had_applied
    }

    pub(super) fn absent_seconds(&self) -> f64 {
        self.watcher.absent_seconds.unwrap_or(0.0)
    }

    /// Whether this request counts instead of another one of the same loop. Neither names its process.
    pub(super) fn supersedes(&self, other: &NamedRequest) -> bool {
        let is_close = (self.age_seconds - other.age_seconds).abs() < SKEW_SECONDS;
        let rank = |request: &NamedRequest| {
            let is_open = request.watcher.absent_seconds.is_none();
            let is_rejecting = is_open && request.watcher.state == Verdict::Rejected;
            let progress = is_close.then_some((is_open, request.has_verdict()));
            (is_rejecting, progress, -request.age_seconds)
        };
        rank(self) > rank(other)
    }

    /// Whether the clients of two requests have had requests open at the same time.
    pub(super) fn overlaps(&self, other: &NamedRequest) -> bool {
        let period = |request: &NamedRequest| {
            (request.present_seconds.max(request.age_seconds), request.absent_seconds())
        };
        let (other_from, other_to) = period(other);
        let mut periods = self.earlier_presence.into_iter().chain([period(self)]);
        periods.any(|(from, to)| from.min(other_from) - to.max(other_to) >= SKEW_SECONDS)
    }

    /// Sorts the request that keeps a watcher furthest from having applied the change first.
    pub(super) fn severity(&self) -> (bool, Verdict, bool, Duration) {
        let absence = Duration::try_from_secs_f64(self.absent_seconds()).unwrap_or_default();
        (self.is_stopped, self.watcher.state, self.watcher.had_applied, absence)
    }
}
