//! Brings the directory up to date, and then the hosts. Every command that changes hosts uses this.

mod decision;
mod pass;
mod ssh;

use std::time::Duration;

use callboard_client::{error::CommandError, settings::parse_duration};

use self::{
    pass::{Pass, Policy},
    ssh::Ssh,
};
use super::{
    connection::Connection,
    console::{Console, date, explained, listed},
    directory::{ClusterDir, DAY_SECONDS, Phase, Renewal, user_dir},
    member_files::Port,
    names::MemberAddress,
    running_cluster::{Observation, RunningCluster},
    users,
};
use crate::{clock::unix_seconds, storage::mvcc::auth::ROOT};

/// A CA is replaced by hand, and applications take part, so the warning comes this early.
const CA_WARNING_DAYS: i64 = 365;

/// The flags for reaching and changing the hosts.
#[derive(clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct RolloutArgs {
    /// Only write the members' directories, for `scp` and `setup host`
    #[arg(long, conflicts_with_all = ["overwrite", "allow_downtime", "ask_sudo_password", "wait"])]
    pub no_ssh: bool,
    /// Replace the options and files that were changed on a host
    #[arg(long)]
    overwrite: bool,
    /// Restart a member even if the others have no quorum without it
    #[arg(long)]
    allow_downtime: bool,
    /// Prompt once for the password that sudo needs on the hosts
    #[arg(long)]
    ask_sudo_password: bool,
    /// How long a member may take to become ready
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    wait: Duration,
}

/// One command's access to the hosts.
pub(super) struct Rollout {
    pub policy: Policy,
    /// `None` if the user installs the files.
    ssh: Option<Ssh>,
}

impl Rollout {
    pub fn new(args: &RolloutArgs) -> Result<Rollout, CommandError> {
        let RolloutArgs { overwrite, allow_downtime, wait, .. } = *args;
        let ssh = (!args.no_ssh).then(|| Ssh::new(args.ask_sudo_password)).transpose()?;
        Ok(Rollout { policy: Policy { overwrite, allow_downtime, wait, ..Policy::default() }, ssh })
    }

    /// Fails unless every member of the cluster has the directory's files, and is ready.
    pub fn run(&self, dir: &mut ClusterDir, console: &mut Console<'_>) -> Result<(), CommandError> {
        self.refresh_users(dir, console)?;
        let mut observation = self.refresh_members(dir, console)?;
        self.print_warnings(dir, console);
        // A revoked password must not wait for the hosts.
        let mut reconciled = self.reconcile_users(dir, &observation, console);
        let Some(ssh) = &self.ssh else {
            console.print("Install the members' files, one host at a time:");
            console.print_all(dir.listed_members().iter().flat_map(|it| dir.host_commands(it)));
            dir.state.uses_ssh = false;
            return self.save(dir, console).and(reconciled);
        };

        let is_founding = dir.state.phase == Phase::New;
        let mut pass = Pass::new(ssh, &self.policy);
        pass.run(dir, &observation, console);
        let is_settled =
            dir.state.phase == Phase::Established && matches!(observation, Observation::Running(_));
        if !is_settled && !self.policy.is_dry_run && pass.has_ready_member() {
            // The cluster has just been founded or repaired, which changes the members' files.
            dir.state.phase = dir.state.phase.max(Phase::Founded);
            observation = self.refresh_members(dir, console)?;
            pass.is_quiet = is_founding;
            pass.run(dir, &observation, console);
            reconciled = reconciled.and_then(|()| self.reconcile_users(dir, &observation, console));
        }
        self.save(dir, console)?;

        let mut failures = Vec::new();
        if !pass.unfinished.is_empty() {
            failures.push(format!("could not finish {}", listed(pass.unfinished.values())));
        }
        if let Observation::NoQuorum(error) = observation
            && dir.state.phase >= Phase::Founded
        {
            failures.push(explained(error));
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

    /// Renews the users' certificates first, because `root` needs its own to reach the cluster.
    fn refresh_users(
        &self,
        dir: &mut ClusterDir,
        console: &mut Console<'_>,
    ) -> Result<(), CommandError> {
        let mut renewed = dir.users()?;
        renewed.retain(|name| dir.refresh_user(name, Renewal::IfNeeded) && name != ROOT);
        // If root trusts another CA, the directory's may be one that was retired by hand.
        dir.check(|subdir| subdir == user_dir(ROOT))?;
        if !renewed.is_empty() {
            let (names, users) = (listed(renewed), dir.files.shown("users"));
            dir.notes.push(format!(
                "Renewed the certificates of {names}. Give each its directory from {users}."
            ));
        }
        self.save(dir, console)
    }

    fn refresh_members(
        &self,
        dir: &mut ClusterDir,
        console: &mut Console<'_>,
    ) -> Result<Observation, CommandError> {
        let observation = RunningCluster::observe(dir, console.environment)?;
        if dir.state.phase == Phase::New {
            let founders =
                dir.description.members().into_iter().map(|it| format!("{}={}", it.name, it.host));
            MemberAddress::parse_founders(&founders.collect::<Vec<_>>())?;
        }
        for port in Port::ALL {
            if dir.authority(port).crl.is_none() && !self.policy.is_certificates_only {
                dir.authority_mut(port).sign_crl()?;
            }
        }
        let members = dir.listed_members();
        dir.refresh_members(&members, Renewal::IfNeeded);
        dir.check(|subdir| members.iter().any(|member| member.name == subdir))?;
        dir.record_version(&members)?;
        self.save(dir, console)?;
        Ok(observation)
    }

    fn reconcile_users(
        &self,
        dir: &ClusterDir,
        observation: &Observation,
        console: &mut Console<'_>,
    ) -> Result<(), CommandError> {
        let Observation::Running(cluster) = observation else { return Ok(()) };
        users::reconcile(
            dir,
            &Connection::new(dir, ROOT, &cluster.endpoints)?,
            self.policy.is_dry_run,
            console,
        )
    }

    fn print_warnings(&self, dir: &ClusterDir, console: &mut Console<'_>) {
        for port in Port::ALL
            .into_iter()
            .filter(|port| !self.policy.required_files.contains(&port.files().ca))
        {
            let (authority, port) = (dir.authority(port), port.name());
            let (end, command) =
                (authority.certificate().not_after, format!("`callboard setup replace-ca {port}`"));
            if authority.replacement().is_some() {
                console.print(format!(
                    "Note: the replacement of the {port} CA is unfinished. {command} continues it."
                ));
            } else if end < unix_seconds() + CA_WARNING_DAYS * DAY_SECONDS {
                console.print(format!(
                    "Warning: the {port} CA expires on {}. Run {command}.",
                    date(end)
                ));
            }
        }
        let shared = dir.description.options(None);
        for MemberAddress { name, host } in dir.description.members() {
            if !dir.state.members.contains_key(&name) {
                let flag =
                    if dir.state.former_replicas.contains(&name) { " --replica" } else { "" };
                console.print(format!(
                    "Warning: skipping {name}, which is not in the cluster. Add it with `callboard \
                     setup member {name}={host}{flag}`, or retire it with `callboard setup revoke {name}`."
                ));
            }
            let mut own = dir.description.options(Some(&name));
            own.retain(|option, value| shared.get(option).is_some_and(|it| it != value));
            if !own.is_empty() {
                console.print(format!(
                    "Note: [members.{name}.options] overrides {}.",
                    listed(own.keys())
                ));
            }
        }
    }

    fn save(&self, dir: &mut ClusterDir, console: &mut Console<'_>) -> Result<(), CommandError> {
        if self.policy.is_dry_run {
            console.print_all(dir.notes.drain(..).map(|note| format!("(dry run) {note}")));
            return Ok(());
        }
        dir.save(console)
    }
}
