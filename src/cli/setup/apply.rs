//! `callboard setup apply`: brings the hosts up to date with the cluster's directory.

use callboard_client::error::CommandError;

use super::{
    console::Console,
    directory::{ClusterDir, DirectoryArgs},
    rollout::{Rollout, RolloutArgs},
};

/// Bring the hosts up to date with cluster.toml, through ssh
///
/// The command renews the certificates that are due, shows each host's differences, and reloads the
/// member where that is enough. It restarts one member at a time, and only while the others have a
/// quorum. If it cannot finish a host, it exits with status 1, and you can repeat it.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup apply --dry-run
  callboard setup apply")]
pub(super) struct ApplyArgs {
    /// Show the differences, and change nothing
    #[arg(long, conflicts_with = "no_ssh")]
    dry_run: bool,
    /// Install only certificates and revocations, and start or restart nothing. Meant for a timer
    #[arg(long, conflicts_with_all = ["no_ssh", "allow_downtime"])]
    certificates_only: bool,
    #[command(flatten)]
    rollout: RolloutArgs,
    #[command(flatten)]
    directory: DirectoryArgs,
}

pub(super) fn run(args: &ApplyArgs, console: &mut Console<'_>) -> Result<(), CommandError> {
    let mut dir = ClusterDir::find(&args.directory, console.environment)?;
    let mut rollout = Rollout::new(&args.rollout)?;
    rollout.policy.is_dry_run = args.dry_run;
    rollout.policy.is_certificates_only = args.certificates_only;
    rollout.run(&mut dir, console)?;
    if args.dry_run {
        console.print("Nothing was changed.");
    } else if args.certificates_only {
        console.print("All members have current certificates, and are ready.");
    } else if !args.rollout.no_ssh {
        console.print("All members are up to date and ready.");
    }
    Ok(())
}
