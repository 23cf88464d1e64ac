//! Brings the directory and the cluster's users up to date, before the hosts get their files.

use callboard_client::error::CommandError;

use super::decision::Policy;
use crate::{
    clock::unix_seconds,
    setup::{
        connection::Connection,
        console::{Console, date, listed},
        directory::{ClusterDir, DAY_SECONDS, Phase, Renewal, user_dir},
        member_files::Port,
        names::MemberAddress,
        running_cluster::{Observation, RunningCluster},
        users,
    },
    storage::mvcc::auth::ROOT,
};

/// A CA is replaced by hand, and applications take part, so the warning comes this early.
const CA_WARNING_DAYS: i64 = 365;

/// Renews the users' certificates first, because `root` needs its own to reach the cluster.
pub(super) fn refresh_users(
    policy: &Policy,
    dir: &mut ClusterDir,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let mut renewed = dir.users()?;
    renewed.retain(|name| dir.refresh_user(name, Renewal::IfNeeded) && name != ROOT);
    // If root trusts another CA, the directory's may be one that was retired by hand.
    dir.check(|subdir| subdir == user_dir(ROOT))?;
    if !renewed.is_empty() {
        let (names, users) = (listed(renewed), dir.files.shown("users"));
        dir.notes.push(format!(
            "Renewed the certificates of {names}. Give each its directory from {users}."
        ));
    }
    save(policy, dir, console)
}

pub(super) fn refresh_members(
    policy: &Policy,
    dir: &mut ClusterDir,
    console: &mut Console<'_>,
) -> Result<Observation, CommandError> {
    let observation = RunningCluster::observe(dir, console.environment)?;
    if dir.state.phase == Phase::New {
        let founders =
            dir.description.members().into_iter().map(|it| format!("{}={}", it.name, it.host));
        MemberAddress::parse_founders(&founders.collect::<Vec<_>>())?;
    }
    let members = dir.listed_members();
    if let Some(name) = policy.only.iter().find(|name| !members.iter().any(|it| it.name == **name))
    {
        return Err(CommandError::failure(format!("{name} is not in the cluster"))
            .with_hint("add it with `callboard setup member`"));
    }
    dir.refresh_members(&members, Renewal::IfNeeded);
    dir.check(|subdir| members.iter().any(|member| member.name == subdir))?;
    dir.record_version(&members)?;
    save(policy, dir, console)?;
    Ok(observation)
}

pub(super) fn reconcile_users(
    policy: &Policy,
    dir: &ClusterDir,
    observation: &Observation,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let Observation::Running(cluster) = observation else { return Ok(()) };
    users::reconcile(
        dir,
        &Connection::new(dir, ROOT, &cluster.endpoints)?,
        policy.is_dry_run,
        console,
    )
}

pub(super) fn print_warnings(policy: &Policy, dir: &ClusterDir, console: &mut Console<'_>) {
    for port in
        Port::ALL.into_iter().filter(|port| !policy.required_files.contains(&port.files().ca))
    {
        let (authority, port) = (dir.authority(port), port.name());
        let (end, command) =
            (authority.certificate().not_after, format!("`callboard setup replace-ca {port}`"));
        if authority.replacement().is_some() {
            console.print(format!(
                "Note: the replacement of the {port} CA is unfinished. {command} continues it."
            ));
        } else if end < unix_seconds() + CA_WARNING_DAYS * DAY_SECONDS {
            console
                .print(format!("Warning: the {port} CA expires on {}. Run {command}.", date(end)));
        }
    }
    let shared = dir.description.options(None);
    for MemberAddress { name, host } in dir.description.members() {
        if !dir.state.members.contains_key(&name) {
            let flag = if dir.state.former_replicas.contains(&name) { " --replica" } else { "" };
            console.print(format!(
                "Warning: skipping {name}, which is not in the cluster. Add it with `callboard \
                 setup member {name}={host}{flag}`, or retire it with `callboard setup revoke {name}`."
            ));
        }
        let mut own = dir.description.options(Some(&name));
        own.retain(|option, value| shared.get(option).is_some_and(|it| it != value));
        if !own.is_empty() {
            console
                .print(format!("Note: [members.{name}.options] overrides {}.", listed(own.keys())));
        }
    }
}

pub(super) fn save(
    policy: &Policy,
    dir: &mut ClusterDir,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    if policy.is_dry_run {
        console.print_all(dir.notes.drain(..).map(|note| format!("(dry run) {note}")));
        return Ok(());
    }
    dir.save(console)
}
