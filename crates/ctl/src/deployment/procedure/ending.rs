//! The last phase of a deployment: the end of its trial, and the result of the command.

use std::time::Duration;

use callboard_client::{
    error::{CommandError, ExitStatus},
    output::shown,
    rpc::api::callboardpb::{TrialResponse, TrialState, update_trial_request::Action},
};
use callboard_common::{go_values::format_duration, trials::TRIAL_TIME};

use super::{
    OUTAGE_MAX, PlanKind, Procedure, Step, is_outage,
    text::{CHECK_OTHER_CHANGE, DO_NOT_RETRY},
};
use crate::cluster::activity::one_line;

/// A request to end the trial.
pub struct Ending {
    /// Why the deployment has failed. `None` if the trial is to be accepted.
    failure: Option<CommandError>,
    /// Whether an acceptance has been requested.
    may_be_accepted: bool,
    /// When the job stops trying.
    deadline: Duration,
}

impl Ending {
    fn step(&self) -> Step {
        Step::End(if self.failure.is_some() { Action::Revert } else { Action::Accept })
    }
}

/// Returns a line with all keys that plain writes have taken out of the trial, if there are any.
fn describe_released(response: &TrialResponse) -> String {
    let mut names: Vec<_> = response.released_keys.iter().map(|key| shown(key)).collect();
    names.sort();
    let keys = match response.released_count {
        0 => return String::new(),
        count if names.is_empty() => format!("{count} of the keys (see `callboard history`)"),
        _ => names.join(", "),
    };
    format!("not reverted: {keys}, which another client has written\n")
}

impl Procedure {
    /// Ends a deployment that the watchers have confirmed.
    pub(super) fn succeed(&mut self) -> Step {
        if self.has_trial {
            return self.end_trial(None);
        }
        self.note_success();
        Step::Finish(Ok(()))
    }

    /// Ends a deployment whose change is in the store, or may be. Its exit status is 1.
    pub(super) fn fail(&mut self, error: CommandError) -> Step {
        let error = CommandError { status: ExitStatus::Error, ..error };
        if self.has_trial {
            "reverting".clone_into(&mut self.progress);
            return self.end_trial(Some(error));
        }
        Step::Finish(Err(error.with_hint(match self.plan.kind {
            PlanKind::Nothing | PlanKind::Rewrite if self.policy.reverts => {
                "not reverted, because this command has changed nothing"
            }
            _ => "the store has the change nevertheless",
        })))
    }

    fn end_trial(&mut self, failure: Option<CommandError>) -> Step {
        let ending =
            Ending { may_be_accepted: failure.is_none(), failure, deadline: self.now + OUTAGE_MAX };
        match self.trial_end.take() {
            Some(response) => self.trial_ended(ending, Ok(response)),
            None => self.ending.insert(ending).step(),
        }
    }

    /// Decides on the response to [`Step::End`]. The log's order has decided how the trial has ended.
    pub(super) fn trial_ended(
        &mut self,
        mut ending: Ending,
        response: Result<TrialResponse, CommandError>,
    ) -> Step {
        let response = response.or_else(|error| self.trial_end.take().ok_or(error));
        let revision = *self.written.end();
        let unconfirmed = || CommandError::failure(format!("revision {revision} was not accepted"));
        let hint = match response {
            Ok(response) if response.state() == TrialState::Accepted => {
                self.note_success();
                return Step::Finish(Ok(()));
            }
            Ok(response) => describe_released(&response) + &self.describe_end(&response),
            Err(error) if is_outage(&error) && self.has_time(ending.deadline) => {
                if self.canceled.is_some() {
                    ending.failure.get_or_insert_with(unconfirmed);
                }
                let step = self.ending.insert(ending).step();
                return self.later(step);
            }
            Err(error) => {
                let cause = error.explanation.as_ref().unwrap_or(&error.message);
                let delay = format_duration(TRIAL_TIME);
                let unless =
                    ", unless it has received the acceptance; repeat the command to find out";
                let exception = if ending.may_be_accepted { unless } else { "" };
                format!(
                    "cannot end the trial: {cause}\n\
                     the cluster reverts the change {delay} after it has a quorum{exception}"
                )
            }
        };
        Step::Finish(Err(ending.failure.unwrap_or_else(unconfirmed).with_hint(hint)))
    }

    /// Says what has become of a change that was not accepted.
    fn describe_end(&self, response: &TrialResponse) -> String {
        let ended = response.end_revision;
        let scope = if response.released_count > 0 { " of its other keys, if any" } else { "" };
        let fact = format!("revision {ended} has the previous values{scope}");
        match response.state() {
            TrialState::Reverted if self.has_bad_baseline() => format!(
                "{fact}, but those were rejected too\n\
                 deploy a correction, or find good values with `callboard history`"
            ),
            TrialState::Reverted => format!("reverted: {fact}"),
            TrialState::Expired => format!("reverted, because this job had lost contact: {fact}"),
            TrialState::Restored => format!("reverted by a restore of the cluster: {fact}"),
            TrialState::Replaced => {
                let user = Some(one_line(&response.successor)).filter(|user| !user.is_empty());
                let user = user.map_or_default(|user| format!(" by {user}"));
                format!(
                    "replaced by the later deployment of revision {ended}{user}\n{DO_NOT_RETRY}"
                )
            }
            TrialState::Overwritten => {
                let key = shown(&response.key);
                format!("not reverted: {key} was modified concurrently\n{CHECK_OTHER_CHANGE}")
            }
            TrialState::Unknown | TrialState::Open | TrialState::Accepted => {
                "the cluster has no trial of this change, and reverts one that arrives late"
                    .to_owned()
            }
        }
    }
}
