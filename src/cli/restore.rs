//! `callboard restore FILE DIR`: creates a data directory from a Callboard or etcd snapshot, from
//! a member's data directory up to a limit, or from that of an etcd member with a v2 store.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::value_parser;

use super::{StdStreams, ToolResult, memory_check, snapshot_input};
use crate::clock;
use crate::config::Url;
use crate::storage::{
    cutoff::ReplayLimit,
    disk::{Disk, RealDisk},
    etcd_db::ImportedDatabase,
    etcd_dir,
    member_init::{self, IdSeed, MemberInitError, NewCluster, RestoredMember},
    mvcc::State,
    revision_floor, salvage,
};
use crate::types::{Index, Revision};

/// Restore a snapshot as the first member of a new cluster
#[derive(clap::Args)]
#[command(after_help = "\
    The new cluster has the keys, leases, users and roles of the snapshot. The cluster and the \
    member get new IDs, so that they cannot be confused with the old ones. Add further members \
    with `callboard member add`.")]
pub(super) struct RestoreArgs {
    /// A .snap file, the output of `snapshot save` from Callboard or etcd, or a copy of etcd's
    /// member/snap/db. For a v2 store, an etcd data directory or the output of `etcdctl backup`.
    /// With --revision or --before-index, a stopped member's data directory, which is not modified
    #[arg(id = "FILE")]
    file: PathBuf,
    /// New data directory, which must not contain a member's data
    #[arg(id = "DIR")]
    dir: PathBuf,
    /// Read a member's data directory up to revision N. Includes the changes to users and roles and
    /// the lease grants that precede the next request that could change a key
    #[arg(long, value_name = "N", group = "limit", value_parser = value_parser!(u64).range(1..))]
    revision: Option<u64>,
    /// Read a member's data directory, and leave out the log entry with index N and all later ones
    #[arg(long, value_name = "N", group = "limit", value_parser = value_parser!(u64).range(1..))]
    before_index: Option<u64>,
    /// The WAL directory of the member that is read, if it is outside its data directory
    #[arg(long, value_name = "DIR", requires = "limit")]
    source_wal_dir: Option<PathBuf>,
    /// Accept a file without a checksum, such as a copy of etcd's member/snap/db
    #[arg(long, conflicts_with = "limit")]
    skip_hash_check: bool,
    /// Restore etcd's data directory even if the keys or users of one of its stores must be omitted
    #[arg(long, conflicts_with = "limit")]
    allow_incomplete: bool,
    #[command(flatten)]
    member: MemberArgs,
}

/// The value of one flag. clap would expect a flag for each item of a field declared as a `Vec`.
type UrlList = Vec<Url>;

/// The arguments that describe the restored member.
#[derive(clap::Args)]
pub(super) struct MemberArgs {
    /// The WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Member name [default: as in the snapshot; from etcd: default]
    #[arg(long)]
    pub(super) name: Option<String>,
    #[arg(long, value_name = "URLS", value_parser = Url::parse_list)]
    #[arg(
        help = "Member peer URLs [default: as in the snapshot; from etcd: http://localhost:2380]"
    )]
    pub(super) initial_advertise_peer_urls: Option<UrlList>,
    /// Token that goes into the new IDs, which differ from the old ones in any case
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Increase the revision by N and compact the history, so that no revision is reused and
    /// watchers read their keys again. 0 keeps the revision and the history [default: up to a floor
    /// that follows from the clock; from etcd: 0]
    #[arg(long, value_name = "N")]
    pub(super) bump_revision: Option<u64>,
    /// Compact the history up to the new revision. Implied by --bump-revision
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
}

pub(super) fn run(args: &RestoreArgs, streams: &mut StdStreams<'_>) -> ToolResult {
    let (file, shown) = (&args.file, args.file.display());
    args.member.check()?;
    snapshot_input::check(file).map_err(|error| format!("{shown}: {error}"))?;
    let summary = restore(args).map_err(|error| format!("{shown}: {error}"))?;
    streams.print(&summary);
    Ok(0)
}

/// Reads the source and writes the new data directory. Returns a summary for the user.
fn restore(args: &RestoreArgs) -> Result<String, Box<dyn Error>> {
    let (file, disk): (_, Arc<dyn Disk>) = (&args.file, Arc::new(RealDisk));
    let revision = args.revision.map(Revision).map(ReplayLimit::Revision);
    let limit = revision.or(args.before_index.map(Index).map(ReplayLimit::BeforeIndex));
    let (mut loaded, source) = if let Some(limit) = limit {
        let load = || salvage::load(&disk, file, args.source_wal_dir.as_deref(), limit);
        (memory_check::while_loading(None, load)?, "a data directory")
    } else {
        let load = || {
            if args.allow_incomplete && etcd_dir::is_directory(&*disk, file) {
                return Ok(etcd_dir::load_incomplete(&*disk, file, clock::wall_clock())?);
            }
            member_init::load(&*disk, file, clock::wall_clock())
        };
        let loaded = memory_check::while_loading(Some(file), load)?;
        if !args.skip_hash_check && !member_init::has_checksum(&*disk, file)? {
            return Err(MissingChecksum.into());
        }
        let source = if loaded.is_from_etcd { "etcd's data" } else { "a snapshot" };
        (loaded, source)
    };
    let bump = choose_bump(args.member.bump_revision, &mut loaded);
    Ok(args.member.restore_alone(loaded, source, bump, &args.dir)?)
}

/// Returns the amount by which a restore command raises the revision, given its `--bump-revision`.
/// Adds any notice about that to `loaded`.
pub(super) fn choose_bump(explicit: Option<u64>, loaded: &mut ImportedDatabase) -> u64 {
    match explicit {
        Some(by) => by,
        // A migration needs the same revisions as in etcd.
        None if loaded.is_from_etcd => 0,
        None => {
            let bump = revision_floor::default_bump(loaded.state.revision, clock::wall_clock());
            loaded.notices.extend(bump.notice());
            bump.by
        }
    }
}

/// One of several members would be restored with the default bump, which differs from host to host.
#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was restored: all members must raise the revision by the same number, so that they \
     form one cluster and use no revision again\n\
     {notices}pass --bump-revision {by} on every host, unless another host is already restored: \
     then pass the number that it has used"
)]
pub(super) struct SharedBumpMissing {
    by: u64,
    notices: String,
}

impl SharedBumpMissing {
    /// Creates the error, which suggests `by`.
    pub(super) fn new(by: u64, loaded: &ImportedDatabase) -> SharedBumpMissing {
        SharedBumpMissing { by, notices: loaded.notice_lines() }
    }
}

/// The source ends without a checksum.
#[derive(Debug, thiserror::Error)]
#[error(
    "the file has no checksum, so corrupt values cannot be detected; output of `snapshot save` is \
     then incomplete, so use another snapshot; for a copy of etcd's member/snap/db, which never has \
     one, pass --skip-hash-check"
)]
struct MissingChecksum;

/// `--mark-compacted` contradicts `--bump-revision 0`.
#[derive(Debug, thiserror::Error)]
#[error("--bump-revision 0 keeps the history, so it cannot be used with --mark-compacted")]
pub(super) struct CompactionConflict;

impl MemberArgs {
    /// Checks the combinations of values that clap cannot.
    pub(super) fn check(&self) -> Result<(), CompactionConflict> {
        if self.mark_compacted && self.bump_revision == Some(0) {
            return Err(CompactionConflict);
        }
        Ok(())
    }

    /// Writes the data directory of the only member of a new cluster. Returns a summary for the user.
    pub(super) fn restore_alone(
        &self,
        loaded: ImportedDatabase,
        source: &str,
        bump: u64,
        dir: &Path,
    ) -> Result<String, MemberInitError> {
        let members = loaded.state.membership();
        let named = members.members().iter().find(|it| Some(&it.name) == self.name.as_ref());
        let old = named.or(members.member(loaded.meta.member_id));
        let name = self.name.as_deref().unwrap_or(old.map_or("default", |old| &old.name));
        let peer_urls = match (&self.initial_advertise_peer_urls, old) {
            (Some(urls), _) => urls.iter().map(Url::to_string).collect(),
            (None, Some(old)) => old.peer_urls.clone(),
            (None, None) => vec!["http://localhost:2380".to_owned()],
        };
        let (members, notices) = (vec![(name.to_owned(), peer_urls)], loaded.notice_lines());
        let seed = IdSeed::Time(clock::wall_clock());
        Ok(notices + &summary(source, &self.restore(loaded.state, members, 0, seed, bump, dir)?))
    }

    /// Writes the data directory of the member at the position `own` in `members`.
    pub(super) fn restore(
        &self,
        state: State,
        members: Vec<(String, Vec<String>)>,
        own: usize,
        seed: IdSeed,
        bump: u64,
        dir: &Path,
    ) -> Result<RestoredMember, MemberInitError> {
        memory_check::warn_if_full(&state);
        callboard_common::file_owner::follow(dir);
        let token = &self.initial_cluster_token;
        let bump_revision = (bump > 0).then_some(bump);
        let cluster = NewCluster { members, own, token, seed, bump_revision };
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        member_init::restore(&disk, state, cluster, dir, self.wal_dir.as_deref())
    }
}

/// Describes the restored data, and how to start the member.
fn summary(
    source: &str,
    RestoredMember { cluster, member, state, notices }: &RestoredMember,
) -> String {
    let auth = state.auth();
    format!(
        "{notices}restored from {source}: revision {}, compacted {}, {} keys, {} leases, {} users, {} roles, \
         authentication {}\n\
         new cluster {cluster:x} with one member {:x}: name {}, peer URLs {}\n\
         start it with the same --name and --initial-advertise-peer-urls; to add other members, use `callboard member add`, \
         and start them with an empty data directory and --initial-cluster-state=existing; in a \
         cluster from `setup`, run `callboard setup apply` and `callboard setup member` instead\n",
        state.revision,
        state.compacted,
        state.key_count(),
        state.leases().count(),
        auth.users().len(),
        auth.roles().len(),
        if auth.enabled() { "on" } else { "off" },
        member.id,
        member.name,
        member.peer_urls.join(","),
    )
}
