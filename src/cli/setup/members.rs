//! The subcommands of `setup` that describe a cluster's members and update their hosts.

use std::{path::PathBuf, time::Duration};

use callboard_client::{error::CommandError, settings::parse_duration};

use super::shared_flags::{DirectoryArgs, RolloutArgs, SshArgs, ValidityArgs};
use crate::setup::{self, Console, NewCluster, Policy, Restart, RolloutOptions};

/// Write the CAs, certificates and configuration files of a new cluster
///
/// The cluster has TLS and authentication from its first request. The command contacts no host. It
/// saves an administrator's context under the name of the directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup cluster n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --dir prod
  callboard setup cluster n1=db.example.com --dir staging")]
pub(super) struct ClusterArgs {
    /// Each member's name, and the IP address or host name of its host
    #[arg(value_name = "NAME=HOST", required = true)]
    members: Vec<String>,
    /// The directory to create. It holds the CAs' keys, so keep it private
    #[arg(long)]
    dir: PathBuf,
    /// Further names for every member's certificate, such as that of a load balancer
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    names: Vec<String>,
    #[command(flatten)]
    validity: ValidityArgs,
}

impl ClusterArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let ClusterArgs { members, dir, names, validity } = self;
        setup::create_cluster(&NewCluster { members, dir, names, days: validity.days }, console)
    }
}

/// Bring the hosts up to date with cluster.toml, through ssh
///
/// The command renews the certificates that are due, checks all hosts, and then reloads or restarts
/// one member at a time. If a change harms a member, that member goes back to its previous options,
/// and the others keep theirs. If the command cannot finish a host, it exits with status 1, and you
/// can repeat it.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup apply --dry-run
  callboard setup apply
  callboard setup apply --package callboard_0.11.0_amd64.deb")]
pub(super) struct ApplyArgs {
    /// Show the differences and run the checks, but change nothing
    #[arg(long, conflicts_with = "no_ssh")]
    dry_run: bool,
    /// Install only certificates and revocations, and start or restart nothing. Meant for a timer
    #[arg(long, conflicts_with_all = ["no_ssh", "allow_downtime"])]
    certificates_only: bool,
    /// Install this .deb or .rpm together with the options, on each host that does not have it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["no_ssh", "certificates_only"])]
    package: Option<PathBuf>,
    /// Update only these members. May be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "no_ssh")]
    only: Vec<String>,
    #[command(flatten)]
    rollout: RolloutArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl ApplyArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let directory = self.directory.into_selector();
        let mut options = self.rollout.into_options();
        options.policy.is_dry_run = self.dry_run;
        options.policy.is_certificates_only = self.certificates_only;
        options.policy.only = self.only;
        setup::apply_directory(&directory, options, self.package.as_deref(), console)
    }
}

/// Restart the members or reboot their hosts, one at a time, through ssh
///
/// The command has the checks of `setup apply`. It restarts a member only if the others keep their
/// quorum, and stops at the first that does not become ready. It installs certificates that are due,
/// but fails if options have yet to be applied.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup restart
  callboard setup restart --reboot
  callboard setup restart --only n2")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct RestartArgs {
    /// Reboot each host, instead of restarting only its member
    #[arg(long)]
    reboot: bool,
    /// Run the checks, but restart nothing
    #[arg(long)]
    dry_run: bool,
    /// Restart only these members. May be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Restart a member even if the others have no quorum without it
    #[arg(long)]
    allow_downtime: bool,
    /// Prompt once for the password that sudo needs on the hosts
    #[arg(long)]
    ask_sudo_password: bool,
    /// How long a host may take to return, and its member to become ready [default: 2m, or 15m with
    /// --reboot]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(default_value = "2m", default_value_if("reboot", "true", "15m"))]
    #[arg(hide_default_value = true)]
    wait: Duration,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl RestartArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let policy = Policy {
            restart: Some(if self.reboot { Restart::Host } else { Restart::Service }),
            is_dry_run: self.dry_run,
            only: self.only,
            allow_downtime: self.allow_downtime,
            wait: self.wait,
            ..Policy::default()
        };
        let options =
            RolloutOptions { policy, uses_ssh: true, asks_sudo_password: self.ask_sudo_password };
        setup::apply_directory(&self.directory.into_selector(), options, None, console)
    }
}

/// Add a member or a replica to a running cluster, and write its directory
///
/// A member joins as a learner, and gets its vote once it has caught up. Repeating the command adds
/// nothing twice.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup member n4=10.0.0.4
  callboard setup member r1=10.1.0.1 --replica")]
pub(super) struct MemberArgs {
    /// The member's name, and the IP address or host name of its host
    #[arg(value_name = "NAME=HOST")]
    member: String,
    /// Add a replica, which serves clients and never votes
    #[arg(long)]
    replica: bool,
    #[command(flatten)]
    validity: ValidityArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl MemberArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let directory = self.directory.into_selector();
        setup::add_member(&directory, &self.member, self.replica, self.validity.days, console)
    }
}

/// Take over a running cluster whose directory is lost, and keep its data and users
///
/// First write a new directory for the same members with `setup cluster`. This command reads the
/// options from the hosts, replaces the peer CA, and gives root a new password. The applications
/// keep their access until `setup replace-ca client --finish`. If the command fails, repeat it.
#[derive(clap::Args)]
#[command(after_help = "Example:
  callboard setup cluster n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --dir prod
  callboard setup take-over --dir prod")]
pub(super) struct TakeOverArgs {
    #[command(flatten)]
    ssh: SshArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

impl TakeOverArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        let directory = self.directory.into_selector();
        setup::take_over_cluster(&directory, self.ssh.into_options(), console)
    }
}

/// Install a member's directory on its host, and start the service
///
/// Use this as root where `setup apply` cannot reach the host. It does not wait for the other hosts.
/// Repeating it installs what is new, and keeps your edits.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  sudo callboard setup host n1")]
pub(super) struct HostArgs {
    /// A copy of the member's directory from `setup cluster` or `setup member`
    #[arg(id = "DIR")]
    dir: PathBuf,
    /// Replace the options and files that were changed on this host
    #[arg(long)]
    overwrite: bool,
}

impl HostArgs {
    pub(super) fn run(self, console: &mut Console<'_>) -> Result<(), CommandError> {
        setup::install_member(&self.dir, self.overwrite, console)
    }
}
