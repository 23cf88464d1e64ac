//! `callboard setup apply` and `setup restart`: bring the hosts up to date with the cluster's
//! directory, and restart them.

use std::path::Path;

use callboard_client::error::CommandError;

use super::{
    console::{Console, listed},
    directory::{ClusterDir, DirectorySelector},
    rollout::{Package, Rollout, RolloutOptions},
};

/// Updates the hosts, and installs `package` on those that lack it. The names in the policy's
/// `only` are as the user has typed them.
pub fn apply_directory(
    directory: &DirectorySelector,
    mut options: RolloutOptions,
    package: Option<&Path>,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let mut dir = ClusterDir::find(directory, console.environment)?;
    options.policy.only = selected_members(&options.policy.only, &dir)?;
    let package = package.map(Package::read).transpose()?;
    let mut rollout = Rollout::new(options)?;
    rollout.package = package;
    rollout.run(&mut dir, console)?;
    let policy = &rollout.policy;
    let members = if policy.only.is_empty() {
        "All members".to_owned()
    } else {
        format!("The selected members ({})", listed(&policy.only))
    };
    if policy.is_dry_run {
        console.print("Nothing was changed.");
    } else if policy.restart.is_some() {
        console.print(format!("{members} have been restarted, and are ready."));
    } else if policy.is_certificates_only {
        console.print(format!("{members} have current certificates, and are ready."));
    } else if rollout.hosts.is_some() {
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
