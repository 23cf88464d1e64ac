//! The first phase of a deployment: from the survey of the watchers to the write.
//!
//! Nothing here waits for another job. A job writes as soon as it has read the keys, and never over a
//! change that has arrived since its start, so an older job cannot overwrite a newer one.

use std::{collections::BTreeSet, mem, ops::RangeInclusive};

use callboard_client::{
    error::{CommandError, ExitStatus},
    rpc::api::callboardpb::{TrialResponse, TrialState},
};
use callboard_common::named_watchers::{NamedWatcher, NamedWatchers};

use super::{Inspection, OUTAGE_MAX, Plan, PlanKind, Procedure, Report, Step, is_outage, text};
use crate::keys::writer::conflict;

/// Whether the watchers would try the keys again only if those were written again.
fn needs_rewrite(named: &NamedWatchers) -> bool {
    let is_held_back = |it: &NamedWatcher| it.queue.as_ref().is_some_and(|it| it.is_held_back);
    named.rejected > 0 || named.watchers.iter().any(is_held_back)
}

impl Procedure {
    pub(super) fn surveyed(&mut self, report: Result<Option<Report>, CommandError>) -> Step {
        match report {
            Ok(report) => self.survey = report,
            Err(error) => {
                let hint = if is_outage(&error) {
                    "nothing was written; if the member is running, check whether \
                     `listen-client-http-urls` leaves this port only gRPC, because --applied-by needs HTTP"
                } else {
                    "nothing was written, because the watchers cannot be listed"
                };
                let error = CommandError { status: ExitStatus::Error, ..error };
                return Step::Finish(Err(error.with_hint(hint)));
            }
        }
        self.plan_step()
    }

    fn plan_step(&self) -> Step {
        Step::Plan { rewrites: self.survey.as_ref().is_some_and(|it| needs_rewrite(&it.named)) }
    }

    fn plan_again(&mut self) -> Step {
        let step = self.plan_step();
        self.later(step)
    }

    pub(super) fn planned(&mut self, plan: Result<Plan, CommandError>) -> Step {
        let has_time = self.has_time(self.write_deadline);
        let plan = match plan {
            Ok(plan) => plan,
            Err(error) if is_outage(&error) && has_time => return self.plan_again(),
            Err(error) if self.write_began.is_some() => return self.give_up(error),
            Err(error) => return Step::Finish(Err(error)),
        };
        if self.policy.reverts && !plan.has_trials {
            let error = CommandError::failure("--revert-on-failure requires cluster version 0.10");
            let hint = "upgrade all members, and run `callboard cluster-version raise`, which rules \
                        out a downgrade";
            return self.give_up(error.with_hint(hint));
        }
        let is_repeated = self.since.is_some() || plan.started.is_some();
        let since = *self.since.get_or_insert(plan.started.unwrap_or(plan.began));
        let is_newer = |revision: i64| revision > since && !plan.reverts.contains(&revision);
        let changes = plan.changed.iter().chain(&plan.later_changes);
        let newer = changes.filter(|(_, revision)| is_repeated && is_newer(*revision));
        let newer: BTreeSet<_> = newer.map(|(key, _)| key).collect();
        let newer: Vec<_> = newer.into_iter().cloned().collect();
        if let Some(revision) = plan.replaced.iter().find(|revision| **revision > since) {
            let message = format!("the deployment of revision {revision} has overtaken this one");
            return self.give_up(CommandError::failure(message).with_hint(text::DO_NOT_RETRY));
        }
        if !newer.is_empty() {
            return self.give_up(conflict(&newer).with_hint(text::CHECK_OTHER_CHANGE));
        }
        // A key that had the wanted value may have lost it while the others were read.
        if plan.reverts.iter().any(|revision| *revision > plan.began) && has_time {
            return self.plan_step();
        }
        if plan.kind == PlanKind::Nothing && plan.replaced.is_empty() && self.survey.is_none() {
            return Step::Survey { is_brief: false };
        }
        self.plan = plan;
        self.note_rejection();
        Step::Review
    }

    /// Tells the user if the values that a revert would restore are rejected.
    fn note_rejection(&mut self) {
        let Some(Report { named, .. }) = self.survey.as_ref().filter(|_| self.has_bad_baseline())
        else {
            return;
        };
        let next = match self.plan.kind {
            PlanKind::Rewrite => "\nwriting them again, so that the watchers retry them",
            _ if self.policy.reverts => "\nif this change fails, a revert is no recovery",
            _ => "",
        };
        self.notes.push(text::rejections("the current values are rejected", named) + next);
    }

    /// Whether a watcher has rejected the values before the change, and no trial has better ones.
    pub(super) fn has_bad_baseline(&self) -> bool {
        self.plan.replaced.is_empty()
            && self.survey.as_ref().is_some_and(|it| it.named.rejected > 0)
    }

    pub(super) fn reviewed(&mut self, review: Result<bool, CommandError>) -> Step {
        self.was_prompted = match review {
            Ok(was_prompted) => was_prompted,
            Err(error) if is_outage(&error) && self.has_time(self.write_deadline) => {
                return self.plan_again();
            }
            Err(error) => return Step::Finish(Err(error)),
        };
        if self.write_began.is_none() {
            self.write_began = Some(self.now);
            self.write_deadline = self.now + OUTAGE_MAX;
        }
        let is_change = !matches!(self.plan.kind, PlanKind::Nothing | PlanKind::Rewrite);
        if !self.plan.replaced.is_empty() || (self.policy.reverts && is_change) {
            self.has_trial = self.policy.reverts;
            return Step::Open { is_final: !self.policy.reverts };
        }
        if self.plan.kind != PlanKind::Nothing {
            return Step::Write;
        }
        self.written = self.plan.revision + 1..=self.plan.revision;
        self.begin_wait()
    }

    /// Decides on the response to [`Step::Open`]. A repetition returns the same trial.
    pub(super) fn opened(&mut self, response: Result<TrialResponse, CommandError>) -> Step {
        let may_write = self.has_time(self.write_deadline) && self.canceled.is_none();
        match response {
            Ok(response) if response.state() == TrialState::Unknown => {
                self.has_trial = false;
                self.is_uncertain = false;
                // The user has confirmed a change of other values than the store has now.
                if may_write && !self.was_prompted {
                    return self.plan_step();
                }
                let error = CommandError::failure("the keys were modified concurrently");
                self.give_up(error.with_hint(text::CHECK_OTHER_CHANGE))
            }
            Ok(response) => {
                // The watchers' verdicts on the values of a replaced trial count for the keys it keeps.
                let first = self.plan.replaced.iter().fold(response.revision, |a, b| a.min(*b));
                let step = self.announce(first..=response.revision);
                if self.has_trial {
                    self.renewed(response);
                }
                step
            }
            Err(error) if is_outage(&error) && may_write => {
                self.note_lost_write(&error);
                self.later(Step::Open { is_final: !self.policy.reverts })
            }
            Err(error) => {
                self.is_uncertain |= is_outage(&error);
                if self.has_trial && self.is_uncertain {
                    self.fail(error)
                } else {
                    self.give_up(error)
                }
            }
        }
    }

    fn note_lost_write(&mut self, error: &CommandError) {
        if !mem::replace(&mut self.is_uncertain, true) {
            let cause = &error.message;
            self.notes.push(format!("the write has failed ({cause}); checking if it was applied"));
        }
    }

    pub(super) fn write_ended(
        &mut self,
        written: Result<RangeInclusive<i64>, CommandError>,
    ) -> Step {
        let error = match written {
            Ok(written) => return self.announce(written),
            Err(error) => error,
        };
        if is_outage(&error) {
            self.note_lost_write(&error);
        }
        if self.plan.kind == PlanKind::Split {
            self.split_after.get_or_insert(self.plan.revision);
        }
        self.write_error = Some(error);
        Step::Inspect
    }

    /// Decides what has become of a plain write that has failed with `error`.
    pub(super) fn resolve(
        &mut self,
        error: CommandError,
        keys: Result<Inspection, CommandError>,
    ) -> Step {
        let has_time = self.has_time(self.write_deadline);
        let is_split = self.plan.kind == PlanKind::Split;
        match keys {
            Err(failure) if is_outage(&failure) && has_time => {
                self.write_error = Some(error);
                self.later(Step::Inspect)
            }
            Ok(keys) if is_split && keys.has_change => self.announce(keys.revision..=keys.revision),
            Ok(Inspection { written_at: Some(revision), .. }) if self.is_uncertain && !is_split => {
                self.announce(revision..=revision)
            }
            // The user has confirmed a change of other values than the store has now.
            Ok(keys) if !keys.is_untouched && has_time && !self.was_prompted => {
                // The conditions of the earlier write no longer hold.
                self.is_uncertain &= is_split;
                self.plan_again()
            }
            // If the first write is still on its way, its conditions let only one of the two succeed.
            Ok(Inspection { is_untouched: true, .. }) | Err(_) if is_outage(&error) && has_time => {
                self.later(Step::Write)
            }
            _ => Step::Finish(Err(error)),
        }
    }

    /// Fails before a write is known to have succeeded.
    pub(super) fn give_up(&self, error: CommandError) -> Step {
        Step::Finish(Err(error.with_hint(if self.is_uncertain || self.split_after.is_some() {
            "keys may have been written; check, or run the command again"
        } else {
            "nothing was written"
        })))
    }

    fn announce(&mut self, written: RangeInclusive<i64>) -> Step {
        let first = self.split_after.map_or(*written.start(), |revision| revision + 1);
        self.written = first..=*written.end();
        Step::Announce(*written.end())
    }
}
