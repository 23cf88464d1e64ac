//! The flags that several subcommands of `setup` have.

use std::{path::PathBuf, time::Duration};

use callboard_client::settings::parse_duration;

use crate::{
    setup::{DirectorySelector, Policy, RolloutOptions},
    tls::ca::DAYS_MAX,
};

/// The flags that select an existing cluster's directory.
#[derive(clap::Args)]
pub(super) struct DirectoryArgs {
    /// The directory that `setup cluster` has written [default: that of the current context]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Use the directory of this saved context
    #[arg(long, value_name = "NAME", conflicts_with = "dir")]
    context: Option<String>,
}

impl DirectoryArgs {
    pub(super) fn into_selector(self) -> DirectorySelector {
        DirectorySelector { dir: self.dir, context: self.context }
    }
}

/// The flag for the validity period of certificates.
#[derive(clap::Args)]
pub(super) struct ValidityArgs {
    /// Validity of the new certificates and of their renewals [default: the last value, `days` in
    /// cluster.toml, or else 825, and for peer certificates as long as their CA]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(DAYS_MAX)))]
    pub days: Option<u32>,
}

/// The flags for reaching and changing the hosts.
#[derive(clap::Args)]
pub(super) struct RolloutArgs {
    /// Only write the members' directories, for `scp` and `setup host`
    #[arg(long, conflicts_with_all = ["overwrite", "allow_downtime", "ask_sudo_password", "wait"])]
    no_ssh: bool,
    #[command(flatten)]
    ssh: SshArgs,
}

impl RolloutArgs {
    pub(super) fn into_options(self) -> RolloutOptions {
        RolloutOptions { uses_ssh: !self.no_ssh, ..self.ssh.into_options() }
    }
}

/// The flags of a rollout through `ssh`.
#[derive(clap::Args)]
pub(super) struct SshArgs {
    /// Replace the options and files that were changed on a host
    #[arg(long)]
    overwrite: bool,
    /// Restart a member even if the others have no quorum without it
    #[arg(long)]
    allow_downtime: bool,
    /// Prompt once for the password that sudo needs on the hosts
    #[arg(long)]
    ask_sudo_password: bool,
    /// How long a member may take to become ready, and a host to respond (at least 30s)
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    wait: Duration,
}

impl SshArgs {
    pub(super) fn into_options(self) -> RolloutOptions {
        let SshArgs { overwrite, allow_downtime, ask_sudo_password, wait } = self;
        RolloutOptions {
            policy: Policy { overwrite, allow_downtime, wait, ..Policy::default() },
            uses_ssh: true,
            asks_sudo_password: ask_sudo_password,
        }
    }
}
