//! The decisions of a deployment, as a state machine without a clock or I/O.
//!
//! 1. **Survey** the watchers. If the change may be reverted, wait briefly while another change is
//!    undecided, so that the previous values are accepted ones.
//! 2. **Plan** and **write**. If the response is lost, read the keys to find out what has happened.
//! 3. **Wait** for the verdict, and **verify** that it is about this change.
//! 4. After a failure or a signal, **restore** the previous values. If a later job has overwritten the
//!    change, **follow** that job: when it fails, it restores this job's values, which must go too.

mod contract;
mod restore;
mod roster;
#[cfg(test)]
mod tests;
mod text;

use std::{mem, ops::RangeInclusive, time::Duration};

use callboard_client::{
    error::{CommandError, ExitStatus},
    rpc::{FailureKind, server_error::ServerErrorKind},
};
use callboard_common::named_watchers::{ABSENCE_MAX, NamedWatcher};

pub use self::contract::{
    AppliedBy, Event, Inspection, Plan, PlanKind, Policy, Report, ReportQuery, Step,
};
use self::{
    restore::{Previous, Restore},
    roster::{Pace, Roster, Standing, is_undecided},
};
use crate::{
    cluster::delivery::{INTERVAL, count_watchers},
    keys::writer::conflict,
};

/// How long an undecided change may hold up the write without advancing.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long the write waits for another job to revert a rejected change.
const REVERT_TIME: Duration = Duration::from_secs(2);
/// How long an outage is waited out once the store may have the change.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// How long the command may continue after a signal. CI systems kill it a few seconds later.
const CANCEL_TIME: Duration = Duration::from_secs(6);

/// The step that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Survey,
    Plan,
    Write,
    /// Inspects the keys after a write has failed.
    Resolve,
    Wait,
    Verify,
    Restore,
}

/// The state of one deployment. All times are those since its start.
pub struct Procedure {
    policy: Policy,
    phase: Phase,
    now: Duration,
    /// When the step began that has just ended.
    step_began: Duration,
    /// When the next step is to begin.
    step_begins: Duration,
    /// When the current phase gives up.
    deadline: Duration,
    canceled: Option<Duration>,
    notes: Vec<String>,
    progress: String,
    roster: Roster,
    pace: Pace,
    /// The last usable report, and when it arrived.
    report: Option<(Report, Duration)>,
    /// Since when the surveys have shown a rejection.
    rejected_since: Option<Duration>,
    has_waited: bool,
    previous: Previous,
    plan: Plan,
    was_prompted: bool,
    /// When the first write began.
    write_began: Option<Duration>,
    /// The error of the last write.
    write_error: Option<CommandError>,
    /// Whether a write without a response may have been applied.
    is_uncertain: bool,
    /// The revision before the first transaction of a split change that has failed.
    split_after: Option<i64>,
    /// The revisions of the change. If the keys were already in that state, the range is empty and
    /// ends at the current revision.
    written: RangeInclusive<i64>,
    restore: Option<Restore>,
}

fn is_outage(error: &CommandError) -> bool {
    error.kind == Some(FailureKind::Outage)
}

fn is_denial(error: &CommandError) -> bool {
    error.server_error == Some(ServerErrorKind::PermissionDenied)
}

impl Procedure {
    /// Returns the procedure and its first step.
    pub fn start(policy: Policy) -> (Procedure, Step) {
        let procedure = Procedure {
            policy,
            phase: Phase::Survey,
            now: Duration::ZERO,
            step_began: Duration::ZERO,
            step_begins: Duration::ZERO,
            deadline: policy.timeout.max(PATIENCE),
            canceled: None,
            notes: Vec::new(),
            progress: "waiting for the watchers".to_owned(),
            roster: Roster::default(),
            pace: Pace::default(),
            report: None,
            rejected_since: None,
            has_waited: false,
            previous: Previous::Accepted,
            plan: Plan::default(),
            was_prompted: false,
            write_began: None,
            write_error: None,
            is_uncertain: false,
            split_after: None,
            written: 0..=0,
            restore: None,
        };
        (procedure, Step::Report(ReportQuery::default()))
    }

    /// Records a signal. The current step must still end with its event, which may be an outage.
    pub fn cancel(&mut self, now: Duration) {
        self.canceled.get_or_insert(now);
    }

    /// Returns when the step that was returned last is to begin.
    pub fn step_begins(&self) -> Duration {
        self.step_begins
    }

    /// Removes the messages for the user.
    pub fn take_notes(&mut self) -> Vec<String> {
        mem::take(&mut self.notes)
    }

    /// Says what the command is waiting for.
    pub fn progress(&self) -> &str {
        &self.progress
    }

    /// Returns the step that follows `event`.
    pub fn next(&mut self, now: Duration, event: Event) -> Step {
        self.step_began = mem::replace(&mut self.step_begins, now);
        self.now = now;
        match (self.phase, event) {
            (Phase::Restore, event) => self.continue_restore(event),
            (Phase::Survey | Phase::Plan, _) if self.canceled.is_some() => {
                self.give_up(CommandError::failure("canceled"))
            }
            (Phase::Survey, Event::Reported(report)) => self.surveyed(report),
            (_, Event::Reported(report)) => self.judge(report),
            (_, Event::Planned(plan)) => self.planned(plan),
            (_, Event::Reviewed(review)) => self.reviewed(review),
            (_, Event::Written(written)) => self.write_ended(written),
            (_, Event::Announced) => self.begin_wait(),
            (Phase::Resolve, Event::Inspected(keys)) => self.resolve(keys),
            (_, Event::Inspected(keys)) => self.verify(keys),
            (_, Event::Undone(_)) => unreachable!("only a restore undoes the change"),
        }
    }

    fn enter(&mut self, phase: Phase, step: Step) -> Step {
        self.phase = phase;
        step
    }

    /// Returns `step`, to begin after a pause.
    fn later(&mut self, step: Step) -> Step {
        self.step_begins = self.now + INTERVAL;
        step
    }

    fn has_time(&self, deadline: Duration) -> bool {
        self.now < deadline && self.canceled.is_none_or(|at| self.now < at + CANCEL_TIME)
    }

    fn survey(&mut self) -> Step {
        self.phase = Phase::Survey;
        self.later(Step::Report(ReportQuery::default()))
    }

    fn surveyed(&mut self, report: Result<Report, CommandError>) -> Step {
        let report = match report {
            Ok(report) => report,
            Err(_) if self.report.is_some() && self.has_time(self.deadline) => {
                return self.survey();
            }
            Err(error) => {
                let is_unserved =
                    error.status == ExitStatus::BadConnection && self.report.is_none();
                let error = CommandError { status: ExitStatus::Error, ..error };
                return match (self.write_began, is_unserved) {
                    (Some(_), _) => self.give_up(error),
                    (None, true) => Step::Finish(Err(error.with_hint(
                        "nothing was written; --applied-by must reach a member, of 0.8.0 or later",
                    ))),
                    (None, false) => Step::Finish(Err(error
                        .with_hint("nothing was written, because the watchers cannot be listed"))),
                };
            }
        };
        let (now, named) = (self.now, &report.named);
        self.roster.survey(&(self.step_began..now), &report);
        self.pace.observe(now, &report);
        self.rejected_since = (named.rejected > 0).then(|| self.rejected_since.unwrap_or(now));
        // An edited file is no sign of another job.
        let is_busy = |watcher: &&NamedWatcher| {
            is_undecided(watcher) && (watcher.pending_reason.is_none() || watcher.lock.is_some())
        };
        let busy: Vec<_> = named.watchers.iter().filter(is_busy).collect();
        let may_hide_some = self.roster.may_lack_watchers(now)
            && !matches!(self.policy.applied_by, AppliedBy::Count(count) if named.applied >= count);
        let is_settled = match self.rejected_since {
            Some(since) => now >= since + REVERT_TIME,
            None => (busy.is_empty() && !may_hide_some) || !self.is_patient(),
        };
        self.previous = match (named.rejected, busy.len()) {
            (0, 0) => Previous::Accepted,
            (0, _) => Previous::Unconfirmed(text::names(&busy)),
            _ => Previous::Rejected,
        };
        let waits = self.policy.reverts && !is_settled && now < self.deadline;
        if waits && named.rejected == 0 && !mem::replace(&mut self.has_waited, true) {
            let who = if busy.is_empty() {
                "the watchers of a member that is missing or has restarted".to_owned()
            } else {
                text::names(&busy)
            };
            self.notes.push(format!("waiting for {who} to decide on the current values"));
        }
        let rewrites = named.rejected > 0;
        self.report = Some((report, now));
        if waits { self.survey() } else { self.enter(Phase::Plan, Step::Plan { rewrites }) }
    }

    /// Whether another change may still hold up this one.
    fn is_patient(&self) -> bool {
        self.policy.reverts && self.now < self.deadline.min(self.pace.last_advance() + PATIENCE)
    }

    fn planned(&mut self, plan: Result<Plan, CommandError>) -> Step {
        self.plan = match plan {
            Ok(plan) => plan,
            Err(error) if is_outage(&error) && self.has_time(self.deadline) => {
                return self.survey();
            }
            Err(error) if self.write_began.is_some() => return self.give_up(error),
            Err(error) => return Step::Finish(Err(error)),
        };
        let Some((report, _)) = &self.report else { return Step::Review };
        // Another job has written since the survey.
        if self.plan.newest > report.revision && self.is_patient() {
            return self.survey();
        }
        if self.previous == Previous::Rejected {
            let next = match self.plan.kind {
                PlanKind::Rewrite => "\nwriting them again, so that the watchers retry them",
                _ if self.policy.reverts => "\nif this change fails, a revert is no recovery",
                _ => "",
            };
            let rejections = text::rejections("the current values are rejected", &report.named);
            self.notes.push(rejections + next);
        }
        Step::Review
    }

    fn reviewed(&mut self, review: Result<bool, CommandError>) -> Step {
        self.was_prompted = match review {
            Ok(was_prompted) => was_prompted,
            Err(error) if is_outage(&error) && self.has_time(self.deadline) => {
                return self.survey();
            }
            Err(error) => return Step::Finish(Err(error)),
        };
        // After a long prompt, the first report about the change says who is there.
        if self.report.as_ref().is_some_and(|(_, at)| self.now > *at + ABSENCE_MAX) {
            self.roster = Roster::default();
        }
        if self.write_began.is_none() {
            self.write_began = Some(self.now);
            self.deadline = self.now + self.policy.timeout.max(OUTAGE_MAX);
        }
        if self.plan.kind != PlanKind::Nothing {
            return self.enter(Phase::Write, Step::Write);
        }
        self.set_written(self.plan.revision + 1..=self.plan.revision);
        self.begin_wait()
    }

    fn write_ended(&mut self, written: Result<RangeInclusive<i64>, CommandError>) -> Step {
        let error = match written {
            Ok(written) => {
                // A member may have lower limits than the one that the plan was made for.
                if self.plan.kind == PlanKind::Atomic && written.start() < written.end() {
                    self.plan.kind = PlanKind::Split;
                }
                return self.announce(written);
            }
            Err(error) => error,
        };
        if is_outage(&error) && !mem::replace(&mut self.is_uncertain, true) {
            let cause = &error.message;
            self.notes.push(format!("the write has failed ({cause}); checking if it was applied"));
        }
        if self.plan.kind == PlanKind::Split {
            self.split_after.get_or_insert(self.plan.revision);
        }
        self.write_error = Some(error);
        self.enter(Phase::Resolve, Step::Inspect)
    }

    /// Decides what has become of a write that has failed.
    fn resolve(&mut self, keys: Result<Inspection, CommandError>) -> Step {
        let is_repeatable = self.write_error.as_ref().is_some_and(is_outage);
        let has_time = self.has_time(self.deadline);
        let may_write = has_time && self.canceled.is_none();
        let is_split = self.plan.kind == PlanKind::Split;
        match keys {
            Err(error) if is_outage(&error) && has_time => return self.later(Step::Inspect),
            Ok(keys) if is_split && keys.overwritten.is_empty() => {
                return self.announce(keys.revision..=keys.revision);
            }
            Ok(Inspection { written_at: Some(revision), .. }) if self.is_uncertain && !is_split => {
                return self.announce(revision..=revision);
            }
            // The user has confirmed a change of other values than the store has now.
            Ok(keys) if !keys.is_untouched && may_write && !self.was_prompted => {
                // The conditions of the earlier write no longer hold.
                self.is_uncertain &= is_split;
                return self.survey();
            }
            // If the first write is still on its way, its conditions let only one of the two succeed.
            Ok(Inspection { is_untouched: true, .. }) | Err(_) if is_repeatable && may_write => {
                self.phase = Phase::Write;
                return self.later(Step::Write);
            }
            _ => {}
        }
        let error = self.write_error.take().unwrap_or_else(|| CommandError::failure("canceled"));
        Step::Finish(Err(error))
    }

    /// Fails before a write is known to have succeeded.
    fn give_up(&self, error: CommandError) -> Step {
        Step::Finish(Err(error.with_hint(if self.is_uncertain || self.split_after.is_some() {
            "keys may have been written; check, or run the command again"
        } else {
            "nothing was written"
        })))
    }

    fn set_written(&mut self, written: RangeInclusive<i64>) {
        let first = self.split_after.map_or(*written.start(), |revision| revision + 1);
        self.written = first..=*written.end();
    }

    fn announce(&mut self, written: RangeInclusive<i64>) -> Step {
        self.set_written(written);
        self.enter(Phase::Wait, Step::Announce(*self.written.end()))
    }

    fn begin_wait(&mut self) -> Step {
        self.deadline = self.now + self.policy.timeout;
        self.pace = Pace::default();
        self.report = None;
        if self.canceled.is_some() {
            return self.fail_for_signal();
        }
        let step = self.report_on_change();
        self.enter(Phase::Wait, step)
    }

    fn report_on_change(&self) -> Step {
        Step::Report(ReportQuery {
            revision: Some(*self.written.end()),
            changed_after: (!self.written.is_empty()).then(|| self.written.start() - 1),
            waited: Some(self.step_begins.saturating_sub(self.write_began.unwrap_or_default())),
        })
    }

    fn standing(&self, report: &Report) -> Standing {
        let written = self.write_began.unwrap_or_default();
        self.roster.standing(self.now, written, self.policy.applied_by, report.named.applied)
    }

    /// Decides on a report about the change.
    fn judge(&mut self, report: Result<Report, CommandError>) -> Step {
        if self.canceled.is_some() {
            return self.fail_for_signal();
        }
        let revision = *self.written.end();
        // No error ends the wait, because a single member can be the cause.
        let report = match report {
            Ok(report) if report.revision >= revision => report,
            Ok(report) => {
                let problem = format!("the member has only reached revision {}", report.revision);
                return self.keep_waiting(self.now < self.deadline, Some(problem));
            }
            Err(error) => return self.keep_waiting(self.now < self.deadline, Some(error.message)),
        };
        let named = &report.named;
        if named.rejected > 0 {
            let message = text::rejections(&format!("revision {revision} was rejected"), named);
            return self.fail(CommandError::failure(message));
        }
        self.roster.observe(&(self.step_began..self.now), &report);
        let expected = match self.policy.applied_by {
            AppliedBy::Count(count) => count,
            AppliedBy::All => {
                let undecided = named.watchers.iter().filter(|it| is_undecided(it)).count();
                (named.applied + undecided + self.roster.unlisted().count()).max(1)
            }
        };
        self.progress = text::progress(named, expected);
        if self.pace.observe(self.now, &report) {
            self.notes.push(self.progress.clone());
        }
        let standing = self.standing(&report);
        self.report = Some((report, self.now));
        match standing {
            Standing::Confirmed => self.enter(Phase::Verify, Step::Inspect),
            Standing::Probable => self.keep_waiting(true, None),
            // A report takes seconds while a member does not respond, and shows its beginning.
            Standing::Unconfirmed => self.keep_waiting(self.step_began < self.deadline, None),
        }
    }

    /// Requests another report, or else times out. `problem` says why the last one was unusable.
    fn keep_waiting(&mut self, has_time: bool, problem: Option<String>) -> Step {
        if has_time {
            self.step_begins = self.now + INTERVAL;
            let step = self.report_on_change();
            return self.enter(Phase::Wait, step);
        }
        let revision = self.written.end();
        let mut lines = vec![format!("timed out waiting for revision {revision} to be applied")];
        if let Some((report, _)) = &self.report {
            lines.extend(text::shortfall(report, self.policy.applied_by, self.roster.unlisted()));
            if self.pace.is_advancing(self.now) && report.named.watchers.iter().any(is_undecided) {
                lines.push("the rollout was still advancing; raise --timeout".to_owned());
            }
        }
        lines.extend(problem);
        self.fail(CommandError::failure(lines.join("\n")))
    }

    /// Checks that the watchers have not skipped the change, and confirmed one that has replaced it.
    fn verify(&mut self, keys: Result<Inspection, CommandError>) -> Step {
        let revision = *self.written.end();
        let skipped =
            || format!("the watchers may have applied that change instead of revision {revision}");
        match keys {
            Ok(keys) if !keys.differing.is_empty() => {
                self.fail(conflict(&keys.differing).with_hint(skipped()))
            }
            Ok(keys) if keys.newest <= revision => self.succeed(),
            // The user may write the key, but not read it.
            Err(error) if is_denial(&error) => self.succeed(),
            _ if self.canceled.is_some() => self.fail_for_signal(),
            // The same values have been written again, so a verdict on them is as good.
            Ok(keys) if self.now < self.deadline => {
                self.written = *self.written.start()..=keys.newest;
                self.keep_waiting(true, None)
            }
            Ok(_) => {
                let error = CommandError::failure("the keys keep being written by another client");
                self.fail(error.with_hint(skipped()))
            }
            Err(_) if self.now < self.deadline + ABSENCE_MAX => self.later(Step::Inspect),
            Err(error) => {
                self.fail(error.with_hint("cannot check that the keys still have the change"))
            }
        }
    }

    fn succeed(&mut self) -> Step {
        if let Some((report, _)) = &self.report {
            let (revision, who) = (self.written.end(), count_watchers(report.named.applied));
            self.notes.extend(text::gaps(report));
            self.notes.push(format!("revision {revision} has been applied by {who}"));
            self.notes.extend(text::still_pending(&report.named));
        }
        Step::Finish(Ok(()))
    }

    fn fail_for_signal(&mut self) -> Step {
        let revision = self.written.end();
        self.fail(CommandError::failure(format!(
            "canceled before revision {revision} was confirmed"
        )))
    }

    /// Ends a deployment whose change is in the store. Every such failure has the exit status 1.
    fn fail(&mut self, error: CommandError) -> Step {
        let error = CommandError { status: ExitStatus::Error, ..error };
        let hint = if !self.policy.reverts {
            "the store has the change nevertheless".to_owned()
        } else if matches!(self.plan.kind, PlanKind::Nothing | PlanKind::Rewrite) {
            "not reverted, because this command has changed nothing".to_owned()
        } else if self.plan.kind == PlanKind::Split {
            let before = self.written.start() - 1;
            format!("not reverted, because the change was split; use `revert` with --to {before}")
        } else {
            return self.begin_restore(error);
        };
        Step::Finish(Err(error.with_hint(hint)))
    }
}
