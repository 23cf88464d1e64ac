//! `callboard setup renew`: issues new certificates for all members and users in a directory.

use callboard_client::{error::CommandError, settings::Environment};

use super::directory::{ClusterDir, DirectoryArgs};
use crate::{config::Url, storage::mvcc::auth::ROOT};

/// Renew the certificates of all members and users
///
/// The command contacts no host. The earlier certificates stay valid until they expire.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  callboard setup renew --dir prod")]
pub(super) struct RenewArgs {
    #[command(flatten)]
    directory: DirectoryArgs,
}

pub(super) fn run(
    args: &RenewArgs,
    environment: &Environment,
) -> Result<Vec<String>, CommandError> {
    let dir = ClusterDir::find(&args.directory, environment)?;
    let (members, users) = (dir.members()?, [vec![ROOT.to_owned()], dir.users()?].concat());
    let configs = members.iter().map(|name| dir.member_config(name));
    let configs = configs.collect::<Result<Vec<_>, _>>()?;
    let mut commands = Vec::new();
    for (name, config) in members.iter().zip(configs) {
        let peer_hosts = hosts(&config.initial_advertise_peer_urls);
        dir.issue_member(name, &hosts(&config.advertise_client_urls), &peer_hosts)?;
        commands.extend(peer_hosts.first().into_iter().flat_map(|it| dir.host_commands(name, it)));
    }
    users.iter().try_for_each(|name| dir.issue_user(name))?;
    let mut report = vec![
        format!(
            "Wrote certificates that are valid for {} days in {}:",
            dir.validity.days,
            dir.path.display()
        ),
        format!("  members: {}", members.join(" ")),
        format!("  users: {}", users.join(" ")),
        "\nInstall the members' certificates, which needs no restart:".to_owned(),
    ];
    report.extend(commands);
    report.push(format!(
        "Then give each application that uses a certificate its directory from {}.",
        dir.path.join("users").display()
    ));
    Ok(report)
}

fn hosts(urls: &[Url]) -> Vec<String> {
    urls.iter().filter(|url| !url.scheme().is_unix()).map(|url| url.host().to_owned()).collect()
}
