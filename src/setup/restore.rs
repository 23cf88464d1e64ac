//! `callboard setup restore`: recovers the cluster from its backup, a snapshot or a member.

use std::path::Path;

use callboard_client::error::CommandError;

use super::{
    console::Console,
    directory::{ClusterDir, DirectorySelector},
    rollout::{Package, RestoreRequest, RestoreSource, Rollout, RolloutOptions},
};

/// Replaces the cluster with one that has the data of a source, and installs `package` on the hosts
/// that lack it. The names in the request are as the user has typed them.
pub fn restore_cluster(
    directory: &DirectorySelector,
    options: RolloutOptions,
    package: Option<&Path>,
    mut request: RestoreRequest,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let mut dir = ClusterDir::find_for_recovery(directory, console.environment)?;
    let lost = request.lost.iter().map(|name| name.trim()).filter(|name| !name.is_empty());
    request.lost = lost.map(|name| find_member(&dir, name)).collect::<Result<_, _>>()?;
    if let RestoreSource::Member(name) = &mut request.source {
        *name = find_member(&dir, name.trim())?;
    }
    let package = package.map(Package::read).transpose()?;
    let mut rollout = Rollout::new(options)?;
    rollout.package = package;
    rollout.recover(&mut dir, &request, console)
}

/// Returns the name of a member that is described, or that the cluster is known to have.
fn find_member(dir: &ClusterDir, name: &str) -> Result<String, CommandError> {
    let found = dir.member_names().into_iter().find(|it| it.eq_ignore_ascii_case(name));
    let path = dir.description_path();
    found.ok_or_else(|| CommandError::input(format!("{path} has no member {name:?}")))
}
