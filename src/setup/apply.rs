//! `callboard setup apply`: brings the hosts up to date with the cluster's directory.

use std::path::PathBuf;

use callboard_client::error::CommandError;

use super::{
    console::{Console, listed},
    directory::{ClusterDir, DirectoryArgs},
    rollout::{Package, Rollout, RolloutArgs},
};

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
  callboard setup apply --package callboard_0.9.0_amd64.deb")]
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

pub(super) fn run(args: &ApplyArgs, console: &mut Console<'_>) -> Result<(), CommandError> {
    let mut dir = ClusterDir::find(&args.directory, console.environment)?;
    let only = selected_members(&args.only, &dir)?;
    let package = args.package.as_deref().map(Package::read).transpose()?;
    let mut rollout = Rollout::new(&args.rollout.ssh, !args.rollout.no_ssh)?;
    rollout.package = package;
    rollout.policy.is_dry_run = args.dry_run;
    rollout.policy.is_certificates_only = args.certificates_only;
    rollout.policy.only.clone_from(&only);
    rollout.run(&mut dir, console)?;
    let members = if only.is_empty() {
        "All members".to_owned()
    } else {
        format!("The selected members ({})", listed(only))
    };
    if args.dry_run {
        console.print("Nothing was changed.");
    } else if args.certificates_only {
        console.print(format!("{members} have current certificates, and are ready."));
    } else if !args.rollout.no_ssh {
        console.print(format!("{members} are up to date and ready."));
    }
    Ok(())
}

/// Returns the members that `--only` names. An empty value must not select all.
fn selected_members(values: &[String], dir: &ClusterDir) -> Result<Vec<String>, CommandError> {
    let names: Vec<_> = values.iter().map(|it| it.trim()).filter(|it| !it.is_empty()).collect();
    if names.is_empty() && !values.is_empty() {
        return Err(CommandError::input("--only names no member"));
    }
    let members = dir.description.members();
    let find = |name: &str| {
        let member = members.iter().find(|it| it.name.eq_ignore_ascii_case(name));
        let unknown =
            || CommandError::input(format!("{} has no member {name:?}", dir.description_path()));
        member.map(|it| it.name.clone()).ok_or_else(unknown)
    };
    names.into_iter().map(find).collect()
}
