//! `callboard setup take-over`: gives a new directory the running cluster whose own directory is
//! lost.
//!
//! The hosts supply everything but the keys of the CAs. The new directory's CAs therefore become
//! their successors, and the rest is an ordinary replacement.

use std::{cell::RefCell, path::Path};

use callboard_client::{
    error::CommandError,
    rpc::api::etcdserverpb::{AuthUserGetRequest, AuthUserListRequest},
};

use super::{
    connection::Connection,
    console::{Console, explained, listed},
    directory::{ClusterDir, DirectorySelector, Phase, Renewal, user_dir},
    files::PUBLIC,
    host::{CONFIG_COPY, INSTALLED_DIR, RECORD, Record, installed_path},
    member_files::{CONFIG, MemberFiles, Port, VERSIONS},
    names::parse_name,
    options::with_current_names,
    replace_ca,
    rollout::{Hosts, Rollout, RolloutOptions},
    running_cluster::RunningCluster,
    users::withdraw_password,
};
use crate::storage::mvcc::auth::ROOT;

/// Takes over the cluster that the directory describes. `options` must use `ssh`.
pub fn take_over_cluster(
    directory: &DirectorySelector,
    options: RolloutOptions,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let mut dir = ClusterDir::find(directory, console.environment)?;
    if dir.state.phase != Phase::New && Port::ALL.iter().all(|port| dir.authority(*port).has_key())
    {
        return Err(CommandError::failure(format!(
            "{} already has a cluster",
            dir.files.path.display()
        ))
        .with_hint("only a new directory from `callboard setup cluster` can take one over"));
    }
    let mut rollout = Rollout::new(options)?;
    import(&mut dir, rollout.hosts.as_mut().expect("it uses ssh"))?;
    dir.save(console)?;
    // Opening the directory moves the members' options into its description.
    drop(dir);
    let mut dir = ClusterDir::find(directory, console.environment)?;

    console.print("Trusting both the lost and the new CAs.");
    rollout.policy.prefers_certificates_only = true;
    rollout.policy.required_files = Port::ALL.into_iter().flat_map(Port::file_names).collect();
    rollout.run(&mut dir, console)?;
    take_over_users(&mut dir, console)?;
    if dir.authority(Port::Peer).replacement().is_some() {
        replace_ca::proceed(&mut dir, &mut rollout, Port::Peer, false, console)?;
    }
    console.print(format!(
        "\nThe cluster now belongs to {}, but still accepts certificates from the lost client CA.\n{}\n\
         Then run `callboard setup replace-ca client --finish{}`.",
        dir.files.path.display(),
        replace_ca::handover_instructions(&dir),
        dir.selecting_flag(console.environment),
    ));
    Ok(())
}

/// Copies the files of the described members from their hosts, except those that the directory has.
fn import(dir: &mut ClusterDir, hosts: &mut Hosts) -> Result<(), CommandError> {
    let mut imports = Vec::new();
    for member in dir.description.members() {
        if dir.state.phase == Phase::New || !dir.members_with_files().contains(&member) {
            let files = read_host(hosts, &dir.description.ssh_destination(&member));
            hosts.check_password()?;
            let files = files.map_err(|error| {
                CommandError::failure(format!(
                    "cannot read the files of {}: {}",
                    member.name,
                    explained(error)
                ))
                .with_hint(format!(
                    "if that host is lost, remove it from {}",
                    dir.description_path()
                ))
            })?;
            imports.push((member, files));
        }
    }
    dir.import(&imports)
}

/// Returns a host's files as they were in the member's directory.
fn read_host(hosts: &mut Hosts, destination: &str) -> Result<MemberFiles, CommandError> {
    let hosts = RefCell::new(hosts);
    let read = |name: &str| hosts.borrow_mut().read(destination, &installed_path(name));
    let missing = || CommandError::failure("`callboard setup` has installed no member there");
    let config = read(CONFIG_COPY)?.ok_or_else(missing)?.replace(&format!("{INSTALLED_DIR}/"), "");
    MemberFiles::collect(Path::new(INSTALLED_DIR), |name| match name {
        CONFIG => Ok(Some(with_current_names(&config))),
        VERSIONS => Ok(Record::parse(&read(RECORD)?.unwrap_or_default())?.version),
        name => read(name),
    })
}

/// Gives `root` the directory's password, and each other user a certificate from the new CA.
fn take_over_users(dir: &mut ClusterDir, console: &mut Console<'_>) -> Result<(), CommandError> {
    let cluster = RunningCluster::require(dir, console.environment)?;
    let root = Connection::new(dir, ROOT, &cluster.endpoints)?;
    let (mut issued, mut skipped, known) = (Vec::new(), Vec::new(), dir.users()?);
    for name in root.call(AuthUserListRequest {})?.users {
        if name == ROOT {
            if let password @ Some(_) = dir.password(ROOT)? {
                withdraw_password(&root, ROOT, password)?;
                dir.notes.push(format!(
                    "The password of root is now in {}.",
                    dir.files.shown("admin/password")
                ));
            }
        } else if parse_name(&name).ok().as_ref() != Some(&name) {
            skipped.push(format!("{name:?}"));
        } else if !known.contains(&name) {
            dir.refresh_user(&name, Renewal::IfNeeded);
            // This file marks an application, which `setup admin` then does not make an
            // administrator.
            if !root
                .call(AuthUserGetRequest { name: name.clone() })?
                .roles
                .iter()
                .any(|it| it == ROOT)
            {
                dir.files.write(&format!("{}/etag", user_dir(&name)), "\"0\"\n", PUBLIC);
            }
            issued.push(name);
        }
    }
    dir.check(|_| true)?;
    if !issued.is_empty() {
        dir.notes.push(format!(
            "Wrote new certificates for {}. These users keep their passwords.",
            listed(issued)
        ));
    }
    if !skipped.is_empty() {
        let (names, ca) = (listed(skipped), dir.files.shown("client-ca/next"));
        dir.notes.push(format!(
            "Note: if {names} need certificates, use `callboard cert client --dir {ca}`."
        ));
    }
    dir.save(console)
}
