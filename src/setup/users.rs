//! Compares the cluster's users with the directory's. They differ after a restore.

use callboard_client::{
    error::CommandError,
    rpc::{
        RpcError,
        api::etcdserverpb::{
            AuthStatusRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
            AuthUserListRequest, AuthenticateRequest,
        },
    },
};

use super::{connection::Connection, console::Console, directory::ClusterDir};

/// Withdraws the revoked passwords that the cluster accepts, and reports the other differences.
pub(super) fn reconcile(
    dir: &ClusterDir,
    root: &Connection,
    is_dry_run: bool,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    if !root.call(AuthStatusRequest {})?.enabled {
        console.print("Warning: authentication is disabled; run `callboard auth enable`.");
        return Ok(());
    }
    let users = root.call(AuthUserListRequest {})?.users;
    for (name, revoked) in dir.state.revoked_passwords.iter().filter(|(it, _)| users.contains(it)) {
        // Trying the current password first avoids failed logins.
        let current = dir.password(name)?;
        if accepts_any(root, name, &current)? {
            continue;
        }
        if accepts_any(root, name, revoked)? {
            if !is_dry_run {
                withdraw_password(root, name, current)?;
            }
            let verb = if is_dry_run { "Would withdraw" } else { "Withdrew" };
            console.print(format!(
                "{verb} the revoked password of {name}, which the cluster accepted again."
            ));
        } else if current.is_none() {
            console.print(format!(
                "Warning: the revoked user {name} exists again, with another password."
            ));
        }
    }
    for name in dir.users()?.iter().filter(|name| !users.contains(name)) {
        console.print(format!(
            "Note: the cluster has no user {name}. Run `callboard setup revoke {name}`, or after a \
             restore, create it again with --keep-credentials."
        ));
    }
    Ok(())
}

/// Gives a user its `new` password, or else deletes the user.
pub(super) fn withdraw_password(
    root: &Connection,
    name: &str,
    new: Option<String>,
) -> Result<(), RpcError> {
    let name = name.to_owned();
    match new {
        Some(password) => root
            .call(AuthUserChangePasswordRequest { name, password, ..Default::default() })
            .map(drop),
        None => root.call(AuthUserDeleteRequest { name }).map(drop),
    }
}

fn accepts_any<'a>(
    root: &Connection,
    name: &str,
    passwords: impl IntoIterator<Item = &'a String>,
) -> Result<bool, RpcError> {
    for password in passwords {
        match root.call(AuthenticateRequest { name: name.to_owned(), password: password.clone() }) {
            Ok(_) => return Ok(true),
            Err(error) if error.is_temporary() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(false)
}
