//! Writes a restored state as the data directory of a member of a new cluster.

use std::{path::PathBuf, sync::Arc};

use clap::ArgMatches;

use super::error::CommandError;
use crate::{
    cli::restore::restore_state,
    config::{InitialMember, Url, have_same_addresses, parse_members},
    identity::{cluster_id, member_id},
    storage::{
        backup::Restored,
        disk::{Disk, RealDisk},
        etcd_db::ImportedDatabase,
        member_init::{self, RestoredCluster},
        mvcc::{Member, codec},
    },
};

/// The members in `--initial-cluster`.
pub(super) struct InitialMembers {
    all: Vec<InitialMember>,
    /// The position of the member that is being restored.
    own: usize,
}

/// Reads `--initial-cluster`, if it is given, and checks it against the member's own options.
pub(super) fn initial_members(args: &ArgMatches) -> Result<Option<InitialMembers>, CommandError> {
    let Some(text) = args.get_one::<String>("initial-cluster") else { return Ok(None) };
    let invalid = |reason: String| CommandError::InvalidFlag("initial-cluster", reason);
    let all = parse_members(text).map_err(|error| invalid(error.to_string()))?;
    let urls: Vec<&Url> = all.iter().flat_map(|member| &member.peer_urls).collect();
    if let Some((_, url)) = urls.iter().enumerate().find(|(at, url)| urls[..*at].contains(url)) {
        return Err(invalid(format!("{} is listed for several members", url.as_str())));
    }
    let name = args.get_one::<String>("name").cloned().unwrap_or_default();
    let own = all.iter().position(|member| member.name == name);
    let own = own.ok_or_else(|| invalid(format!("no member is named {name:?}")))?;
    let advertised = args.get_one::<Vec<Url>>("initial-advertise-peer-urls");
    if advertised.is_some_and(|urls| !have_same_addresses(urls, &all[own].peer_urls)) {
        return Err(invalid(format!(
            "the URLs of {name} differ from --initial-advertise-peer-urls"
        )));
    }
    Ok(Some(InitialMembers { all, own }))
}

/// Writes the data directory. Returns a summary for the user.
pub(super) fn write_data_dir(
    args: &ArgMatches,
    members: Option<InitialMembers>,
    restored: Restored,
) -> Result<String, CommandError> {
    let dir = args.get_one::<PathBuf>("data-dir");
    let dir = dir.ok_or_else(|| CommandError::InvalidFlag("data-dir", "required".into()))?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let Restored { state, position, meta, .. } = restored;
    let mut loaded = ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() };
    let Some(InitialMembers { all, own }) = members else {
        return restore_state(args, &disk, loaded, dir)
            .map_err(|error| CommandError::DataDir(error.into()));
    };
    if let Some(&by) = args.get_one::<u64>("bump-revision") {
        loaded.state.raise_revision(by).map_err(|error| CommandError::DataDir(error.into()))?;
    }
    // Members that restore the same state compute the same IDs. Any that restores another state
    // gets another cluster ID, so it cannot join with different data.
    let token = args.get_one::<String>("initial-cluster-token").cloned().unwrap_or_default();
    let (index, digest) = (loaded.state.applied_index, codec::digest(&loaded.state));
    let token = format!("{token} {index} {digest:08x}");
    let members = all.into_iter().map(|member| {
        let mut peer_urls: Vec<_> =
            member.peer_urls.iter().map(|url| url.as_str().to_owned()).collect();
        peer_urls.sort();
        let id = member_id(&peer_urls, &token);
        Member { id, name: member.name, peer_urls, client_urls: Vec::new(), learner: false }
    });
    let members: Vec<Member> = members.collect();
    let id = cluster_id(&members.iter().map(|member| member.id).collect::<Vec<_>>());
    let summary = format!(
        "restored member {} ({:x}) of the new cluster {id:x}, which has {} members\n\
         restore the others with --position {position} and their own --name, check that they print \
         the same cluster ID, and start them all\n",
        members[own].name,
        members[own].id,
        members.len(),
    );
    let cluster = RestoredCluster { id, own_id: members[own].id, members };
    let wal_dir = args.get_one::<PathBuf>("wal-dir").map(PathBuf::as_path);
    let written = member_init::restore(&disk, loaded, cluster, dir, wal_dir);
    written.map_err(|error| CommandError::DataDir(error.into()))?;
    Ok(summary)
}
