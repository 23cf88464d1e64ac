//! Carries out the steps of the [`Procedure`] on one host.

use std::{path::Path, thread, time::Duration};

use callboard_client::error::CommandError;

use super::{
    decision::{Restart, Standing},
    hosts::HostError,
    previous::files_for_going_back,
    probe,
    procedure::{Change, Event, Faults, Procedure, Situation, Step},
    reboot,
    visit::{Host, SHORT_WAIT, Visit},
};
use crate::{
    config::{self, PACKAGED_FILE},
    setup::{
        console::{Console, explained, listed},
        directory::{ClusterDir, Fault},
        member_files::{ENVIRONMENT, MemberFiles, Port},
        protocol::{Action, Plan, Request, ServiceState},
        running_cluster::RunningCluster,
    },
};

/// How long a member gets to apply a reload, which it does not confirm.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// How long a member may take to show that it was ready before its update.
const OBSERVATION_WAIT: Duration = Duration::from_secs(3);

/// The update of one host.
pub(super) struct Update<'a, 'v, 'c> {
    pub visit: &'a mut Visit<'v>,
    pub host: &'a Host,
    pub dir: &'a mut ClusterDir,
    pub cluster: Option<&'a RunningCluster>,
    pub console: &'a mut Console<'c>,
    /// Whether the installation of a package or a reboot may have restarted the member.
    pub has_restarted: bool,
}

impl Update<'_, '_, '_> {
    /// Runs the procedure.
    pub fn run(&mut self) -> Result<(), CommandError> {
        if self.visit.restart != Some(Restart::Host) || self.visit.policy.is_dry_run {
            return self.run_steps();
        }
        // The marker precedes the check of the quorum, so that one of two commands sees the other.
        let destination = &self.host.destination;
        let was_pending = reboot::is_pending(self.visit.hosts, destination)?;
        reboot::mark(self.visit.hosts, destination, true)?;
        let result = self.run_steps();
        if !self.has_restarted && !was_pending {
            let removed = reboot::mark(self.visit.hosts, destination, false);
            return result.and(removed.map_err(CommandError::from));
        }
        result
    }

    fn run_steps(&mut self) -> Result<(), CommandError> {
        let Host { member, plan, standing, files, upload, objection, .. } = self.host;
        let (previous, halt) = (files_for_going_back(files, plan), self.visit.halt.clone());
        let situation = Situation {
            member,
            standing: *standing,
            plan,
            policy: self.visit.policy,
            options: &files.options_checksum(),
            restart: self.visit.restart,
            needs_package: upload.is_some(),
            previous_package: upload.as_ref().and_then(|upload| upload.installed.version()),
            objection: objection.as_deref(),
            can_go_back: previous.is_some(),
            halt: halt.as_ref(),
        };
        let attempt = self.dir.state.attempts.get(&member.name).cloned();
        let (mut procedure, mut step) = Procedure::begin(situation, attempt);
        let (mut change, mut has_gone_back) = (Change::Files(Action::Certificates), false);
        loop {
            if procedure.attempt.as_ref() != self.dir.state.attempts.get(&member.name) {
                self.dir.state.attempts.remove(&member.name);
                self.dir
                    .state
                    .attempts
                    .extend(procedure.attempt.clone().map(|it| (member.name.clone(), it)));
                if !self.visit.policy.is_dry_run {
                    self.dir.save(self.console)?;
                }
            }
            let event = match step {
                Step::AskOtherVoters => self.ask_other_voters().map(|()| Event::Done),
                Step::Observe => self.observe(),
                Step::Change(chosen) => {
                    change = chosen;
                    let result = match change {
                        Change::Package(action) => self.install_package(action),
                        Change::Files(action) => self.install_files(action),
                        Change::Reboot => self.reboot(),
                    };
                    result.map(|()| Event::Done)
                }
                Step::AwaitReady => {
                    self.await_ready(self.wait_after(change.action())).map(Event::Found)
                }
                Step::Verify => self.verify(change.action(), has_gone_back).map(Event::Found),
                Step::GoBack => {
                    has_gone_back = true;
                    self.go_back(previous.clone().expect("it can go back"), change)
                        .map(|()| Event::Done)
                }
                Step::Finish { result, halt } => {
                    if let Some(halt) = halt {
                        self.visit.stop(halt);
                    }
                    return result;
                }
            };
            step = procedure.handle(event.unwrap_or_else(Event::Failed));
        }
    }

    fn observe(&mut self) -> Result<Event, HostError> {
        let is_active = self.host.plan.service == ServiceState::Active && self.cluster.is_some();
        let mut faults =
            self.await_ready(if is_active { OBSERVATION_WAIT } else { Duration::ZERO })?;
        let own = self.responding_urls();
        faults.extend(own.is_empty().then(|| (Fault::Unserved, String::new())));
        faults.extend(self.find_cluster_faults(&own));
        Ok(Event::Observed { faults, ready_members: self.find_ready_others() })
    }

    #[allow(clippy::disallowed_methods, reason = "a fault takes time to appear")]
    fn verify(&mut self, action: Action, has_gone_back: bool) -> Result<Faults, HostError> {
        let Host { member, plan, standing, .. } = self.host;
        let mut faults = self.await_ready(self.wait_after(action))?;
        if faults.is_empty() {
            thread::sleep(SETTLE_TIME);
            faults = self.await_ready(SHORT_WAIT)?;
        }
        let Some(cluster) = self.cluster else { return Ok(faults) };
        let earlier = self.dir.state.attempts.get(&member.name).map(|it| &it.earlier_faults);
        let is_new = |fault| earlier.is_some_and(|earlier| !earlier.contains(&fault));
        // A restarted member does not clear the alarm that it has raised with the harmful option.
        if let Standing::Listed { ids, .. } = standing
            && has_gone_back
            && is_new(Fault::NoSpaceAlarm)
        {
            _ = probe::disarm(self.dir, &cluster.endpoints, ids.member); // the alarms are listed below
        }
        if !faults.is_empty() {
            return Ok(faults);
        }
        let mut own = self.responding_urls();
        if !own.is_empty() || is_new(Fault::Unserved) {
            if own.is_empty() || (!has_gone_back && action != Action::Certificates) {
                own = self.dir.client_urls(member);
            }
            if let Err(error) = probe::check_access(self.dir, &own) {
                return Ok([(Fault::Unserved, explained(error))].into());
            }
        }
        let is_for_backup = |name: &str| name.starts_with("backup") || name == ENVIRONMENT;
        if action == Action::Start && !has_gone_back && plan.changed_names().any(is_for_backup) {
            faults.extend(self.try_backup(cluster, &own).map(|it| (Fault::Backup, it)));
        }
        faults.extend(self.find_cluster_faults(&own));
        faults.extend(self.find_harmed_other()?.map(|it| (Fault::OtherUnready, it)));
        Ok(faults)
    }

    /// Makes a voter use its new backup options, and describes a failure. Only the leader writes the
    /// backup, so the member takes over.
    fn try_backup(&mut self, cluster: &RunningCluster, own: &[String]) -> Option<String> {
        let Host { member, files, .. } = self.host;
        let entry = cluster.entry(self.dir, member).filter(|it| !it.is_learner)?;
        let config =
            config::load_text(Path::new(PACKAGED_FILE), &files.config).unwrap_or_default().config;
        match probe::has_backup(self.dir, own) {
            Some(true) => {}
            None if config.backup_to.is_some() => {
                self.visit.untried_backups.push(member.name.clone());
                return None;
            }
            Some(false) | None => return None,
        }
        self.console.print("  transferring leadership to try the backup");
        let wait = self.visit.policy.wait;
        // The election adds an entry to the log, which is uploaded within the interval.
        let needs_upload = config.backup_interval <= wait / 2;
        probe::await_backup(self.dir, cluster, entry.id, own, wait, needs_upload)
            .err()
            .map(explained)
    }

    /// Returns the member's client URLs at which it has served this machine when the command began.
    fn responding_urls(&self) -> Vec<String> {
        let Some(cluster) = self.cluster else { return Vec::new() };
        let member = &self.host.member;
        cluster.responding_urls(self.dir, Some(member), cluster.entry(self.dir, member))
    }

    /// Tries a write, if possible through the member's `own` URLs, and checks the alarms and the
    /// backup.
    fn find_cluster_faults(&self, own: &[String]) -> Faults {
        let Some(cluster) = self.cluster else { return Faults::new() };
        let mut faults = probe::find_write_faults(
            self.dir,
            if own.is_empty() { &cluster.endpoints } else { own },
        );
        let mut all = cluster.endpoints.clone();
        // A new host has served nobody yet, but it may lack the backup destination.
        let Host { member, plan, .. } = self.host;
        let own = if plan.is_installed { own.to_vec() } else { self.dir.client_urls(member) };
        all.extend(own.into_iter().filter(|url| !cluster.endpoints.contains(url)));
        faults.extend(probe::find_backup_failure(self.dir, &all).map(|it| (Fault::Backup, it)));
        faults
    }

    fn wait_after(&self, action: Action) -> Duration {
        let is_starting =
            action == Action::Start || self.host.plan.service == ServiceState::Starting;
        if is_starting && !self.visit.policy.is_dry_run {
            self.visit.policy.wait
        } else {
            SHORT_WAIT
        }
    }

    fn await_ready(&mut self, wait: Duration) -> Result<Faults, HostError> {
        match self.visit.await_ready(self.host, wait) {
            Ok(()) => Ok(Faults::new()),
            Err(HostError::Rejected(error)) => Ok([(Fault::Unready, explained(error))].into()),
            Err(error) => Err(error),
        }
    }

    fn install_files(&mut self, action: Action) -> Result<(), HostError> {
        let Host { member, plan, files, .. } = self.host;
        let reasons = if plan.is_installed { listed(&plan.restart_for) } else { String::new() };
        let step = match action {
            Action::Certificates if plan.changed_tls_files.is_empty() => None,
            Action::Certificates => Some(("install", " only the certificates".to_owned())),
            Action::Reload if plan.changes.is_empty() => None,
            Action::Reload if plan.service.is_running() => Some(("reload", String::new())),
            Action::Reload => Some(("install", String::new())),
            Action::Start if !plan.service.is_running() => Some(("start", String::new())),
            Action::Start if reasons.is_empty() => Some(("restart", String::new())),
            Action::Start => Some(("restart", format!(" for {reasons}"))),
        };
        if !self.announce(step) {
            self.visit.ready.extend((action == Action::Start).then(|| member.name.clone()));
            return Ok(());
        }
        self.install(files.clone(), self.visit.policy.overwrite, plan, action)?;
        self.record_revocations(action);
        Ok(())
    }

    /// Writes the files and reboots the host. Does not wait for the member.
    fn reboot(&mut self) -> Result<(), HostError> {
        let Host { member, destination, files, plan, .. } = self.host;
        if !self.announce(Some(("reboot", String::new()))) {
            self.visit.ready.push(member.name.clone());
            return Ok(());
        }
        self.write_files(files, false, plan)?;
        let result = reboot::run(self.visit.hosts, destination, self.visit.policy.wait);
        self.has_restarted = !matches!(result, Err(HostError::Rejected(_)));
        result?;
        self.record_revocations(Action::Start);
        Ok(())
    }

    /// Records that the member has the latest revocations, if `action` has made it load them.
    pub(super) fn record_revocations(&mut self, action: Action) {
        let Host { member, plan, .. } = self.host;
        let has_loaded = action == Action::Start || !plan.restart_for.contains("client-crl-file");
        if has_loaded && !plan.unused_tls_files.contains(Port::Client.files().crl) {
            self.dir.state.awaiting_revocations.remove(&member.name);
        }
    }

    /// Installs the `files` from before a `change`.
    fn go_back(&mut self, files: MemberFiles, change: Change) -> Result<(), HostError> {
        self.console.print("  going back");
        let plan = self.plan_for(&files, false)?;
        let is_untouched = plan.service == ServiceState::Active && plan.restart_for.is_empty();
        let action = match change {
            // The process has never had the new options, and its binary may be gone.
            Change::Package(_) if !self.has_restarted => {
                return self.write_files(&files, false, &plan);
            }
            _ if change.action() == Action::Start && is_untouched => Action::Reload,
            _ => change.action(),
        };
        // Another voter may have failed meanwhile, so that the quorum depends on this member.
        if action == Action::Start
            && !self.visit.policy.allow_downtime
            && matches!(self.host.standing, Standing::Listed { .. })
            && self.await_ready(Duration::ZERO)?.is_empty()
        {
            self.ask_other_voters()?;
        }
        self.install(files, false, &plan, action)
    }

    pub(super) fn plan_for(
        &mut self,
        files: &MemberFiles,
        overwrite: bool,
    ) -> Result<Plan, HostError> {
        let request = Request::Plan { files: files.clone(), overwrite };
        self.visit.hosts.send(&self.host.destination, &request)
    }

    pub(super) fn install(
        &mut self,
        files: MemberFiles,
        overwrite: bool,
        plan: &Plan,
        action: Action,
    ) -> Result<(), HostError> {
        let request = Request::Install {
            files,
            overwrite,
            changes: plan.changes.clone(),
            action,
            skips_reload: false,
        };
        self.visit.hosts.send(&self.host.destination, &request)
    }

    /// Prints a step's verb and the rest of its line. Returns false in a dry run.
    pub(super) fn announce(&mut self, step: Option<(&str, String)>) -> bool {
        let is_dry_run = self.visit.policy.is_dry_run;
        let line = step.filter(|_| !self.visit.is_quiet).map(|(verb, rest)| {
            if is_dry_run { format!("  would {verb}{rest}") } else { format!("  {verb}ing{rest}") }
        });
        self.console.print_all(line);
        !is_dry_run
    }
}
