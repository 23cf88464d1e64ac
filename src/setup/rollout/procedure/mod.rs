//! The procedure for one host, as a state machine without I/O: check, change, verify, and otherwise
//! go back and stop. It is the same for a reload, a restart, a reboot and a package.
//!
//! Only a fault that is new counts as harm, so a cluster that is already unhealthy can be repaired.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use callboard_client::error::CommandError;

use super::{
    decision::{Policy, Restart, Standing, certificates_fit, changes_options, choose_action},
    hosts::HostError,
};
use crate::setup::{
    console::explained,
    directory::{Attempt, Fault},
    names::MemberAddress,
    protocol::{Action, Plan, ServiceState, StoredData},
};

/// The faults that have been found, each with its description.
pub(super) type Faults = BTreeMap<Fault, String>;

/// The change that a host gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The package with all files. The action is [`Action::Start`], unless the member stays stopped.
    Package(Action),
    Files(Action),
    /// All files, and then a reboot of the host.
    Reboot,
}

impl Change {
    pub fn action(self) -> Action {
        match self {
            Change::Package(action) | Change::Files(action) => action,
            Change::Reboot => Action::Start,
        }
    }
}

/// The failure of one member, which keeps the same change from the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Halt {
    pub member: String,
    /// Whether the certificates may be the cause. Otherwise, renewals and revocations continue.
    pub includes_certificates: bool,
}

/// The facts with which the procedure begins.
pub(super) struct Situation<'a> {
    pub member: &'a MemberAddress,
    pub standing: Standing,
    pub plan: &'a Plan,
    pub policy: &'a Policy,
    /// The checksum of the member's new options, which tells a repetition from a correction.
    pub options: &'a str,
    /// What is restarted even if no change needs that.
    pub restart: Option<Restart>,
    pub needs_package: bool,
    /// The version that the package replaces.
    pub previous_package: Option<&'a str>,
    /// Why the host has failed the checks of its new limits or its package.
    pub objection: Option<&'a str>,
    pub can_go_back: bool,
    pub halt: Option<&'a Halt>,
}

/// What the driver does next.
#[derive(Debug)]
pub(super) enum Step {
    /// Check that the other voters have a quorum without this member. Yields [`Event::Done`].
    AskOtherVoters,
    /// Find the faults from before the change. Yields [`Event::Observed`].
    Observe,
    /// Yields [`Event::Done`].
    Change(Change),
    /// Wait until the member is ready. Yields [`Event::Found`].
    AwaitReady,
    /// Wait until the member is ready, and look for all other faults. Yields [`Event::Found`].
    Verify,
    /// Install the previous options. Yields [`Event::Done`].
    GoBack,
    Finish {
        result: Result<(), CommandError>,
        halt: Option<Halt>,
    },
}

/// The result of a step.
#[derive(Debug)]
pub(super) enum Event {
    Done,
    Observed {
        faults: Faults,
        /// The other members that are ready.
        ready_members: BTreeSet<String>,
    },
    Found(Faults),
    Failed(HostError),
}

/// The step whose result is awaited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Checking,
    Observing,
    Changing,
    Verifying,
    GoingBack,
    VerifyingReturn,
}

/// The progress on one host.
pub(super) struct Procedure<'a> {
    situation: Situation<'a>,
    phase: Phase,
    change: Change,
    /// The record of this update, or of an earlier one. The driver saves it before each step.
    pub attempt: Option<Attempt>,
    /// The faults from just before the change. `None` if the change cannot do harm.
    before: Option<BTreeSet<Fault>>,
    /// What has gone wrong so far, as lines for the report.
    errors: Vec<String>,
}

impl<'a> Procedure<'a> {
    /// Returns the procedure and its first step. `attempt` is the member's record from earlier
    /// runs.
    pub fn begin(situation: Situation<'a>, attempt: Option<Attempt>) -> (Procedure<'a>, Step) {
        let mut procedure = Procedure {
            situation,
            phase: Phase::Checking,
            change: Change::Files(Action::Certificates),
            attempt,
            before: None,
            errors: Vec::new(),
        };
        let step = procedure.check().unwrap_or_else(|error| procedure.refuse(error));
        (procedure, step)
    }

    /// Takes the result of the last step, and returns the next.
    pub fn handle(&mut self, event: Event) -> Step {
        use {
            Event::{Done, Failed, Found, Observed},
            HostError::Rejected,
            Phase::{Changing, Checking, GoingBack, Observing, Verifying, VerifyingReturn},
        };
        match (self.phase, event) {
            (Checking, Done) => self.prepare(),
            (Checking, Failed(error)) => self.refuse(error.into()),
            (Observing, Observed { faults, ready_members }) => {
                self.record(faults.into_keys().collect(), ready_members);
                self.enter(Changing, Step::Change(self.change))
            }
            (Changing, Done) => self.verify(),
            // The files may have been written before the failure.
            (Changing, Failed(Rejected(error))) if self.can_go_back() => {
                self.errors.push(explained(error));
                self.enter(GoingBack, Step::GoBack)
            }
            (Verifying, Found(faults)) => self.judge(faults),
            (GoingBack, Done) => self.enter(VerifyingReturn, Step::Verify),
            (VerifyingReturn, Found(faults)) => self.judge_return(faults),
            (phase, Failed(error)) => {
                let prefix = if phase == GoingBack { "cannot go back: " } else { "" };
                self.errors.push(format!("{prefix}{}", explained(error.into())));
                self.finish()
            }
            (phase, event) => unreachable!("{event:?} while {phase:?}"),
        }
    }

    /// Chooses the change. Fails if the host may not have it.
    fn check(&mut self) -> Result<Step, CommandError> {
        let Situation { member, standing, plan, policy, restart, needs_package, objection, .. } =
            self.situation;
        let mut action = policy.restrict(choose_action(member, standing, plan)?, plan)?;
        if (needs_package || restart.is_some()) && plan.service.is_running() {
            action = Action::Start;
        }
        plan.check(action)?;
        if let Some(objection) = objection.filter(|_| action != Action::Certificates) {
            return Err(CommandError::failure(objection));
        }
        self.change = match restart {
            _ if needs_package => Change::Package(action),
            // A reboot would also start a member that must stay stopped.
            Some(Restart::Host) if action == Action::Start => Change::Reboot,
            _ => Change::Files(action),
        };
        if let Some(Halt { member, .. }) = self.obstacle() {
            let (done, step) =
                if restart.is_some() { ("restarted", "restart") } else { ("updated", "update") };
            return Err(CommandError::failure(format!(
                "not {done}, because the {step} of {member} has failed"
            ))
            .with_hint(format!("--only {step}s other members nevertheless")));
        }
        if !self.is_restart() || plan.data == StoredData::Empty || policy.allow_downtime {
            return Ok(self.prepare());
        }
        if !self.has_quorum() {
            return Err(CommandError::failure("not restarted, because no quorum responds")
                .with_hint("pass --allow-downtime to restart it nevertheless"));
        }
        Ok(Step::AskOtherVoters)
    }

    /// Installs at most the certificates, because renewals and revocations must not wait.
    fn refuse(&mut self, error: CommandError) -> Step {
        let plan = self.situation.plan;
        self.errors.push(explained(error));
        self.change = Change::Files(Action::Certificates);
        let is_possible = plan.service.is_running()
            && certificates_fit(plan)
            && plan.check(Action::Certificates).is_ok()
            && self.obstacle().is_none();
        if is_possible { self.prepare() } else { self.finish() }
    }

    /// Returns the failure of another member that this change could repeat.
    fn obstacle(&self) -> Option<&'a Halt> {
        let Situation { plan, halt, .. } = self.situation;
        // Without a quorum, starting this member may be what the other one needs.
        let halt = halt.filter(|_| plan.service.is_running() || self.has_quorum())?;
        let is_same =
            self.changes_member() || (halt.includes_certificates && self.changes_certificates());
        is_same.then_some(halt)
    }

    fn prepare(&mut self) -> Step {
        let Situation { plan, policy, .. } = self.situation;
        let is_risky = self.changes_member()
            || !plan.changed_tls_files.is_empty()
            || self.change.action() == Action::Start;
        let is_observable = self.has_quorum() || plan.service == ServiceState::Active;
        if is_risky && is_observable && !policy.is_dry_run {
            self.enter(Phase::Observing, Step::Observe)
        } else {
            self.enter(Phase::Changing, Step::Change(self.change))
        }
    }

    /// Records the attempt. An earlier one that is still open keeps its faults.
    fn record(&mut self, mut faults: BTreeSet<Fault>, ready_members: BTreeSet<String>) {
        // Members without a quorum become ready only together, so none can be judged alone.
        if faults.contains(&Fault::Unready) && !self.has_quorum() {
            return;
        }
        self.before = Some(faults.clone());
        let is_package = matches!(self.change, Change::Package(_));
        if is_package {
            // A package cannot be taken back, so only a member that works lets it spread.
            faults.remove(&Fault::Unready);
        }
        let mut attempt = Attempt {
            options: self.situation.options.to_owned(),
            has_new_certificates: self.changes_certificates(),
            ready_members,
            previous_package: self
                .situation
                .previous_package
                .filter(|_| is_package)
                .map(str::to_owned),
            ..Attempt::default()
        };
        if let Some(open) = self.open_attempt() {
            faults.retain(|fault| !self.is_blamed_on_earlier(*fault));
            faults.extend(&open.earlier_faults);
            attempt.has_new_certificates |= open.has_new_certificates;
            attempt.previous_package = open.previous_package.clone().or(attempt.previous_package);
            if self.is_blamed_on_earlier(Fault::OtherUnready)
                && !self.situation.policy.allow_downtime
            {
                attempt.ready_members.extend(open.ready_members.iter().cloned());
            }
        }
        self.attempt = Some(Attempt { earlier_faults: faults, ..attempt });
    }

    /// Returns whether a fault counts against an open attempt. A fault of the whole cluster does so
    /// only in a repetition, because a correction may have to reach other members.
    fn is_blamed_on_earlier(&self, fault: Fault) -> bool {
        self.open_attempt().is_some_and(|attempt| {
            let is_repetition = attempt.options == self.situation.options;
            !attempt.earlier_faults.contains(&fault) && (is_repetition || !fault.is_shared())
        })
    }

    fn verify(&mut self) -> Step {
        let Situation { plan, policy, .. } = self.situation;
        let is_start = self.change.action() == Action::Start;
        let stays_stopped = !plan.service.is_running() && !is_start;
        if stays_stopped || (policy.is_dry_run && is_start) {
            // An open attempt is left to the procedure that starts the member.
            Step::Finish { result: self.result(), halt: None }
        } else if self.open_attempt().is_some() && !policy.is_dry_run {
            self.enter(Phase::Verifying, Step::Verify)
        } else if self.has_quorum() {
            self.enter(Phase::Verifying, Step::AwaitReady)
        } else {
            self.finish()
        }
    }

    /// Decides on the faults after the change.
    fn judge(&mut self, faults: Faults) -> Step {
        let is_caused = |fault| self.before.as_ref().is_some_and(|before| !before.contains(fault));
        // A member that was merely stopped may well work with its previous options.
        let has_not_started = faults.contains_key(&Fault::Unready)
            && self.situation.plan.service == ServiceState::Stopped;
        let is_suspect = faults.keys().any(is_caused) || has_not_started;
        let is_harmed = self.report(faults);
        if is_suspect && self.can_go_back() {
            return self.enter(Phase::GoingBack, Step::GoBack);
        }
        if !is_harmed {
            // While the change itself is refused, a repetition still begins with this member.
            let is_refused = !self.errors.is_empty();
            self.attempt.take_if(|attempt| !(attempt.is_undone && is_refused));
        } else if !is_suspect {
            let advice = match self.situation.restart {
                Some(_) => "that began with its last restart or update",
                None => "that began with its last update; undo the change, and repeat the command",
            };
            self.errors.push(advice.to_owned());
        }
        self.finish()
    }

    /// Decides on the faults after going back.
    fn judge_return(&mut self, faults: Faults) -> Step {
        let (is_ready, line) = (!faults.contains_key(&Fault::Unready), self.errors.len());
        let is_harmed = self.report(faults);
        let verdict =
            if is_ready && !is_harmed { "and works as before" } else { "which has not helped:" };
        self.errors
            .insert(line, format!("the member has gone back to its previous options, {verdict}"));
        let halt = self.halt();
        if !is_harmed && !is_ready {
            // It has never worked, so the change is not the cause.
            self.attempt = None;
            return self.finish();
        }
        if let Some(attempt) = &mut self.attempt {
            attempt.is_undone = !is_harmed;
        }
        Step::Finish { result: self.result(), halt }
    }

    /// Adds the faults that fail the update to the errors. Returns whether an update may have
    /// caused one.
    fn report(&mut self, faults: Faults) -> bool {
        let mut is_harmed = false;
        for (fault, description) in faults {
            // The user can accept that a member no longer serves this machine, or that another is down.
            let is_accepted = matches!(fault, Fault::Unserved | Fault::OtherUnready)
                && self.situation.policy.allow_downtime;
            let is_new = self.before.as_ref().is_some_and(|before| !before.contains(&fault))
                || (self.is_blamed_on_earlier(fault) && !is_accepted);
            is_harmed |= is_new;
            self.errors.extend((is_new || fault == Fault::Unready).then_some(description));
        }
        is_harmed
    }

    fn finish(&self) -> Step {
        Step::Finish {
            result: self.result(),
            halt: self.halt().filter(|_| !self.errors.is_empty()),
        }
    }

    fn result(&self) -> Result<(), CommandError> {
        if self.errors.is_empty() {
            Ok(())
        } else {
            Err(CommandError::failure(self.errors.join("\n")))
        }
    }

    fn halt(&self) -> Option<Halt> {
        // A restart must bring its member back, even if that was not ready before.
        let has_restarted = self.situation.restart.is_some()
            && self.changes_member()
            && !matches!(self.phase, Phase::Checking | Phase::Observing);
        let attempt = self.open_attempt();
        (attempt.is_some() || has_restarted).then(|| Halt {
            member: self.situation.member.name.clone(),
            includes_certificates: attempt.is_some_and(|it| it.has_new_certificates),
        })
    }

    fn enter(&mut self, phase: Phase, step: Step) -> Step {
        self.phase = phase;
        step
    }

    /// Returns the attempt if the member may still suffer from it.
    fn open_attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref().filter(|attempt| !attempt.is_undone)
    }

    fn has_quorum(&self) -> bool {
        matches!(self.situation.standing, Standing::Listed { .. })
    }

    fn is_restart(&self) -> bool {
        self.situation.plan.service.is_running() && self.change.action() == Action::Start
    }

    /// Returns whether the change gives the member other options, another binary or a restart.
    fn changes_member(&self) -> bool {
        match self.change {
            Change::Package(_) | Change::Reboot => true,
            Change::Files(Action::Certificates) => false,
            Change::Files(_) => self.is_restart() || changes_options(self.situation.plan),
        }
    }

    /// Returns whether the change has TLS files other than revocation lists.
    fn changes_certificates(&self) -> bool {
        let mut names = self.situation.plan.changed_tls_files.iter();
        names.any(|name| name.contains(".crt"))
    }

    fn can_go_back(&self) -> bool {
        let has_changes = self.changes_certificates()
            || (self.changes_member() && changes_options(self.situation.plan));
        self.situation.can_go_back && self.before.is_some() && has_changes
    }
}
