//! Remembers the watchers across reports, and judges whether enough of them have applied a change.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use callboard_common::named_watchers::{
    ABSENCE_MAX, AbsenceKind, LockState, NamedWatcher, NamedWatchers, Verdict,
};

use super::contract::{AppliedBy, Report};

/// What the reports say about a change that nobody rejects. The later variant prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    Confirmed,
    /// A verdict is missing, and the timeout runs.
    Unconfirmed,
    /// A watcher is absent but still counts, so the timeout does not run.
    Paused,
}

/// A watcher that a deployment waits for.
#[derive(Debug)]
struct Awaited {
    /// What the last report with this watcher has said.
    last: NamedWatcher,
    /// When it no longer counts, unless it returns. `None` if it has a request open.
    expires: Option<Duration>,
    has_applied: bool,
    /// Whether it may have been running after the write, and so may have crashed on the change.
    has_met_change: bool,
    /// Whether it was waiting for its lock, and so had not tried the change.
    is_waiting: bool,
    /// Whether one of its processes has vanished since the write, and has been replaced.
    was_killed: bool,
    /// Whether its health check has failed since its confirmation, even if only between two reports.
    was_unhealthy: bool,
    failed_checks: u64,
    /// When it last had neither a try of a later change in progress, nor an overdue health check.
    settled: Duration,
    is_listed: bool,
}

impl Awaited {
    fn is_gone(&self, now: Duration) -> bool {
        self.expires.is_some_and(|expires| now >= expires)
    }

    fn may_have_crashed(&self) -> bool {
        self.has_met_change && !self.is_waiting
    }

    /// Judges the watcher. During a bake, a confirmation counts only while the watcher is there.
    fn standing(&self, now: Duration, bakes: bool) -> Standing {
        let is_away = self.last.absence.is_some() && self.last.state != Verdict::Applied;
        if self.has_applied && !(bakes && is_away && self.has_met_change) {
            Standing::Confirmed
        } else if self.is_gone(now) {
            if self.may_have_crashed() { Standing::Unconfirmed } else { Standing::Confirmed }
        } else if self.expires.is_some() && (self.last.is_expected() || !self.has_met_change) {
            Standing::Paused
        } else {
            Standing::Unconfirmed
        }
    }
}

/// The watchers of a change.
#[derive(Debug, Default)]
pub struct AwaitedWatchers {
    /// By name and user.
    awaited: BTreeMap<(String, String), Awaited>,
    /// Whether a report has listed all watchers that were there at the write.
    is_complete: bool,
    /// Whether later watchers are awaited too, because they may replace one that has left without a
    /// verdict.
    awaits_newcomers: bool,
    /// Until when such a replacement is expected.
    vacant_until: Duration,
    /// The watchers that have applied the change in any of their processes.
    confirmed: BTreeSet<(String, String)>,
    /// The watchers that have been stopped, so that each makes only one vacancy.
    stopped: BTreeSet<(String, String)>,
}

/// Whether a watcher is running, and has yet to decide on the state of its keys.
pub fn is_undecided(watcher: &NamedWatcher) -> bool {
    watcher.state == Verdict::Pending && !watcher.had_applied && watcher.is_there()
}

/// Returns how many watchers must apply the change.
pub fn expected_count(applied_by: AppliedBy, report: &Report) -> usize {
    let AppliedBy::Count(count) = applied_by else {
        let undecided = report.named.watchers.iter().filter(|it| is_undecided(it));
        return (report.named.applied + undecided.count()).max(1);
    };
    count
}

fn identity(watcher: &NamedWatcher) -> (String, String) {
    (watcher.name.clone(), watcher.user.clone())
}

fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

impl AwaitedWatchers {
    /// Records a report that has arrived `now`, about a write that began at `written`. With
    /// `bakes`, a watcher that restarts must confirm the change again.
    pub fn observe(&mut self, now: Duration, written: Duration, bakes: bool, report: &Report) {
        let named = &report.named;
        let is_after_write = |seconds: f64| duration(seconds) <= now.saturating_sub(written);
        for watcher in &named.stopped {
            let known = self.awaited.remove(&identity(watcher));
            let has_applied = watcher.had_applied || known.is_some_and(|it| it.has_applied);
            let ago = watcher.absent_seconds.unwrap_or(0.0);
            let is_vacancy = (bakes || !has_applied) && is_after_write(ago);
            if self.stopped.insert(identity(watcher)) && is_vacancy {
                self.awaits_newcomers = true;
                let rest = ABSENCE_MAX.saturating_sub(duration(ago));
                self.vacant_until = self.vacant_until.max(now + rest);
            }
        }
        // The report lists those last that have applied the change.
        let is_cut_in_applied = named.watchers.len() < named.total()
            && named.watchers.len() >= named.pending + named.rejected;
        for awaited in self.awaited.values_mut() {
            awaited.is_listed = false;
            awaited.has_applied |= is_cut_in_applied;
            self.awaits_newcomers |= awaited.is_gone(now) && !awaited.has_applied;
        }
        let is_open = bakes || self.awaits_newcomers || !self.is_complete;
        for watcher in &named.watchers {
            let known = self.awaited.get(&identity(watcher));
            if known.is_none()
                && !(is_open
                    && (watcher.is_there() || watcher.absent_seconds.is_some_and(is_after_write)))
            {
                continue;
            }
            // The other members remember only the name of such a watcher, and not its verdict.
            let is_remembered = watcher.absence == Some(AbsenceKind::MemberUnavailable);
            let rest = |ago: f64| watcher.absence_max().saturating_sub(duration(ago));
            let earlier = known.filter(|it| it.has_applied);
            let is_trying = watcher.is_busy && watcher.lock != Some(LockState::Waiting);
            let awaited = Awaited {
                was_unhealthy: earlier.is_some_and(|it| watcher.failed_checks > it.failed_checks),
                failed_checks: known
                    .filter(|_| is_remembered)
                    .map_or(watcher.failed_checks, |it| it.failed_checks),
                settled: if is_trying {
                    known.map_or(Duration::ZERO, |it| it.settled)
                } else {
                    now
                },
                expires: watcher.absent_seconds.map(|ago| now + rest(ago)),
                has_applied: watcher.state == Verdict::Applied
                    || watcher.had_applied
                    || known.is_some_and(|it| it.has_applied && is_remembered),
                has_met_change: watcher.absent_seconds.is_none_or(is_after_write)
                    || known.is_some_and(|it| it.has_met_change),
                is_waiting: watcher.lock == Some(LockState::Waiting)
                    || known.is_some_and(|it| it.is_waiting && is_remembered),
                was_killed: watcher.killed_seconds.is_some_and(is_after_write),
                last: watcher.clone(),
                is_listed: true,
            };
            self.confirmed.extend(awaited.has_applied.then(|| identity(watcher)));
            self.stopped.remove(&identity(watcher));
            self.awaited.insert(identity(watcher), awaited);
        }
        self.is_complete |= report.named.unknown_members.is_empty() && !self.awaited.is_empty();
    }

    /// Judges the last report that was observed.
    pub fn standing(
        &self,
        now: Duration,
        applied_by: AppliedBy,
        bakes: bool,
        report: &Report,
    ) -> Standing {
        let named = &report.named;
        let may_return = |it: &&NamedWatcher| it.state == Verdict::Pending && it.is_expected();
        let absent = named.watchers.iter().filter(may_return).count();
        let count = if let AppliedBy::Count(count) = applied_by { count } else { 1 };
        let of_count = match named.applied {
            applied if applied >= count => Standing::Confirmed,
            applied if applied + absent >= count => Standing::Paused,
            _ => Standing::Unconfirmed,
        };
        let is_all = applied_by == AppliedBy::All;
        let may_lack_some = now < self.vacant_until || !report.named.unknown_members.is_empty();
        let counts =
            |id, it: &Awaited| is_all || it.has_applied || (bakes && self.confirmed.contains(id));
        let awaited = self.awaited.iter().filter(|(id, awaited)| counts(*id, awaited));
        let standings = awaited.map(|(_, awaited)| awaited.standing(now, bakes));
        standings
            .chain((is_all && may_lack_some).then_some(Standing::Paused))
            .fold(of_count, Ord::max)
    }

    /// Returns the watchers whose process has ended without notice since the write.
    pub fn crashed(&self, now: Duration) -> Vec<&NamedWatcher> {
        let has_crashed =
            |it: &&Awaited| it.was_killed || (it.may_have_crashed() && it.is_gone(now));
        self.awaited.values().filter(has_crashed).map(|awaited| &awaited.last).collect()
    }

    /// Returns the watchers whose health check has failed since their confirmation.
    pub fn unhealthy(&self) -> Vec<&NamedWatcher> {
        self.awaited.values().filter(|it| it.was_unhealthy).map(|it| &it.last).collect()
    }

    /// Whether each watcher that has applied the change has been idle at some point since `time`. A try
    /// of a later change or an overdue health check hides whether this one still works.
    pub fn has_settled_since(&self, time: Duration) -> bool {
        let mut applied = self.awaited.values().filter(|it| it.has_applied && it.is_listed);
        applied.all(|awaited| awaited.settled >= time)
    }

    /// Returns the watchers that hold up the change, although the last report lacks them.
    pub fn unlisted(&self, now: Duration) -> impl Iterator<Item = &NamedWatcher> {
        let unlisted = self.awaited.values().filter(|awaited| !awaited.is_listed);
        let missing = unlisted.filter(move |it| it.standing(now, false) != Standing::Confirmed);
        missing.map(|awaited| &awaited.last)
    }
}

/// Notices when a change advances: when more watchers have applied it, or another has its turn.
#[derive(Debug, Default)]
pub struct Pace {
    /// The highest number of confirmations so far.
    applied: usize,
    /// The watchers that have held a lock.
    holders: BTreeSet<(String, String)>,
    last_advance: Duration,
}

impl Pace {
    pub fn new(now: Duration) -> Pace {
        Pace { last_advance: now, ..Pace::default() }
    }

    /// Records a report. Returns whether a watcher holds a lock for the first time.
    pub fn observe(&mut self, now: Duration, named: &NamedWatchers) -> bool {
        let count = self.holders.len();
        let holders = named.watchers.iter().filter(|it| it.lock == Some(LockState::Holding));
        self.holders.extend(holders.map(identity));
        let has_new_holder = self.holders.len() > count;
        if has_new_holder || named.applied > self.applied {
            self.last_advance = now;
            self.applied = named.applied.max(self.applied);
        }
        has_new_holder
    }

    /// Returns when the change has last advanced, or else when the wait began.
    pub fn last_advance(&self) -> Duration {
        self.last_advance
    }
}
