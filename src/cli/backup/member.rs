//! Writes a restored state as the data directory of a member of a new cluster.

use super::{arguments::RestoreArgs, error::CommandError, source::Source};
use crate::{
    cli::restore::BUMP_DEFAULT,
    config::{InitialMember, Url, have_same_addresses, parse_members},
    storage::{
        backup::Restored,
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

/// Returns the amount by which to raise the revision. The default also passes the revisions of later
/// clusters with a backup in the same location, because they may come from an earlier restore.
pub(super) fn bump(
    args: &RestoreArgs,
    source: &mut Source,
    restored: &Restored,
) -> Result<u64, CommandError> {
    if let Some(by) = args.member.bump_revision {
        return Ok(by);
    }
    let used = source.revision_of_later_clusters(restored.position)?;
    let ahead = used.map_or(0, |used| used.0.saturating_sub(restored.state.revision.0));
    // Rounding leaves a margin, and gives all members the same result while such a cluster runs.
    let steps = ahead.saturating_add(BUMP_DEFAULT / 2) / BUMP_DEFAULT + 1;
    Ok(steps.saturating_mul(BUMP_DEFAULT))
}

/// Writes the data directory. Returns a summary for the user.
pub(super) fn write_data_dir(
    args: &RestoreArgs,
    members: Option<InitialMembers>,
    restored: Restored,
    bump: u64,
) -> Result<String, CommandError> {
    let dir = args.data_dir.as_ref();
    let dir = dir.ok_or_else(|| CommandError::InvalidFlag("data-dir", "required".into()))?;
    let Restored { state, position, meta, .. } = restored;
    let Some(InitialMembers { all, own }) = members else {
        let loaded = ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() };
        return Ok(args.member.restore_alone(loaded, "a snapshot", bump, dir)?);
    };
    let (count, members) = (all.len(), all.into_iter().map(InitialMember::into_texts).collect());
    let RestoredMember { cluster, member, state, notices } =
        args.member.restore(state, members, own, IdSeed::Backup, bump, dir)?;
    Ok(format!(
        "{notices}restored member {} ({:x}) of the new cluster {cluster:x}, which has {count} members\n\
         it starts at revision {}\n\
         restore the others with --position {position} --bump-revision {bump} and their own \
         --name, check that they print the same cluster ID, and start them all; in a cluster from \
         `setup`, then run `callboard setup apply`\n",
        member.name, member.id, state.revision,
    ))
}
