//! The second phase of a deployment: the wait for the watchers' verdicts, and the bake.

use std::{mem, time::Duration};

use callboard_client::{error::CommandError, rpc::server_error::ServerErrorKind};
use callboard_common::{
    go_values::format_duration,
    named_watchers::{ABSENCE_MAX, RESPONSE_ABSENCE_MAX},
};

use super::{
    Inspection, Procedure, Report, ReportQuery, Step,
    awaited::{AwaitedWatchers, Pace, Standing, expected_count},
    text,
};
use crate::{
    cluster::{delivery::INTERVAL, watcher_text::count_watchers},
    keys::writer::conflict,
};

/// The longest that absent watchers can stop the timeout after an advance. A poller may pause before
/// it gets the change, and again before it reports on it.
const PAUSE_MAX: Duration = RESPONSE_ABSENCE_MAX.saturating_mul(2);

/// The state of the wait.
#[derive(Default)]
pub struct Wait {
    watchers: AwaitedWatchers,
    pace: Pace,
    /// When the wait times out, unless the change advances.
    deadline: Duration,
    /// The last usable report, and when it arrived.
    report: Option<(Report, Duration)>,
    /// When the bake ends. `None` until the change has been confirmed.
    baked: Option<Duration>,
    /// Whether the user has been told whom the timeout is stopped for.
    has_paused: bool,
}

impl Wait {
    /// Returns the last usable report.
    pub fn report(&self) -> Option<&Report> {
        self.report.as_ref().map(|(report, _)| report)
    }
}

impl Procedure {
    pub(super) fn begin_wait(&mut self) -> Step {
        let deadline = self.now + self.policy.timeout;
        self.wait = Wait { deadline, pace: Pace::new(self.now), ..Wait::default() };
        self.interruption().unwrap_or_else(|| self.report_step())
    }

    /// Ends the wait after a signal, or if the trial can no longer be accepted.
    fn interruption(&mut self) -> Option<Step> {
        let event = if self.canceled.is_some() {
            "canceled"
        } else if self.is_overwritten {
            "a key was modified concurrently"
        } else if self.trial_end.is_some() {
            "the trial has ended"
        } else {
            return None;
        };
        let message = format!("{event} before revision {} was confirmed", self.written.end());
        Some(self.fail(CommandError::failure(message)))
    }

    fn report_step(&self) -> Step {
        Step::Report(ReportQuery {
            revision: *self.written.end(),
            changed_after: (!self.written.is_empty()).then(|| self.written.start() - 1),
            waited: self.step_begins.saturating_sub(self.write_began.unwrap_or_default()),
        })
    }

    /// Decides on a report about the change.
    pub(super) fn judge(&mut self, report: Result<Report, CommandError>) -> Step {
        if let Some(step) = self.interruption() {
            return step;
        }
        let (revision, now, deadline) = (*self.written.end(), self.now, self.wait.deadline);
        // No error ends the wait, because a single member can be the cause.
        let report = match report {
            Ok(report) if report.revision >= revision => report,
            Ok(report) => {
                let problem = format!("the member has only reached revision {}", report.revision);
                return self.keep_waiting(now < deadline, Some(problem));
            }
            Err(error) => return self.keep_waiting(now < deadline, Some(error.message)),
        };
        let named = &report.named;
        if named.rejected > 0 {
            let message = text::rejections(&format!("revision {revision} was rejected"), named);
            return self.fail(CommandError::failure(message));
        }
        let (wait, bakes) = (&mut self.wait, !self.policy.bake.is_zero());
        wait.watchers.observe(now, self.write_began.unwrap_or_default(), bakes, &report);
        let (crashed, unhealthy) = (wait.watchers.crashed(now), wait.watchers.unhealthy());
        let failures = [(crashed, "vanished"), (unhealthy, "failed a health check")];
        if let Some((who, what)) = failures.iter().find(|(who, _)| bakes && !who.is_empty()) {
            let message = format!("{} has {what} after revision {revision}", text::names(who));
            return self.fail(CommandError::failure(message));
        }
        let standing = wait.watchers.standing(now, self.policy.applied_by, bakes, &report);
        self.track_progress(&report, standing);
        self.wait.report = Some((report, now));
        if standing != Standing::Confirmed {
            // A report takes seconds while a member does not respond, and shows its beginning.
            return self.keep_waiting(self.step_began < self.wait.deadline, None);
        }
        let baked = self.bake_end();
        if !bakes || (baked <= self.step_began && self.wait.watchers.has_settled_since(baked)) {
            return Step::Inspect;
        }
        let problem =
            "a watcher has not finished its health check, or its try of a later change".to_owned();
        self.keep_waiting(self.step_began < self.wait.deadline, Some(problem))
    }

    /// Moves the deadline if the change has advanced, or if the job waits for absent watchers.
    fn track_progress(&mut self, report: &Report, standing: Standing) {
        let (wait, now, timeout) = (&mut self.wait, self.now, self.policy.timeout);
        self.progress =
            text::progress(&report.named, expected_count(self.policy.applied_by, report));
        if wait.pace.observe(now, &report.named) {
            self.notes.push(self.progress.clone());
        }
        let advanced = wait.pace.last_advance().max(wait.baked.unwrap_or_default());
        wait.deadline = wait.deadline.max(advanced + timeout);
        if standing == Standing::Paused {
            let last_report = wait.report.as_ref().map_or(self.step_began, |(_, at)| *at);
            wait.deadline = (wait.deadline + now.saturating_sub(last_report))
                .min(advanced + timeout + PAUSE_MAX);
            if let Some(note) = text::long_absences(report)
                && !mem::replace(&mut wait.has_paused, true)
            {
                self.notes.push(note);
            }
        }
    }

    /// Returns the end of the bake, which begins with the first call.
    fn bake_end(&mut self) -> Duration {
        let bake = self.policy.bake;
        if self.wait.baked.is_none() && !bake.is_zero() {
            self.notes.push(format!("{}; baking for {}", self.progress, format_duration(bake)));
            self.wait.deadline = self.now + bake + self.policy.timeout;
        }
        *self.wait.baked.get_or_insert(self.now + bake)
    }

    /// Requests another report, or else times out. `problem` says why the last one was unusable.
    fn keep_waiting(&mut self, has_time: bool, problem: Option<String>) -> Step {
        if has_time {
            self.step_begins = self.now + INTERVAL;
            return self.report_step();
        }
        let revision = self.written.end();
        let mut lines = vec![format!("timed out waiting for revision {revision} to be applied")];
        if let Some(report) = self.wait.report() {
            let unlisted = self.wait.watchers.unlisted(self.now);
            lines.extend(text::shortfall(report, self.policy.applied_by, unlisted));
        }
        lines.extend(problem);
        self.fail(CommandError::failure(lines.join("\n")))
    }

    /// Checks that the watchers have not skipped the change, and confirmed one that has replaced it.
    pub(super) fn verify(&mut self, keys: Result<Inspection, CommandError>) -> Step {
        if let Some(step) = self.interruption() {
            return step;
        }
        let (revision, deadline) = (*self.written.end(), self.wait.deadline);
        let skipped =
            || format!("the watchers may have applied that change instead of revision {revision}");
        match keys {
            Ok(keys) if !keys.differing.is_empty() => {
                self.fail(conflict(&keys.differing).with_hint(skipped()))
            }
            Ok(keys) if keys.newest <= revision => self.succeed(),
            // The user may write the key, but not read it.
            Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
                self.succeed()
            }
            // The same values have been written again, so a verdict on them is as good.
            Ok(keys) if self.now < deadline => {
                self.written = *self.written.start()..=keys.newest;
                self.keep_waiting(true, None)
            }
            Ok(_) => {
                let error = CommandError::failure("the keys keep being written by another client");
                self.fail(error.with_hint(skipped()))
            }
            Err(_) if self.now < deadline + ABSENCE_MAX => self.later(Step::Inspect),
            Err(error) => {
                self.fail(error.with_hint("cannot check that the keys still have the change"))
            }
        }
    }

    /// Tells the user who has applied the change.
    pub(super) fn note_success(&mut self) {
        if let Some((report, _)) = &self.wait.report {
            let (revision, who) = (self.written.end(), count_watchers(report.named.applied));
            self.notes.extend(text::gaps(report));
            self.notes.push(format!("revision {revision} has been applied by {who}"));
            self.notes.extend(text::still_pending(&report.named));
        }
    }
}
