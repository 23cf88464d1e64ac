//! The decisions of a deployment's job, as a state machine without a clock or I/O. See
//! docs/internals/deployments.md.
//!
//! 1. **Plan** the change, and **write** it: plainly, or as a trial that replaces earlier ones.
//! 2. **Wait** for the verdicts and the bake, and **verify** that they are about this change.
//! 3. **End** the trial. The cluster does the revert, and says how the trial has ended.

mod awaited;
mod contract;
mod ending;
#[cfg(test)]
mod tests;
mod text;
mod waiting;
mod writing;

use std::{mem, ops::RangeInclusive, time::Duration};

use callboard_client::{
    error::CommandError,
    rpc::{
        FailureKind,
        api::callboardpb::{TrialResponse, TrialState},
    },
};

pub use self::contract::{
    AppliedBy, Event, Inspection, Plan, PlanKind, Policy, Report, ReportQuery, Step,
};
use self::{ending::Ending, waiting::Wait};
use crate::cluster::delivery::INTERVAL;

/// The pause between two renewals of a trial.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// If the first read takes longer than this, other jobs may have started and written since the start.
pub const LATE_START: Duration = Duration::from_secs(2);
/// How long an outage is waited out, at the write and at the end of the trial.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// How long the command may continue after a signal. CI systems kill it a few seconds later.
const CANCEL_TIME: Duration = Duration::from_secs(6);

/// The state of one deployment. All times are those since its start.
pub struct Procedure {
    policy: Policy,
    now: Duration,
    /// When the step began that has just ended.
    step_began: Duration,
    /// When the next step is to begin.
    step_begins: Duration,
    /// When the write gives up.
    write_deadline: Duration,
    canceled: Option<Duration>,
    notes: Vec<String>,
    progress: String,
    /// The report about the state before the change, if it has arrived in time.
    survey: Option<Report>,
    /// The revision of the store at the start. Later writes may be those of a newer job.
    since: Option<i64>,
    plan: Plan,
    was_prompted: bool,
    /// When the first write began.
    write_began: Option<Duration>,
    /// The error of a plain write whose effect is being looked up.
    write_error: Option<CommandError>,
    /// Whether a write without a response may have been applied.
    is_uncertain: bool,
    /// The revision before the first transaction of a split change that has failed.
    split_after: Option<i64>,
    /// The revisions of the change. If the keys were already in that state, the range is empty and
    /// ends at the current revision.
    written: RangeInclusive<i64>,
    /// Whether this job has a trial, or may have one.
    has_trial: bool,
    /// How that trial has ended, if a renewal has shown that.
    trial_end: Option<TrialResponse>,
    /// Whether a renewal has shown that a plain write has given a key another value.
    is_overwritten: bool,
    wait: Wait,
    ending: Option<Ending>,
}

fn is_outage(error: &CommandError) -> bool {
    error.kind == Some(FailureKind::Outage)
}

impl Procedure {
    /// Returns the procedure and its first step.
    pub fn start(policy: Policy) -> (Procedure, Step) {
        let procedure = Procedure {
            policy,
            now: Duration::ZERO,
            step_began: Duration::ZERO,
            step_begins: Duration::ZERO,
            write_deadline: OUTAGE_MAX,
            canceled: None,
            notes: Vec::new(),
            progress: "waiting for the watchers".to_owned(),
            survey: None,
            since: None,
            plan: Plan::default(),
            was_prompted: false,
            write_began: None,
            write_error: None,
            is_uncertain: false,
            split_after: None,
            written: 0..=0,
            has_trial: false,
            trial_end: None,
            is_overwritten: false,
            wait: Wait::default(),
            ending: None,
        };
        (procedure, Step::Survey { is_brief: true })
    }

    /// Records a signal. The current step must still end with its event, which may be an outage.
    pub fn cancel(&mut self, now: Duration) {
        self.canceled.get_or_insert(now);
    }

    /// Records the response to a renewal of the trial.
    pub fn renewed(&mut self, response: TrialResponse) {
        self.is_overwritten |= response.is_overwritten;
        if !matches!(response.state(), TrialState::Open | TrialState::Unknown) {
            self.trial_end = Some(response);
        }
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
        match event {
            Event::Surveyed(_) | Event::Planned(_) | Event::Reviewed(_)
                if self.canceled.is_some() =>
            {
                self.give_up(CommandError::failure("canceled"))
            }
            Event::Surveyed(report) => self.surveyed(report),
            Event::Planned(plan) => self.planned(plan),
            Event::Reviewed(review) => self.reviewed(review),
            Event::Written(written) => self.write_ended(written),
            Event::Trial(response) => match self.ending.take() {
                Some(ending) => self.trial_ended(ending, response),
                None => self.opened(response),
            },
            Event::Announced => self.begin_wait(),
            Event::Reported(report) => self.judge(report),
            Event::Inspected(keys) => match self.write_error.take() {
                Some(error) => self.resolve(error, keys),
                None => self.verify(keys),
            },
        }
    }

    /// Returns `step`, to begin after a pause.
    fn later(&mut self, step: Step) -> Step {
        self.step_begins = self.now + INTERVAL;
        step
    }

    fn has_time(&self, deadline: Duration) -> bool {
        self.now < deadline && self.canceled.is_none_or(|at| self.now < at + CANCEL_TIME)
    }
}
