//! Decides what each named watcher has done with a change, from its requests on all members.
//!
//! A watcher can have several loops, each for other keys and with its own fingerprint, and several
//! processes can run the same loop. Only the latest request of each process counts, and a watcher has
//! applied a change once all of its processes have, in all loops.
//!
//! Commands name their process. Pollers do not, so two of them are told apart only if their polls
//! have been open at the same time.

use std::{collections::BTreeMap, time::Duration};

use callboard_common::named_watchers::{
    ABSENCE_MAX, LockState, NamedWatcher, NamedWatchers, Verdict,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    confirmation::ProcessExit,
    table::{Entry, WatcherTable},
};
use crate::command::KeyRange;

/// Members compute their parts of a report at different moments, so ages that are closer than this
/// do not show which request came later.
const SKEW_SECONDS: f64 = 1.0;
const HIDDEN_REASON: &str =
    "the reason is hidden, because you may not read all keys of this watcher";

/// One request of a named watcher, and what it says about the change in question.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedRequest {
    /// Identifies the loop.
    fingerprint: u64,
    /// The time since the request began.
    age_seconds: f64,
    pub watcher: NamedWatcher,
    /// The keys whose values the reason may quote.
    pub quoted: Vec<KeyRange>,
    /// The ID of the process, and the number of the request in that process.
    process: Option<(u64, u64)>,
    is_stopped: bool,
    /// The time since the client's first request to this member.
    known_seconds: f64,
    /// The time since when the client has had a request open without interruption.
    present_seconds: f64,
    /// The time since the beginning and the end of the previous such period.
    earlier_presence: Option<(f64, f64)>,
}

impl NamedRequest {
    /// Describes an entry, if it has a name. `has_seen` says whether the state that the request names
    /// includes the change, and `is_affected` whether that has changed the watcher's keys. The latter
    /// is `None` if the report is about the current state rather than one change.
    pub fn new(
        entry: &Entry,
        has_seen: bool,
        is_affected: Option<bool>,
        now: Instant,
    ) -> Option<NamedRequest> {
        let Entry { watcher, ended } = entry;
        let confirmation = watcher.confirmation.as_ref()?;
        let (process, exit) = (confirmation.process.as_ref(), confirmation.exit());
        let age = |moment: Instant| (now - moment).as_secs_f64();
        let state = match confirmation.rejection {
            _ if !has_seen => Verdict::Pending,
            // An exit may have any cause, unless it follows the change in question.
            Some(_) if is_affected.unwrap_or(exit.is_none()) => Verdict::Rejected,
            None if exit.is_none() => Verdict::Applied,
            _ => Verdict::Pending,
        };
        let is_running = exit.is_none() && ended.is_none_or(|ended| now - ended < ABSENCE_MAX);
        let mut named = NamedWatcher {
            name: confirmation.name.clone(),
            user: watcher.client.user.clone(),
            member: String::new(),
            state,
            reason: confirmation.rejection.clone(),
            absent_seconds: ended.map(age),
            pending_reason: process.and_then(|process| process.pending_reason.clone()),
            lock: process.and_then(|process| process.lock).filter(|_| is_running),
            had_applied: false,
            pause_seconds: entry.expected_pause().map(|pause| pause.as_secs_f64()),
        };
        if exit == Some(ProcessExit::Crashed) && state == Verdict::Pending {
            named.pending_reason = named.reason.take();
            named.had_applied = has_seen;
        }
        let mut request = NamedRequest {
            fingerprint: watcher.name_fingerprint,
            age_seconds: age(watcher.started),
            watcher: named,
            quoted: Vec::new(),
            process: process.map(|process| (process.id, process.sequence)),
            is_stopped: exit == Some(ProcessExit::Stopped) && state == Verdict::Pending,
            known_seconds: age(watcher.created),
            present_seconds: age(watcher.present_since),
            earlier_presence: watcher.earlier_presence.map(|(from, to)| (age(from), age(to))),
        };
        if !entry.is_present(now) {
            request.discount_if_absent();
        }
        Some(request)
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

    fn has_verdict(&self) -> bool {
        self.watcher.state != Verdict::Pending || self.watcher.had_applied
    }

    fn absent_seconds(&self) -> f64 {
        self.watcher.absent_seconds.unwrap_or(0.0)
    }

    /// Whether this request counts instead of another one of the same loop. Neither names its process.
    fn supersedes(&self, other: &NamedRequest) -> bool {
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
    fn overlaps(&self, other: &NamedRequest) -> bool {
        let period = |request: &NamedRequest| {
            (request.present_seconds.max(request.age_seconds), request.absent_seconds())
        };
        let (other_from, other_to) = period(other);
        let mut periods = self.earlier_presence.into_iter().chain([period(self)]);
        periods.any(|(from, to)| from.min(other_from) - to.max(other_to) >= SKEW_SECONDS)
    }

    /// Sorts the request that keeps a watcher furthest from having applied the change first.
    fn severity(&self) -> (bool, Verdict, bool, Duration) {
        let absence = Duration::try_from_secs_f64(self.absent_seconds()).unwrap_or_default();
        (self.is_stopped, self.watcher.state, self.watcher.had_applied, absence)
    }
}

/// Counts each name once, and lists the first `limit`. A process that has disappeared within `wait`
/// may have crashed on the change.
pub fn combine(
    requests: impl IntoIterator<Item = NamedRequest>,
    limit: usize,
    wait: Duration,
) -> NamedWatchers {
    let mut loops = BTreeMap::<u64, Vec<NamedRequest>>::new();
    for request in requests {
        loops.entry(request.fingerprint).or_default().push(request);
    }
    let of_loop = |requests| worst_of(latest_of_each_process(requests), wait);
    let mut names: Vec<NamedRequest> = loops.into_values().filter_map(of_loop).collect();
    names.sort_by_cached_key(|request| {
        (request.watcher.name.clone(), request.watcher.user.clone(), request.severity())
    });
    names.dedup_by(|a, b| a.watcher.name == b.watcher.name && a.watcher.user == b.watcher.user);
    // A long queue must not displace the holder of the lock from the list.
    names.sort_by_key(|it| (it.watcher.state, it.watcher.lock != Some(LockState::Holding)));
    let mut named = NamedWatchers::default();
    for NamedRequest { watcher, is_stopped, .. } in names {
        match watcher.state {
            _ if is_stopped => {}
            Verdict::Rejected => named.rejected += 1,
            Verdict::Pending => named.pending += 1,
            Verdict::Applied => named.applied += 1,
        }
        let list = if is_stopped { &mut named.stopped } else { &mut named.watchers };
        if list.len() < limit {
            list.push(watcher);
        }
    }
    named
}

/// Selects among the requests of one loop.
fn latest_of_each_process(requests: Vec<NamedRequest>) -> Vec<NamedRequest> {
    let (mut processes, mut unknown) = (BTreeMap::<u64, NamedRequest>::new(), Vec::new());
    for request in requests {
        let Some((id, _)) = request.process else {
            unknown.push(request);
            continue;
        };
        let latest = processes.entry(id).or_insert_with(|| request.clone());
        let known_seconds = latest.known_seconds.max(request.known_seconds);
        if request.process > latest.process {
            *latest = request;
        }
        latest.known_seconds = known_seconds;
    }
    let later = |a: usize, b: usize| if unknown[b].supersedes(&unknown[a]) { b } else { a };
    if let Some(index) = (0..unknown.len()).reduce(later) {
        let latest = unknown.swap_remove(index);
        // The other request may be one that the same client has abandoned without the member's
        // knowledge, so it holds up the change only briefly.
        unknown.retain(|other| {
            latest.overlaps(other) && other.absent_seconds() < ABSENCE_MAX.as_secs_f64()
        });
        unknown.push(latest);
    }
    processes.into_values().chain(unknown).collect()
}

/// Returns the request that speaks for the processes of one loop.
fn worst_of(processes: Vec<NamedRequest>, wait: Duration) -> Option<NamedRequest> {
    // Returns the age of the youngest of some processes that has more to say than that it exists.
    let youngest = |is_included: fn(&NamedRequest) -> bool| {
        let decided = processes.iter().filter(|it| it.has_verdict() || it.is_stopped);
        decided.filter(|it| is_included(it)).map(process_age).reduce(f64::min)
    };
    let (of_all, of_identified) = (youngest(|_| true), youngest(|it| it.process.is_some()));
    let has_confirmation = processes.iter().any(|it| it.watcher.state == Verdict::Applied);
    let has_left = |request: &NamedRequest| {
        let Some(absent) = request.watcher.absent_seconds else { return request.is_stopped };
        let successor = if request.process.is_some() { of_all } else { of_identified };
        let is_replaced = successor.is_some_and(|age| age < absent);
        // The rejection of a process that exits and restarts stands until the next verdict.
        let is_forgotten = absent > wait.max(ABSENCE_MAX).as_secs_f64()
            && (request.watcher.state != Verdict::Rejected || has_confirmation);
        request.is_stopped || request.watcher.had_applied || is_replaced || is_forgotten
    };
    let (left, remaining): (Vec<_>, Vec<_>) = processes.into_iter().partition(has_left);
    let lock = remaining.iter().filter_map(|request| request.watcher.lock).max();
    let last_to_leave =
        left.into_iter().min_by(|a, b| a.absent_seconds().total_cmp(&b.absent_seconds()));
    let mut worst = remaining.into_iter().min_by_key(NamedRequest::severity).or(last_to_leave)?;
    worst.watcher.lock = lock;
    Some(worst)
}

/// Returns for how long the process of a request is known to have existed.
fn process_age(request: &NamedRequest) -> f64 {
    if request.process.is_some() { request.known_seconds } else { request.age_seconds }
}

/// Counts the named watchers of this member for the metrics. This needs no history, because a change
/// ends a watcher's request.
pub fn count(table: &WatcherTable) -> NamedWatchers {
    let (now, mut requests) = (Instant::now(), Vec::new());
    if table.has_had_names() {
        table.for_each(|entry| {
            requests.extend(NamedRequest::new(&entry, !entry.is_busy(), None, now));
        });
    }
    combine(requests, 0, Duration::ZERO)
}

#[cfg(test)]
mod tests;
