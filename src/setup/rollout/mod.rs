//! Brings the directory up to date, and then the hosts. Every command that changes hosts uses this.
//!
//! [`inspection`] checks all hosts first, with their plans from [`planning`]. [`pass`] then takes
//! one at a time through the [`procedure`], whose steps [`update`] carries out. A [`recovery`] first
//! replaces the members' data.

mod decision;
mod hosts;
mod inspection;
mod limits;
mod others;
mod package;
mod pass;
mod planning;
mod previous;
mod probe;
mod procedure;
mod reboot;
mod recovery;
mod refresh;
mod side_effects;
mod ssh;
mod update;
mod upgrade;
mod visit;

use callboard_client::error::CommandError;

pub use self::{
    decision::{Policy, Restart},
    recovery::{RestoreRequest, RestoreSource, SnapshotFile},
};
pub(super) use self::{hosts::Hosts, package::Package};
use self::{
    refresh::{print_warnings, reconcile_users, refresh_members, refresh_users, save},
    visit::Visit,
};
use super::{
    console::{Console, explained, listed},
    directory::{ClusterDir, Phase},
    running_cluster::Observation,
};

/// How a command reaches the hosts, and what it may do there.
pub struct RolloutOptions {
    pub policy: Policy,
    /// `false` if the user installs the files.
    pub uses_ssh: bool,
    pub asks_sudo_password: bool,
}

/// One command's access to the hosts.
pub(super) struct Rollout {
    pub policy: Policy,
    pub package: Option<Package>,
    /// `None` if the user installs the files.
    pub hosts: Option<Hosts>,
}

impl Rollout {
    pub fn new(options: RolloutOptions) -> Result<Rollout, CommandError> {
        let RolloutOptions { policy, uses_ssh, asks_sudo_password } = options;
        let hosts = uses_ssh.then(|| Hosts::new(asks_sudo_password, policy.wait)).transpose()?;
        Ok(Rollout { policy, package: None, hosts })
    }

    /// Fails unless every selected member has the directory's files, and is ready.
    pub fn run(
        &mut self,
        dir: &mut ClusterDir,
        console: &mut Console<'_>,
    ) -> Result<(), CommandError> {
        let policy = &self.policy;
        refresh_users(policy, dir, console)?;
        let mut observation = refresh_members(policy, dir, console)?;
        print_warnings(policy, dir, console);
        // A revoked password must not wait for the hosts.
        let mut reconciled = reconcile_users(policy, dir, &observation, console);
        let Some(hosts) = &mut self.hosts else {
            console.print("Install the members' files, one host at a time:");
            console.print_all(dir.listed_members().iter().flat_map(|it| dir.host_commands(it)));
            dir.state.uses_ssh = false;
            return save(policy, dir, console).and(reconciled);
        };

        let is_founding = dir.state.phase == Phase::New;
        let mut visit = Visit::new(hosts, policy, self.package.as_ref());
        if self.package.is_some() && !is_founding {
            visit.cluster_version = probe::cluster_version(dir, console.environment);
        }
        let mut inspections = visit.inspect_all(dir, observation.cluster(), console)?;
        if visit.merge_revocations(&mut inspections, dir) {
            refresh_users(policy, dir, console)?;
            observation = refresh_members(policy, dir, console)?;
            reconciled = reconcile_users(policy, dir, &observation, console);
            inspections = visit.inspect_all(dir, observation.cluster(), console)?;
        }
        side_effects::announce(policy, &inspections, console)?;
        side_effects::check_restart(policy, &inspections)?;
        visit.update_all(inspections, dir, observation.cluster(), console);
        visit.restart = None;
        let is_settled = dir.state.phase == Phase::Established && observation.cluster().is_some();
        if !is_settled && !policy.is_dry_run && !visit.ready.is_empty() {
            // The cluster has just been founded or repaired, which changes the members' files.
            dir.state.phase = dir.state.phase.max(Phase::Founded);
            observation = refresh_members(policy, dir, console)?;
            visit.is_quiet = is_founding;
            let inspections = visit.inspect_all(dir, observation.cluster(), console)?;
            visit.update_all(inspections, dir, observation.cluster(), console);
            reconciled =
                reconciled.and_then(|()| reconcile_users(policy, dir, &observation, console));
        }
        save(policy, dir, console)?;

        let mut failures = Vec::new();
        if !visit.unfinished.is_empty() {
            failures.push(format!("could not finish {}", listed(visit.unfinished.values())));
        }
        if !visit.untried_backups.is_empty() {
            failures.push(format!(
                "the new backup options are installed but untested on {}, whose metrics this machine \
                 cannot read; move the leadership to each, and run `callboard doctor` on its host",
                listed(&visit.untried_backups)
            ));
        }
        match observation {
            Observation::NoQuorum(error) if dir.state.phase >= Phase::Founded => {
                failures.push(explained(error));
            }
            Observation::NoQuorum(_) => {}
            Observation::Running(cluster) => {
                let alarm = probe::alarms(dir, &cluster.endpoints).unwrap_or_default().pop();
                console.print_all(alarm.map(|it| {
                    let name = it.alarm().as_str_name();
                    format!("Warning: the alarm {name} stops writes. Run `callboard doctor`.")
                }));
                let available = probe::available_raise(dir, &cluster.endpoints);
                console.print_all(available.map(|raise| {
                    format!(
                        "The cluster version is {}. {}Once you no longer need to downgrade, run \
                         `callboard cluster-version raise`.",
                        raise.from,
                        raise.effects()
                    )
                }));
            }
        }
        failures.extend(
            [reconciled, dir.check(|_| true)].into_iter().filter_map(Result::err).map(explained),
        );
        if failures.is_empty() {
            return Ok(());
        }
        Err(CommandError::failure(failures.join("\n"))
            .with_hint("remove the cause, and repeat the command"))
    }
}
