//! The last phase of a deployment that has failed: the way back to the previous values.

use std::time::Duration;

use callboard_client::error::CommandError;
use callboard_common::named_watchers::ABSENCE_MAX;

use super::{
    Event, Inspection, OUTAGE_MAX, Phase, Procedure, Report, ReportQuery, Step, is_outage,
    roster::{Standing, is_undecided},
};
use crate::keys::writer::conflict;

/// How long a later job may take to revert a change that is rejected. It takes longer by
/// [`ABSENCE_MAX`] while a member does not respond.
const LATER_REVERT_TIME: Duration = Duration::from_secs(5);

/// What the watchers had made of the values that a change has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Previous {
    Accepted,
    /// The watchers with these names were undecided.
    Unconfirmed(String),
    Rejected,
}

/// The state of a restore.
pub struct Restore {
    /// Why the deployment has failed.
    failure: CommandError,
    began: Duration,
    /// When the keys were last read or, before that, `began`.
    last_contact: Duration,
    keys: Inspection,
    /// Since when the watchers have been rejecting the current state of the keys.
    rejected_since: Option<Duration>,
    /// Whether an undo without a response may have been applied.
    is_uncertain: bool,
    is_following: bool,
}

/// How a restore continues.
enum Course {
    Now(Step),
    /// Inspect the keys again after a pause.
    Again,
    /// The keys have their previous values, since this revision if it is known.
    Restored(Option<i64>),
    /// The change stays, with this explanation.
    Left(String),
}

impl Procedure {
    pub(super) fn begin_restore(&mut self, failure: CommandError) -> Step {
        self.restore = Some(Restore {
            failure,
            began: self.now,
            last_contact: self.now,
            keys: Inspection::default(),
            rejected_since: None,
            is_uncertain: false,
            is_following: false,
        });
        "reverting".clone_into(&mut self.progress);
        self.enter(Phase::Restore, Step::Inspect)
    }

    pub(super) fn continue_restore(&mut self, event: Event) -> Step {
        let mut restore = self.restore.take().expect("the phase has its state");
        let course = match event {
            Event::Inspected(Ok(keys)) => self.inspected(&mut restore, keys),
            Event::Reported(report) => self.follow(&mut restore, report.ok().as_ref()),
            Event::Undone(Ok(Some(revision))) => Course::Restored(Some(revision)),
            Event::Undone(Ok(None)) if self.has_time(self.follow_deadline(&restore)) => {
                Course::Now(Step::Inspect)
            }
            Event::Undone(Ok(None)) => Course::Left("not reverted: the keys keep changing".into()),
            Event::Undone(Err(error)) => {
                restore.is_uncertain = true;
                self.after_error(&error, restore.last_contact.min(self.follow_deadline(&restore)))
            }
            Event::Inspected(Err(error)) => self.after_error(&error, restore.last_contact),
            event => unreachable!("{event:?} during a restore"),
        };
        let step = match course {
            Course::Now(step) => step,
            Course::Again => self.later(Step::Inspect),
            Course::Restored(revision) => {
                return Step::Finish(Err(restore.failure.with_hint(self.restored(revision))));
            }
            Course::Left(hint) => return Step::Finish(Err(restore.failure.with_hint(hint))),
        };
        self.restore = Some(restore);
        step
    }

    /// Returns when a later job has ended, if it has the same timeout as this one.
    fn follow_deadline(&self, restore: &Restore) -> Duration {
        restore.began + self.policy.timeout + LATER_REVERT_TIME
    }

    /// Waits out an outage, because the watchers keep the bad values until the change is undone.
    fn after_error(&self, error: &CommandError, since: Duration) -> Course {
        let cause = error.explanation.as_ref().unwrap_or(&error.message);
        if !is_outage(error) {
            Course::Left(format!("not reverted: {cause}"))
        } else if self.has_time(since + OUTAGE_MAX) {
            Course::Again
        } else {
            let hint = "the store may still have the change, because reverting failed";
            Course::Left(format!("{hint}: {cause}"))
        }
    }

    fn inspected(&mut self, restore: &mut Restore, keys: Inspection) -> Course {
        if keys.newest != restore.keys.newest {
            restore.rejected_since = None;
        }
        restore.last_contact = self.now;
        restore.keys = keys;
        let (keys, is_canceled) = (&restore.keys, self.canceled.is_some());
        let has_change = keys.overwritten.is_empty();
        // A later job may rely on this change although it has written only other keys of the file.
        let is_latest = keys.differing.is_empty() && keys.newest <= *self.written.end();
        if keys.is_restored && (restore.is_uncertain || !has_change) {
            Course::Restored(None)
        } else if has_change && (is_canceled || is_latest) {
            Course::Now(Step::Undo)
        } else if is_canceled {
            overwritten(keys)
        } else {
            let revision = Some(keys.revision);
            Course::Now(Step::Report(ReportQuery { revision, ..ReportQuery::default() }))
        }
    }

    /// Decides on keys that another client has written after this change. `report` is about their
    /// current state.
    fn follow(&mut self, restore: &mut Restore, report: Option<&Report>) -> Course {
        let now = self.now;
        let report = report.filter(|report| report.revision >= restore.keys.revision);
        let has_gap = report.is_none_or(|report| !report.missing_members().is_empty());
        let grace = LATER_REVERT_TIME + if has_gap { ABSENCE_MAX } else { Duration::ZERO };
        let mut is_accepted = false;
        if let Some(report) = report {
            let named = &report.named;
            self.roster.observe(&(self.step_began..now), report);
            restore.rejected_since =
                (named.rejected > 0).then(|| restore.rejected_since.unwrap_or(now));
            is_accepted = named.rejected == 0
                && !named.watchers.iter().any(is_undecided)
                && self.standing(report) == Standing::Confirmed
                && (!has_gap || now >= restore.began + ABSENCE_MAX);
        }
        if restore.keys.overwritten.is_empty() {
            // A later job has built on this change, restored it, or written the same values.
            let is_built_on = restore.keys.newest_changed <= *self.written.end();
            let is_open = restore.rejected_since.is_none() && now < self.follow_deadline(restore);
            return if is_accepted {
                Course::Left("not reverted: the watchers have since accepted the values".to_owned())
            } else if is_built_on && is_open {
                Course::Again
            } else {
                Course::Now(Step::Undo)
            };
        }
        let is_abandoned = restore.rejected_since.is_some_and(|since| now >= since + grace);
        if is_accepted || is_abandoned || now >= self.follow_deadline(restore) {
            return overwritten(&restore.keys);
        }
        if !restore.is_following {
            restore.is_following = true;
            let note = "a later change has replaced this one; waiting in case it is reverted";
            self.notes.push(note.to_owned());
        }
        Course::Again
    }

    /// Says what the return of the previous values has achieved.
    fn restored(&self, revision: Option<i64>) -> String {
        let fact = match revision {
            Some(revision) => format!("revision {revision} has the previous values"),
            None => "the keys have their previous values".to_owned(),
        };
        match &self.previous {
            Previous::Accepted => format!("reverted: {fact}"),
            Previous::Unconfirmed(names) => {
                format!("reverted: {fact}, but {names} had not confirmed those")
            }
            Previous::Rejected => format!(
                "{fact}, but those were rejected too\n\
                 deploy a correction, or find good values with `callboard history`"
            ),
        }
    }
}

fn overwritten(keys: &Inspection) -> Course {
    Course::Left(format!("not reverted: {}", conflict(&keys.overwritten)))
}
