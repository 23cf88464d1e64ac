//! `callboard setup member`: adds a member or a replica to a running cluster, and writes its
//! directory.

use std::collections::BTreeSet;

use callboard_client::{error::CommandError, rpc::api::etcdserverpb::Member};

use super::{
    connection::Connection,
    console::{Console, listed},
    directory::{ClusterDir, DirectorySelector, Renewal},
    member_files::CONFIG,
    names::MemberAddress,
    running_cluster::{RunningCluster, is_replica},
};
use crate::storage::mvcc::auth::ROOT;

/// Adds the member at `address`, which is `NAME=HOST`. Its certificates are valid for `days`.
pub fn add_member(
    directory: &DirectorySelector,
    address: &str,
    wants_replica: bool,
    days: Option<u32>,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let new = MemberAddress::parse(address)?;
    let (name, role) = (&new.name, if wants_replica { "replica" } else { "member" });
    let mut dir = ClusterDir::find(directory, console.environment)?;
    let mut cluster = RunningCluster::require(&mut dir, console.environment)?;
    let earlier = dir.state.members.get(name).map_or_default(|it| it.peer_urls.clone());
    let was_described = dir.description.member(name).is_some();
    let may_be_running = wants_replica
        && dir.state.former_replicas.contains(name)
        && dir.description.members().contains(&new);
    dir.place_member(&new);
    let peer_urls = dir.peer_urls(&new);
    let existing =
        find_existing(&cluster.members, name, &peer_urls, &earlier, wants_replica)?.map(|it| it.id);

    // The files are prepared first, so that a mistake in them adds no member.
    let is_new = existing.is_none() || !dir.state.members.contains_key(name);
    if is_new {
        dir.begin_member(&new);
    }
    let renewal = if is_new || days.is_some() { Renewal::Now { days } } else { Renewal::IfNeeded };
    dir.refresh_members(std::slice::from_ref(&new), renewal);
    dir.check(|subdir| subdir == name)?;
    if let Some(id) = existing {
        console.print(format!("The cluster already has the {role} {name} ({id:x})."));
    } else {
        let root = Connection::new(&dir, ROOT, &cluster.endpoints)?;
        let id = cluster.add_member(&root, peer_urls, wants_replica)?;
        console.print(format!("Added the {role} {name} ({id:x}) to the cluster {:x}.", cluster.id));
    }
    cluster.record(&mut dir);
    dir.refresh_members(&dir.members_with_files(), Renewal::IfNeeded);
    dir.notes.push(format!("Wrote {CONFIG} and certificates in {}.", dir.files.shown(name)));
    dir.save(console)?;

    print_missing_options(&dir, name, console);
    console.print(if may_be_running {
        format!("\nIf {name} is running, it now rejoins by itself. Then install its files:")
    } else {
        format!("\nInstall Callboard on the host, and start the {role}:")
    });
    console.print_all(dir.installation_commands(std::slice::from_ref(&new), console.environment));
    if was_described && is_new {
        let flag = dir.selecting_flag(console.environment);
        console.print(format!(
            "Once the former {name} is stopped for good, run: callboard setup revoke {name}{flag}"
        ));
    }
    let voters = cluster.members.iter().filter(|member| !is_replica(member)).count();
    if !wants_replica && voters.is_multiple_of(2) {
        let fewer = voters - 1;
        console.print(format!(
            "Then add another: {voters} members tolerate no more failures than {fewer} would."
        ));
    }
    Ok(())
}

/// Names the options and names that the description has for other members, but not for this one.
fn print_missing_options(dir: &ClusterDir, name: &str, console: &mut Console<'_>) {
    let description = &dir.description;
    let of = |member: Option<&str>| -> BTreeSet<String> {
        description.options(member).into_keys().chain(description.names(member)).collect()
    };
    let all: BTreeSet<_> = description.members().iter().flat_map(|it| of(Some(&it.name))).collect();
    let missing = &all - &(&of(None) | &of(Some(name)));
    if !missing.is_empty() {
        console.print(format!(
            "Note: {} has these only for other members: {}.",
            dir.description_path(),
            listed(missing)
        ));
    }
}

/// Returns the cluster's entry for a new member, if it has one. Fails if another member has its name or
/// address. `earlier` has the peer URLs in the directory of that name.
fn find_existing<'a>(
    members: &'a [Member],
    name: &str,
    peer_urls: &[String],
    earlier: &[String],
    wants_replica: bool,
) -> Result<Option<&'a Member>, CommandError> {
    let mut existing = None;
    for member in members {
        // An added member has no name until it starts.
        let is_unnamed = member.name.is_empty();
        let has_name = member.name.eq_ignore_ascii_case(name)
            || (is_unnamed && member.peer_ur_ls.iter().any(|url| earlier.contains(url)));
        let conflict = match (member.peer_ur_ls.iter().any(|url| peer_urls.contains(url)), has_name)
        {
            (false, false) => continue,
            (false, true) => "this name and another address",
            (true, _) if !is_unnamed && member.name != name => "this address and another name",
            (true, _) if is_replica(member) != wants_replica => "this address and another role",
            (true, _) => {
                existing = Some(member);
                continue;
            }
        };
        let (id, urls) = (member.id, member.peer_ur_ls.join(","));
        let message = format!("the member {id:x} at {urls} has {conflict}");
        return Err(CommandError::failure(message)
            .with_hint(format!("to replace it, first run `callboard member remove {id:x}`")));
    }
    Ok(existing)
}
