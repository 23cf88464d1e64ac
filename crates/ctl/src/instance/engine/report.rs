//! Derives what a named instance tells the cluster. A verdict stands until the next one.

use callboard_client::rpc::api::callboardpb::{ConfirmRequest, WatchedRange};
use callboard_common::named_watchers::{LockState, QueuePlace, shortened_reason};

use super::{Effect, Engine, Exit, Stage};

/// Keeps the last report, so that only a different one is sent.
#[derive(Default)]
pub struct Reporter(ConfirmRequest);

impl<C: Clone + PartialEq> Engine<C> {
    /// Emits a report, if it differs from the last one.
    pub(super) fn report(&mut self, stage: &Stage) {
        let last = &self.reporter.0;
        if last.stopped || last.crashed {
            return;
        }
        let ranges = self.latest.ranges.iter().map(|range| WatchedRange {
            key: range.key.clone(),
            range_end: range.range_end.clone(),
        });
        let mut report = ConfirmRequest { ranges: ranges.collect(), ..last.clone() };
        if report.ranges != last.ranges {
            report.revision = 0;
        }
        self.add_verdict(&mut report, stage);
        self.add_lock(&mut report, stage);
        match &self.exit {
            Some(Exit::Stopped) => report.stopped = true,
            Some(Exit::Crashed(reason)) if report.rejected.is_empty() || report.unhealthy => {
                report.crashed = true;
                report.rejected = shortened_reason(reason);
            }
            _ => {}
        }
        if report != *last {
            self.reporter.0 = report.clone();
            self.effects.push(Effect::Report(report));
        }
    }

    fn add_verdict(&self, report: &mut ConfirmRequest, stage: &Stage) {
        let problem = self.rollout.as_ref().and_then(|rollout| rollout.problem.as_ref());
        let (revision, rejected, pending) = match stage {
            Stage::Applied => (Some(self.latest.revision), None, None),
            Stage::Rejected(reason) | Stage::Unhealthy(reason) => {
                (Some(self.latest.revision), Some(reason), None)
            }
            Stage::Edited(edit) => (Some(0), None, Some(edit.clone())),
            Stage::Unconfirmed(problem) => (None, None, Some(problem.clone())),
            Stage::Due => (None, None, problem.map(|it| format!("cannot take the lock: {it}"))),
        };
        if let Some(revision) = revision {
            report.revision = revision;
            report.rejected = rejected.map_or_default(|reason| shortened_reason(reason));
            report.unhealthy = matches!(stage, Stage::Unhealthy(_));
        }
        // While it waits for its turn, the verdict on the earlier keys follows their health.
        if let (Stage::Due, None, Some(installed)) = (stage, &self.ordered, &self.installed) {
            match installed.stage() {
                Stage::Unhealthy(reason) if report.rejected.is_empty() || report.unhealthy => {
                    (report.rejected, report.unhealthy) = (shortened_reason(&reason), true);
                }
                Stage::Applied if report.unhealthy => {
                    (report.rejected, report.unhealthy) = (String::new(), false);
                }
                _ => {}
            }
        }
        report.failed_checks = self.failed_checks;
        if self.reading.may_be_restored() {
            report.revision = 0;
        }
        let pending = pending.filter(|reason| !reason.is_empty());
        report.pending = pending.as_deref().map_or_default(shortened_reason);
        let is_check_overdue = self.check_deadline().is_some_and(|at| at <= self.now);
        report.busy = revision.is_none() || self.reading.is_behind() || is_check_overdue;
    }

    fn add_lock(&self, report: &mut ConfirmRequest, stage: &Stage) {
        let (state, place) = self.rollout.as_ref().and_then(|it| it.status(stage)).unzip();
        let QueuePlace { lock, key, ahead, is_held_back } = place.unwrap_or_default();
        report.awaits_lock = state == Some(LockState::Waiting);
        report.holds_lock = state == Some(LockState::Holding);
        report.lock = lock;
        report.lock_key = key;
        report.key_ahead = ahead;
        report.held_back = is_held_back;
    }
}
