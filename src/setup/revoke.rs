//! `callboard setup revoke`: withdraws the credentials of a user or of a removed member.

use callboard_client::{error::CommandError, rpc::api::etcdserverpb::AuthUserListRequest};

use super::{
    connection::Connection,
    console::Console,
    directory::{ClusterDir, DirectorySelector, Owner, user_dir},
    member_files::Port,
    names::parse_name,
    rollout::{Rollout, RolloutOptions},
    running_cluster::RunningCluster,
    users::withdraw_password,
};
use crate::storage::mvcc::auth::ROOT;

/// Revokes the credentials of the user or member `name`, and updates the hosts.
pub fn revoke_credentials(
    directory: &DirectorySelector,
    options: RolloutOptions,
    name: &str,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let mut dir = ClusterDir::find(directory, console.environment)?;
    let owner = find_owner(&dir, name)?;
    let mut rollout = Rollout::new(options)?;
    let cluster = RunningCluster::require(&mut dir, console.environment)?;
    let mut is_complete = true;
    let ports: &[Port] = match &owner {
        Owner::User(name) => {
            revoke_user(&mut dir, &cluster, name, console)?;
            &[Port::Client]
        }
        Owner::Member(name) | Owner::FormerMember(name) => {
            is_complete = revoke_member(&mut dir, name)?;
            &Port::ALL
        }
    };
    dir.save(console)?;
    console.print_all(ports.iter().filter_map(|port| dir.unrecorded_warning(*port)));
    // A member's removal also changes the others' `initial-cluster`.
    rollout.policy.prefers_certificates_only = matches!(owner, Owner::User(_));
    rollout.policy.required_files = ports.iter().map(|port| port.files().crl).collect();
    rollout.run(&mut dir, console)?;
    if !is_complete {
        let message = "the certificates from this directory are revoked, but any that another copy \
            of it has issued to the former member still work, because its successor's were renewed";
        let hint = "if another copy has issued some, run `callboard setup replace-ca` for both CAs";
        return Err(CommandError::failure(message).with_hint(hint));
    }
    console.print(if rollout.hosts.is_none() {
        "A member accepts the revoked certificates until it has loaded these files."
    } else if !dir.authority(Port::Client).has_key() {
        "Certificates from the lost CA work until `callboard setup replace-ca client --finish`."
    } else {
        "All members reject the revoked certificates."
    });
    Ok(())
}

fn find_owner(dir: &ClusterDir, text: &str) -> Result<Owner, CommandError> {
    let text = text.trim().trim_end_matches('/');
    let (kind, name) = text.split_once('/').unwrap_or(("", text));
    let name = parse_name(name)?;
    let (user, member) = (Owner::User(name.clone()), Owner::Member(name.clone()));
    let has_certificates = |owner| dir.authority(Port::Client).has_issued_to(owner);
    let is_member = has_certificates(&member) || dir.description.member(&name).is_some();
    match (kind, has_certificates(&user), is_member) {
        ("", true, true) => Err(CommandError::input(format!("{name} is both a user and a member"))
            .with_hint(format!("write users/{name} or members/{name}"))),
        ("" | "users", true, _) => Ok(user),
        ("" | "members", _, true) => Ok(member),
        _ => Err(CommandError::input(format!(
            "{} has issued no certificate to {text}",
            dir.files.path.display()
        ))
        .with_hint("if another copy of the directory has issued one, run the command there")
        .with_hint("`callboard user delete` removes a user that has only a password")),
    }
}

fn revoke_user(
    dir: &mut ClusterDir,
    cluster: &RunningCluster,
    name: &str,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let owner = Owner::User(name.to_owned());
    dir.revoke(&owner)?;
    dir.revoke_unrecorded(&owner)?;
    let password = (name == ROOT).then(|| dir.write_user(ROOT, None)).transpose()?;
    if password.is_none() {
        dir.files.remove(&user_dir(name));
    }
    dir.save(console)?;
    let root = Connection::new(dir, ROOT, &cluster.endpoints)?;
    if root.call(AuthUserListRequest {})?.users.iter().any(|user| user == name) {
        withdraw_password(&root, name, password)?;
    }
    console.print(if name == ROOT {
        format!(
            "Revoked the credentials of root, and wrote new ones in {}.",
            dir.files.shown(&user_dir(ROOT))
        )
    } else {
        format!("Deleted the user {name}, and revoked its certificates.")
    });
    Ok(())
}

/// Returns whether the certificates from other copies of the directory are revoked too.
fn revoke_member(dir: &mut ClusterDir, name: &str) -> Result<bool, CommandError> {
    let former = Owner::FormerMember(name.to_owned());
    let count = dir.revoke(&former)?;
    if !dir.state.members.contains_key(name) {
        let member = Owner::Member(name.to_owned());
        dir.revoke(&member)?;
        dir.revoke_unrecorded(&member)?;
        dir.remove_member(name);
        dir.notes.push(format!(
            "Revoked the certificates of {name}, and removed it from {}.",
            dir.description_path()
        ));
    } else if count > 0
        || (dir.authority(Port::Peer).has_issued_to(&former)
            && !dir.state.awaiting_revocations.is_empty())
    {
        dir.notes.push(format!(
            "Revoked the certificates of the former {name}. The current {name} keeps its own."
        ));
        return dir.revoke_unrecorded(&former);
    } else {
        return Err(CommandError::failure(format!(
            "{name} is a member of the cluster, and has no predecessor left to revoke"
        ))
        .with_hint(format!(
            "only to retire the current {name}, first remove it from the cluster"
        )));
    }
    Ok(true)
}
