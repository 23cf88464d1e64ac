//! Writes a restored state as the data directory of a member of a new cluster.

use super::{
    arguments::{RestoreArgs, restore_point},
    error::CommandError,
};
use crate::{
    cli::restore::{SharedBumpMissing, choose_bump},
    config::{InitialMember, Url, have_same_addresses, parse_members},
    storage::{
        backup::{RestorePoint, Restored},
        etcd_db::ImportedDatabase,
        member_init::{IdSeed, RestoredMember},
    },
};

/// The members in `--initial-cluster`.
pub(super) struct InitialMembers {
    all: Vec<InitialMember>,
    /// The position of the member that is being restored.
    own: usize,
}

/// Reads `--initial-cluster`, if it is given, and checks it against the member's own options.
pub(super) fn initial_members(args: &RestoreArgs) -> Result<Option<InitialMembers>, CommandError> {
    let Some(text) = &args.initial_cluster else { return Ok(None) };
    let invalid = |reason: String| CommandError::InvalidFlag("initial-cluster", reason);
    let all = parse_members(text).map_err(|error| invalid(error.to_string()))?;
    let urls: Vec<&Url> = all.iter().flat_map(|member| &member.peer_urls).collect();
    if let Some((_, url)) = urls.iter().enumerate().find(|(at, url)| urls[..*at].contains(url)) {
        return Err(invalid(format!("{} is listed for several members", url.as_str())));
    }
    let name = args.member.name.as_deref().unwrap_or_default();
    let own = all.iter().position(|member| member.name == name);
    let own = own.ok_or_else(|| invalid(format!("no member is named {name:?}")))?;
    let advertised = args.member.initial_advertise_peer_urls.as_ref();
    if advertised.is_some_and(|urls| !have_same_addresses(urls, &all[own].peer_urls)) {
        return Err(invalid(format!(
            "the URLs of {name} differ from --initial-advertise-peer-urls"
        )));
    }
    Ok(Some(InitialMembers { all, own }))
}

/// Writes the data directory. Returns a summary for the user.
pub(super) fn write_data_dir(
    args: &RestoreArgs,
    members: Option<InitialMembers>,
    restored: Restored,
) -> Result<String, CommandError> {
    let dir = args.data_dir.as_ref();
    let dir = dir.ok_or_else(|| CommandError::InvalidFlag("data-dir", "required".into()))?;
    let Restored { state, position, meta, .. } = restored;
    let mut loaded = ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() };
    let bump = choose_bump(args.member.bump_revision, &mut loaded);
    let Some(InitialMembers { all, own }) = members else {
        return Ok(args.member.restore_alone(loaded, "a snapshot", bump, dir)?);
    };
    let (count, members) = (all.len(), all.into_iter().map(InitialMember::into_texts).collect());
    // A position is how a host follows the first one, which it cannot do with a bump of its own.
    let has_position = matches!(restore_point(&args.point)?, RestorePoint::Position(_));
    if count > 1 && has_position && args.member.bump_revision.is_none() {
        return Err(SharedBumpMissing::new(bump, &loaded).into());
    }
    let notices = loaded.notice_lines();
    let RestoredMember { cluster, member, state, notices: reverts } =
        args.member.restore(loaded.state, members, own, IdSeed::Backup, bump, dir)?;
    Ok(format!(
        "{notices}{reverts}restored member {} ({:x}) of the new cluster {cluster:x}, which has {count} members\n\
         it starts at revision {}\n\
         restore the others with --position {position} --bump-revision {bump} and their own \
         --name, or they cannot join this member; check that they print the same cluster ID, and \
         start them all; in a cluster from `setup`, then run `callboard setup apply`\n",
        member.name, member.id, state.revision,
    ))
}
