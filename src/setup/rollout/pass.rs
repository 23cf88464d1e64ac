//! Updates the inspected hosts, one at a time, and reports on each.

use std::time::Duration;

use callboard_client::error::CommandError;

use super::{
    decision::Standing,
    inspection::Inspections,
    package::Upload,
    procedure::Halt,
    update::Update,
    visit::{Host, SHORT_WAIT, Visit, label},
};
use crate::setup::{
    console::{Console, listed},
    directory::{ClusterDir, Phase},
    protocol::{ServiceState, StoredData},
    running_cluster::RunningCluster,
};

impl Visit<'_> {
    pub fn update_all(
        &mut self,
        inspections: Inspections,
        dir: &mut ClusterDir,
        cluster: Option<&RunningCluster>,
        console: &mut Console<'_>,
    ) {
        let mut hosts = self.collect_hosts(inspections, dir, console);
        dir.state.uses_ssh |= !hosts.is_empty();
        let has_data = hosts.iter().any(|host| host.plan.data != StoredData::Empty);
        dir.state.phase = dir.state.phase.max(if has_data { Phase::Founded } else { Phase::New });
        // Without a record, any host that has not been inspected may have the data.
        let has_all = self.unfinished.is_empty() && self.policy.only.is_empty();
        if dir.state.phase == Phase::New || (dir.state.phase == Phase::Unknown && has_all) {
            for host in &mut hosts {
                host.standing = Standing::Founder;
            }
        }
        // Members that are down come first, because the others' restarts may need them. A
        // repetition continues with the member on which the command has failed.
        hosts.sort_by_key(|Host { member, plan, .. }| {
            let is_attempted = dir.state.attempts.contains_key(&member.name);
            (plan.service.is_running(), !is_attempted, plan.service == ServiceState::Active)
        });

        let mut awaited = Vec::new();
        for host in &hosts {
            self.print_plan(host, console);
            match self.update(host, dir, cluster, console) {
                Ok(()) => awaited.push(host),
                Err(error) => self.fail(&host.member, error, self.is_quiet, console),
            }
        }
        self.await_all(awaited, dir, console);
    }

    /// Reports the failed inspections, and stops a change that has failed its checks on a host.
    fn collect_hosts(
        &mut self,
        inspections: Inspections,
        dir: &mut ClusterDir,
        console: &mut Console<'_>,
    ) -> Vec<Host> {
        let mut hosts = Vec::new();
        for (member, result) in inspections {
            let halt =
                |includes_certificates| Halt { member: member.name.clone(), includes_certificates };
            match result {
                Ok(host) => {
                    let Host { plan, objection, .. } = &host;
                    if objection.is_some()
                        || plan.changed_names().any(|it| plan.unusable_paths.contains_key(it))
                    {
                        self.stop(halt(false));
                    }
                    plan.unknown_version.iter().for_each(|version| dir.adopt_version(version));
                    hosts.push(host);
                }
                Err(error) => {
                    if let Some(attempt) =
                        dir.state.attempts.get(&member.name).filter(|it| !it.is_undone)
                    {
                        self.stop(halt(attempt.has_new_certificates));
                    }
                    self.fail(&member, error, true, console);
                }
            }
        }
        hosts
    }

    /// Gives a host its files and the package.
    fn update(
        &mut self,
        host: &Host,
        dir: &mut ClusterDir,
        cluster: Option<&RunningCluster>,
        console: &mut Console<'_>,
    ) -> Result<(), CommandError> {
        let result =
            Update { visit: self, host, dir, cluster, console, has_restarted: false }.run();
        result.map_err(|error| match self.replaced_package(host, dir) {
            Some(version) => error.with_hint(format!(
                "to go back, run `callboard setup apply --only {} --package FILE` with the package \
                 {version}, after you have removed the options that it lacks from cluster.toml",
                host.member.name
            )),
            None => error,
        })?;
        let plan = &host.plan;
        match self.policy.required_files.iter().find(|name| plan.unused_tls_files.contains(**name))
        {
            Some(name) => Err(CommandError::failure(format!("the member does not use {name}"))
                .with_hint("remove the option that names another file")),
            None => Ok(()),
        }
    }

    /// Returns the package that a harmed member had before its update, if the host no longer has it.
    fn replaced_package(&mut self, host: &Host, dir: &ClusterDir) -> Option<String> {
        let attempt = dir.state.attempts.get(&host.member.name).filter(|it| !it.is_undone)?;
        let previous = attempt.previous_package.clone()?;
        let installed = self.package?.installed(self.hosts, &host.destination).ok()?;
        (installed.version() != Some(&previous)).then_some(previous)
    }

    /// Waits for founders, and for members that have lost their quorum. They become ready only together.
    fn await_all(&mut self, mut hosts: Vec<&Host>, dir: &ClusterDir, console: &mut Console<'_>) {
        let is_left_stopped = |host: &Host| {
            host.standing == Standing::Unconfirmed && host.plan.service == ServiceState::Stopped
        };
        let voters: Vec<_> = dir.state.members.iter().filter(|(_, it)| !it.is_replica).collect();
        let running = hosts.iter().filter(|host| !is_left_stopped(host)).count()
            + voters.iter().filter(|(name, _)| !self.policy.selects(name)).count();
        let can_succeed = 2 * running > voters.len() && !self.policy.is_dry_run;
        let mut wait = if can_succeed { self.policy.wait } else { Duration::ZERO };
        // In a dry run, a host that lacks the package may have no agent to ask.
        let is_pending = |host: &Host| host.upload.is_some() && self.policy.is_dry_run;
        hosts.retain(|host| !self.ready.contains(&host.member.name) && !is_pending(host));
        for host in hosts {
            if is_left_stopped(host) {
                let error = CommandError::failure(
                    "the service stays stopped, because no quorum responds",
                )
                .with_hint(
                    "once the host has the right data, run `systemctl start callboard` there",
                )
                .with_hint("if the quorum is lost for good, see `callboard setup restore --help`");
                self.fail(&host.member, error, true, console);
            } else if let Err(error) = self.await_ready(host, wait) {
                wait = wait.min(SHORT_WAIT);
                self.fail(&host.member, error.into(), true, console);
            }
        }
    }

    fn print_plan(&self, host: &Host, console: &mut Console<'_>) {
        let Host { member, plan, upload, objection, .. } = host;
        if self.is_quiet {
            return;
        }
        let is_current = plan.changes.is_empty()
            && plan.restart_for.is_empty()
            && upload.is_none()
            && objection.is_none()
            && self.restart.is_none();
        console.print(format!(
            "{}:{}",
            label(member),
            if is_current { " no differences" } else { "" }
        ));
        console.print_all(upload.as_ref().map(|Upload { installed, version, .. }| {
            let is_same = installed.version() == Some(version);
            let reason = if is_same { ", because the host's binary differs" } else { "" };
            format!("  package: {} -> {version}{reason}", installed.shown())
        }));
        console.print_all(plan.changes.iter().map(|line| format!("  {line}")));
        for (names, text) in [
            (listed(&plan.overridden), "overridden by the new options"),
            (
                listed(&plan.local_options),
                "kept, but set only on this host and not in cluster.toml",
            ),
            (listed(&plan.unused_tls_files), "not in use, because the options name other files"),
        ] {
            console.print_all((!names.is_empty()).then(|| format!("  {text}: {names}")));
        }
    }
}
