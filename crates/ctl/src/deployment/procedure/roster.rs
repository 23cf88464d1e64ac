//! Remembers the watchers across reports, and judges whether enough of them have applied a change.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use callboard_common::named_watchers::{ABSENCE_MAX, LockState, NamedWatcher, Verdict};

use super::contract::{AppliedBy, Report};

/// How long the watchers of a member take to return after its restart.
const RETURN_TIME: Duration = Duration::from_secs(4);
/// How long the watchers of a frozen member take to appear in a report. `run` and `render` give up on
/// a call after 13 seconds, and a report is 3 seconds old if it has waited for that member.
const MOVE_TIME: Duration = Duration::from_secs(16);

/// What the reports say about a change that nobody rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Confirmed,
    /// It will be confirmed within seconds, unless a watcher turns up that may or may not exist.
    Probable,
    Unconfirmed,
}

/// A watcher that `--applied-by all` waits for.
#[derive(Debug)]
struct Awaited {
    /// What the last report with this watcher has said.
    last: NamedWatcher,
    /// When its last request ended at the latest, in seconds on the procedure's clock.
    absent_since: Option<f64>,
    /// A time at which it was still there.
    seen: f64,
    is_listed: bool,
}

impl Awaited {
    fn new(request: &Range<Duration>, watcher: &NamedWatcher) -> Awaited {
        let absent_since = watcher.absent_seconds.map(|ago| request.end.as_secs_f64() - ago);
        let seen = request.start.as_secs_f64() - watcher.absent_seconds.unwrap_or(0.0);
        Awaited { last: watcher.clone(), absent_since, seen, is_listed: true }
    }

    fn has_applied(&self) -> bool {
        self.last.state == Verdict::Applied || self.last.had_applied
    }
}

/// The watchers of a change.
#[derive(Debug, Default)]
pub struct Roster {
    /// By name and user.
    awaited: BTreeMap<(String, String), Awaited>,
    /// Whether the watchers that appear after the write are awaited too. They may have been hidden,
    /// or replace one that has left without a verdict.
    awaits_newcomers: bool,
    /// Until when watchers that were there at the write may be missing from the reports.
    hidden_until: Option<Duration>,
    /// For each watcher that was stopped without a verdict, until when its replacement is expected.
    vacancies: Vec<Duration>,
    has_survey: bool,
    has_verdicts: bool,
}

/// Whether a watcher is running, for all that is known.
fn is_there(watcher: &NamedWatcher) -> bool {
    watcher.absent_seconds.is_none_or(|seconds| seconds < watcher.absent_seconds_max())
}

/// Whether a watcher has yet to decide on the state of its keys, and is not in a long pause.
pub fn is_undecided(watcher: &NamedWatcher) -> bool {
    let is_active = watcher.absent_seconds.is_none_or(|ago| ago < ABSENCE_MAX.as_secs_f64());
    watcher.state == Verdict::Pending && !watcher.had_applied && is_active
}

fn identity(watcher: &NamedWatcher) -> (String, String) {
    (watcher.name.clone(), watcher.user.clone())
}

impl Roster {
    /// Records who is there before the write. The members have made the report during `request`.
    pub fn survey(&mut self, request: &Range<Duration>, report: &Report) {
        let now = request.end;
        let present = report.named.watchers.iter().filter(|watcher| is_there(watcher));
        let awaited = present.map(|watcher| {
            let NamedWatcher { name, user, absent_seconds, pause_seconds, .. } = watcher.clone();
            let pending = NamedWatcher {
                name,
                user,
                absent_seconds,
                pause_seconds,
                ..NamedWatcher::default()
            };
            (identity(watcher), Awaited::new(request, &pending))
        });
        self.awaited = awaited.collect();
        // The watchers of a failed member move to the others. To wait for that member instead would
        // revert every change while it is down.
        let moved = self.hidden_until.unwrap_or(now + MOVE_TIME);
        self.hidden_until =
            if report.missing_members().is_empty() { returned(now, report) } else { Some(moved) };
        self.awaits_newcomers = self.awaited.is_empty() || self.hidden_until.is_some();
        self.has_survey = true;
    }

    /// Whether a watcher may be running that the reports lack.
    pub fn may_lack_watchers(&self, now: Duration) -> bool {
        self.hidden_until.iter().chain(&self.vacancies).any(|until| now < *until)
    }

    /// Records a report about the change.
    pub fn observe(&mut self, request: &Range<Duration>, report: &Report) {
        if !self.has_survey {
            self.survey(request, report);
        }
        let (now, named) = (request.end, &report.named);
        // Without the member that a watcher uses, a report has what the others remember of earlier
        // visits, or of an earlier process with that name.
        let has_gap = !report.missing_members().is_empty()
            || named.restarted_seconds.is_some_and(|uptime| uptime < ABSENCE_MAX.as_secs_f64());
        let is_outdated = |watcher: &NamedWatcher, known: Option<&Awaited>| {
            let seen = Awaited::new(request, watcher).seen;
            has_gap && watcher.absent_seconds.is_some() && known.is_some_and(|it| seen < it.seen)
        };
        if self.hidden_until.is_some() && report.missing_members().is_empty() {
            self.hidden_until = returned(now, report);
        }
        self.vacancies.retain(|until| now < *until);
        for watcher in &named.stopped {
            if !is_outdated(watcher, self.awaited.get(&identity(watcher)))
                && let Some(stopped) = self.awaited.remove(&identity(watcher))
            {
                self.awaits_newcomers = true;
                self.vacancies.extend((!stopped.has_applied()).then_some(now + ABSENCE_MAX));
            }
        }
        // The report lists those last that have applied the change.
        let is_cut_in_applied = named.watchers.len() < named.total()
            && named.watchers.len() >= named.pending + named.rejected;
        for awaited in self.awaited.values_mut() {
            awaited.is_listed = false;
            awaited.last.had_applied |= is_cut_in_applied;
            self.awaits_newcomers |= !is_there(&awaited.last);
        }
        let is_open = self.awaits_newcomers || !self.has_verdicts;
        for watcher in &named.watchers {
            let known = self.awaited.get(&identity(watcher));
            let is_awaited = known.is_some() || (is_open && is_there(watcher));
            if is_awaited && !is_outdated(watcher, known) {
                let before = self.awaited.insert(identity(watcher), Awaited::new(request, watcher));
                if before.is_none() && !self.vacancies.is_empty() {
                    self.vacancies.remove(0);
                }
            }
        }
        self.has_verdicts = true;
    }

    /// Judges the last report that was observed, for a write that began at `written`.
    pub fn standing(
        &self,
        now: Duration,
        written: Duration,
        applied_by: AppliedBy,
        applied: usize,
    ) -> Standing {
        if let AppliedBy::Count(count) = applied_by {
            return if applied >= count { Standing::Confirmed } else { Standing::Unconfirmed };
        }
        let mut is_certain = !self.may_lack_watchers(now);
        for awaited in self.awaited.values().filter(|awaited| !awaited.has_applied()) {
            // One that has disappeared after the write may have crashed on the change.
            let Some(since) = awaited.absent_since.filter(|since| *since < written.as_secs_f64())
            else {
                return Standing::Unconfirmed;
            };
            let may_return = now.as_secs_f64() - since < awaited.last.absent_seconds_max();
            if may_return && awaited.last.pause_seconds.is_some() {
                return Standing::Unconfirmed;
            }
            is_certain &= !may_return;
        }
        match (applied, is_certain) {
            (0, _) => Standing::Unconfirmed,
            (_, true) => Standing::Confirmed,
            (_, false) => Standing::Probable,
        }
    }

    /// Returns the awaited watchers without a confirmation that the last report lacks.
    pub fn unlisted(&self) -> impl Iterator<Item = &NamedWatcher> {
        let unlisted = self.awaited.values().filter(|it| !it.is_listed && !it.has_applied());
        unlisted.map(|awaited| &awaited.last)
    }
}

/// Returns when the watchers of a member that has just restarted will be back.
fn returned(now: Duration, report: &Report) -> Option<Duration> {
    let uptime = Duration::try_from_secs_f64(report.named.restarted_seconds?).ok()?;
    RETURN_TIME.checked_sub(uptime).map(|rest| now + rest)
}

/// Notices whether a change is still spreading, as it does in a rolling restart.
#[derive(Debug, Default)]
pub struct Pace {
    /// The highest number of confirmations so far, and the last holders of locks. `None` before the
    /// first report.
    seen: Option<(usize, Vec<String>)>,
    /// When either last changed, or else the time of the first report.
    last_advance: Duration,
    /// The longest time between two advances. `None` if there was none.
    interval_max: Option<Duration>,
}

impl Pace {
    /// Records a report. Returns whether other watchers hold the locks than before.
    pub fn observe(&mut self, now: Duration, report: &Report) -> bool {
        let holders = report.named.watchers.iter().filter(|it| it.lock == Some(LockState::Holding));
        let mut holders: Vec<String> = holders.map(|watcher| watcher.name.clone()).collect();
        holders.sort();
        let Some((applied, known)) = &mut self.seen else {
            let has_holders = !holders.is_empty();
            self.seen = Some((report.named.applied, holders));
            self.last_advance = now;
            return has_holders;
        };
        let has_new_holder = holders.iter().any(|name| !known.contains(name));
        if has_new_holder || report.named.applied > *applied {
            let interval = now.saturating_sub(self.last_advance);
            self.interval_max = self.interval_max.max(Some(interval));
            self.last_advance = now;
            *applied = report.named.applied.max(*applied);
        }
        if has_new_holder {
            *known = holders;
        }
        has_new_holder
    }

    pub fn last_advance(&self) -> Duration {
        self.last_advance
    }

    /// Whether the next advance is not yet overdue.
    pub fn is_advancing(&self, now: Duration) -> bool {
        self.interval_max.is_some_and(|interval| now <= self.last_advance + 2 * interval)
    }
}
