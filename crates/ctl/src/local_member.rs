//! Directs `status`, `doctor` and `top` to this host's member if the user has named no cluster, and
//! tells the users of other commands where that member is.
//!
//! They present the member's own certificate, which only root and the service can read. In a cluster
//! from `callboard setup`, it names no user, and so gives no access to keys.

use std::{io, path::Path};

use callboard_client::{
    error::CommandError,
    local_data::LocalData,
    rpc::{RpcError, api::etcdserverpb::StatusRequest, client::Client},
    settings::{DEFAULT_ENDPOINT, GlobalArgs},
};
use callboard_common::quoting::shell_quoted;
use rustix::{
    fs::{Access, access},
    process::geteuid,
};

use crate::commands::Command;

/// Fills in the options that reach this host's member, unless the default endpoint responds.
pub async fn complete(
    command: &Command,
    global: &mut GlobalArgs,
    local_data: &dyn LocalData,
) -> Result<(), CommandError> {
    if !matches!(command, Command::Doctor(_) | Command::Status(_) | Command::Top(_)) {
        return Ok(());
    }
    let is_given = |option| global.given.contains(option);
    if names_cluster(global) {
        return Ok(());
    }
    let Some(member) = local_data.local_member().transpose() else { return Ok(()) };
    if member.as_ref().is_ok_and(|member| member.endpoints.iter().all(|url| is_default(url)))
        || responds(global, DEFAULT_ENDPOINT).await
    {
        return Ok(());
    }
    let mut member = member.map_err(|error| not_checked(&error.to_string()))?;
    let files = [&member.cacert, &member.cert, &member.key];
    let unreadable = files.into_iter().flatten().find_map(|path| read_error(path));
    if let Some(cause) = unreadable {
        if !is_given("cacert") && !global.insecure_skip_tls_verify {
            return Err(not_checked(&cause));
        }
        (member.cacert, member.cert, member.key) = (None, None, None);
    }
    member.complete(global)?;
    global.has_member_certificate = member.cert.is_some() && global.cert == member.cert;
    global.endpoints.truncate(1);
    for endpoint in member.endpoints {
        if responds(global, &endpoint).await {
            global.endpoints = vec![endpoint];
            break;
        }
    }
    Ok(())
}

/// Returns how to reach the cluster of this host's member, for a command that has found nothing at
/// the default endpoint.
pub fn hint(global: &GlobalArgs, local_data: &dyn LocalData) -> Option<String> {
    if names_cluster(global) || global.endpoints != [DEFAULT_ENDPOINT] {
        return None;
    }
    let Ok(member) = local_data.local_member().transpose()? else {
        return Some(
            "this host has a member, whose configuration this user cannot use; name its cluster \
             with --context or --endpoints"
                .to_owned(),
        );
    };
    let endpoint =
        member.endpoints.first().filter(|_| !member.endpoints.iter().any(|it| is_default(it)))?;
    let endpoint = shell_quoted(endpoint);
    Some(if endpoint.contains("https://") {
        format!(
            "this host's member listens elsewhere: pass --endpoints {endpoint} with --cacert and a \
             user's credentials, or run the command on the administrator's workstation\n\
             `sudo callboard status` checks the cluster from here"
        )
    } else {
        format!("this host's member listens elsewhere: pass --endpoints {endpoint}")
    })
}

fn names_cluster(global: &GlobalArgs) -> bool {
    let is_given = |option| global.given.contains(option);
    global.context.is_some() || is_given("endpoints") || is_given("discovery-srv")
}

fn is_default(url: &str) -> bool {
    matches!(url.strip_prefix("http://"), Some(DEFAULT_ENDPOINT | "localhost:2379"))
}

async fn responds(global: &GlobalArgs, endpoint: &str) -> bool {
    let Ok(client) = Client::new(global, vec![endpoint.to_owned()], None) else { return false };
    let response = client.call_endpoint(endpoint, StatusRequest {}, global.dial_timeout).await;
    matches!(response, Ok(_) | Err(RpcError::Rejected { .. }))
}

fn read_error(path: &Path) -> Option<String> {
    let error = io::Error::from(access(path, Access::READ_OK).err()?);
    Some(format!("{}: {error}", path.display()))
}

fn not_checked(cause: &str) -> CommandError {
    let remedy = if geteuid().is_root() { "correct that" } else { "run this command with sudo" };
    CommandError::failure(format!("cannot check the member on this host: {cause}"))
        .with_hint(format!("{remedy}, or name the cluster with --context or --endpoints"))
}
