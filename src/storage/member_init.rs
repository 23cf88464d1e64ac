//! Writes a member's initial files, either for a new cluster or when restoring from a snapshot.
//!
//! A member's log begins with a snapshot, so that the initial membership is on disk and does not
//! depend on configuration that may change before the next startup. The snapshot is written before
//! the log; after a crash between the two, the directory is initialized again. Once the log exists,
//! a marker file next to the snapshots records that fact. If the log is later missing, it was lost
//! or its disk is not mounted.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    bolt::Database,
    data_dir::{self, DataDir, DataDirError},
    disk::{Disk, DiskError},
    etcd_db::{self, EtcdDbError, ImportedDatabase},
    etcd_dir::{self, EtcdDirError},
    known_peers::init_roster,
    mvcc::{Member, Membership, State, auth::AuthState, codec},
    rejoin_record::RejoinRecord,
    revision_floor::TooHigh,
    roster::Roster,
    snapshot::{SnapshotDir, SnapshotError, SnapshotName, SnapshotReader},
    state_file::{self, StateFileError},
    v3,
    wal::{Wal, WalError, WalMeta, WalOptions},
};
use crate::{
    identity::{cluster_id, is_secured_founder, member_id},
    types::{ClusterId, Index, UnixNanos},
};

/// An error from writing a member's initial files.
#[derive(Debug, thiserror::Error)]
pub enum MemberInitError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The snapshot cannot be written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The snapshot to restore from is corrupt or unreadable.
    #[error(transparent)]
    Source(#[from] StateFileError),
    /// The database to restore from is corrupt or unreadable.
    #[error(transparent)]
    Database(EtcdDbError),
    /// The data directory to restore from cannot be read.
    #[error(transparent)]
    EtcdDir(#[from] EtcdDirError),
    /// The file to restore from is neither a snapshot nor a database.
    #[error("{0}; if this is one of Callboard's snapshot files, restore its original name")]
    Foreign(EtcdDbError),
    /// The restored revision cannot be raised by the requested amount.
    #[error(transparent)]
    Revision(#[from] TooHigh),
    /// The log cannot be created.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The member has had a log, but it is gone.
    #[error(
        "this member has run before, but {} holds no log; check that wal-dir is correct and mounted. \
         If a restore has failed, empty the directory and repeat it. Otherwise restore the newest \
         snapshot in {}, if there is one, into an empty directory with `callboard restore`, or move \
         the whole data directory aside and replace the member",
        .wal.display(), .snapshots.display()
    )]
    LogMissing {
        /// The snapshot directory.
        snapshots: PathBuf,
        /// The directory in which the log was expected.
        wal: PathBuf,
    },
    /// The target directory already contains member data.
    #[error("{} already contains a member's data; restore into an empty directory", .0.display())]
    NotEmpty(PathBuf),
}

/// Fails if a data directory without a log once had one. An interrupted first startup may have left
/// a snapshot up to `initial_index`.
pub fn check_never_had_log(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    initial_index: Index,
) -> Result<(), MemberInitError> {
    let snapshots = SnapshotDir::new(Arc::clone(disk), data_dir.snap());
    let has_newer = snapshots.list()?.iter().any(|name| name.index > initial_index);
    if has_newer || data_dir.has_log_marker(&**disk)? {
        return Err(MemberInitError::LogMissing {
            snapshots: data_dir.snap().to_owned(),
            wal: data_dir.wal().to_owned(),
        });
    }
    Ok(())
}

/// Returns the state before the first log entry, which follows from the founders alone. A member
/// that joins a running cluster has none.
pub fn initial_state(founders: Vec<Member>) -> State {
    if founders.is_empty() {
        return State::new(founders);
    }
    let is_secured = founders.iter().all(|founder| is_secured_founder(founder.id));
    let auth = if is_secured { AuthState::secured() } else { AuthState::default() };
    State { auth: Arc::new(auth), ..State::bootstrap(founders) }
}

/// Writes a new member's initial files to an open data directory that has no log.
pub fn init_member(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    meta: WalMeta,
    state: &State,
    options: WalOptions,
) -> Result<(), MemberInitError> {
    check_never_had_log(disk, data_dir, state.applied_index)?;
    let is_founder = !state.members().is_empty();
    let roster = if is_founder { Roster::founded() } else { Roster::default() };
    write_first_files(disk, data_dir, meta, state, roster, options)
}

/// Writes the snapshot before the log. Startup fails on a directory with snapshots but no log, so an
/// interrupted restore is detected.
pub(super) fn write_first_files(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    meta: WalMeta,
    state: &State,
    roster: Roster,
    options: WalOptions,
) -> Result<(), MemberInitError> {
    init_roster(&**disk, data_dir, roster)?;
    let snapshot_meta = state_file::meta_of(state, meta.cluster_id, meta.member_id);
    state_file::save(disk, data_dir.snap(), &snapshot_meta, state)?;
    Wal::create(Arc::clone(disk), data_dir.wal(), meta, options)?;
    data_dir.create_log_marker(&**disk)?;
    data_dir.lock_out_etcd(&**disk)?;
    Ok(())
}

/// What makes the IDs of a restored cluster differ from those of the original one.
///
/// Members of different releases may restore the same data, so the derivations must not change.
#[derive(Clone, Copy, Debug)]
pub enum IdSeed {
    /// The time, for a member that is restored alone.
    Time(UnixNanos),
    /// The contents of a snapshot. Members that restore the same state compute the same IDs. Any
    /// that restores another state gets another cluster ID, so it cannot join with different data.
    Snapshot,
    /// Likewise, the contents of a backup at a position in the log.
    Backup,
}

/// The cluster that a restore creates.
#[derive(Clone, Debug)]
pub struct NewCluster<'a> {
    /// The name and the peer URLs of each member.
    pub members: Vec<(String, Vec<String>)>,
    /// The position in `members` of the member whose files are written.
    pub own: usize,
    /// `--initial-cluster-token`.
    pub token: &'a str,
    pub seed: IdSeed,
    /// The amount by which to raise the revision. All history is then compacted.
    pub bump_revision: Option<u64>,
}

impl NewCluster<'_> {
    /// Returns the members with the IDs that they have in a cluster that starts from `state`.
    fn identify(self, state: &State) -> Vec<Member> {
        let NewCluster { members, token, seed, .. } = self;
        let token = match seed {
            IdSeed::Time(time) => format!("{token}{}", time.0),
            IdSeed::Snapshot => format!("{token} {:08x}", codec::digest(state)),
            IdSeed::Backup => {
                format!("{token} {} {:08x}", state.applied_index, codec::digest(state))
            }
        };
        let members = members.into_iter().map(|(name, mut peer_urls)| {
            peer_urls.sort();
            Member { id: member_id(&peer_urls, &token), name, peer_urls, ..Member::default() }
        });
        members.collect()
    }
}

/// The member whose files a restore has written.
#[derive(Debug)]
pub struct RestoredMember {
    pub cluster: ClusterId,
    pub member: Member,
    pub state: State,
    /// A line for each open trial that the restore has reverted.
    pub notices: String,
}

/// Writes the files for a member of a new cluster that starts from `state`. The directory must not
/// contain member data.
///
/// As with etcd, the result is always a new cluster, never a member of the old one. The original
/// member has voted and acknowledged entries since the snapshot was taken, and a copy that is
/// unaware of them could undo decisions made by a quorum.
pub fn restore(
    disk: &Arc<dyn Disk>,
    mut state: State,
    cluster: NewCluster<'_>,
    root: &Path,
    wal_dir: Option<&Path>,
) -> Result<RestoredMember, MemberInitError> {
    let notices = v3::revert_open_trials(&mut state);
    if let Some(by) = cluster.bump_revision {
        state.raise_revision(by)?;
    }
    let (own, members) = (cluster.own, cluster.identify(&state));
    let cluster = cluster_id(&members.iter().map(|member| member.id).collect::<Vec<_>>());
    let member = members[own].clone();
    state.membership = Arc::new(Membership::new(members));
    state.alarms = Arc::default();
    let data_dir = DataDir::open(&**disk, root, wal_dir)?;
    let snapshots = SnapshotDir::new(Arc::clone(disk), data_dir.snap());
    if Wal::exists(&**disk, data_dir.wal())? || !snapshots.list()?.is_empty() {
        return Err(MemberInitError::NotEmpty(root.to_owned()));
    }
    // An unfinished rejoin would otherwise resume, and move the restored files aside.
    RejoinRecord::remove(&**disk, &data_dir)?;
    // If the rest fails, a member must not start on this directory as an empty cluster.
    data_dir.create_log_marker(&**disk)?;
    let meta = WalMeta {
        cluster_id: cluster,
        member_id: member.id,
        voters: state.membership().voters().collect(),
        learners: Vec::new(),
    };
    let roster = Roster::restored(&state);
    write_first_files(disk, &data_dir, meta, &state, roster, WalOptions::default())?;
    Ok(RestoredMember { cluster, member, state, notices })
}

/// Returns whether the restore source has a checksum that covers all of it. A copy of etcd's own
/// database file does not.
pub fn has_checksum(disk: &dyn Disk, source: &Path) -> Result<bool, MemberInitError> {
    let name = source.file_name().and_then(|name| name.to_str());
    // Each file in a data directory has its own checksums.
    if name.and_then(SnapshotName::parse).is_some() || etcd_dir::is_directory(disk, source) {
        return Ok(true);
    }
    Database::has_checksum(disk, source).map_err(|error| MemberInitError::Database(error.into()))
}

/// Reads the restore source and verifies all its checksums. A file named like a Callboard snapshot
/// is read as one. Any other file must be a database in the format that clients download, written
/// by Callboard or etcd. A directory must be the data directory of an etcd member with a v2 store.
pub fn load(
    disk: &dyn Disk,
    source: &Path,
    time: UnixNanos,
) -> Result<ImportedDatabase, MemberInitError> {
    if etcd_dir::is_directory(disk, source) {
        if data_dir::is_callboard_dir(disk, source)? {
            return Err(EtcdDirError::CallboardDirectory.into());
        }
        return Ok(etcd_dir::load(disk, source, time)?);
    }
    let name = source.file_name().and_then(|name| name.to_str());
    if name.and_then(SnapshotName::parse).is_none() {
        return etcd_db::load(disk, source, time).map_err(|error| {
            if error.is_foreign() {
                MemberInitError::Foreign(error)
            } else {
                MemberInitError::Database(error)
            }
        });
    }
    let mut reader = SnapshotReader::open(disk, source)?;
    let meta = reader.meta().clone();
    let state = state_file::load(&mut reader, |_, _| {})?;
    Ok(ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::sim_disk::{InjectedFault, SimDisk};

    #[test]
    fn a_missing_log_is_reported_although_there_is_no_newer_snapshot() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let init_with_wal_dir = |wal: &str| {
            let data_dir = DataDir::open(&*disk, Path::new("/data"), Some(Path::new(wal))).unwrap();
            let (meta, state) = (WalMeta::default(), State::new(Vec::new()));
            init_member(&disk, &data_dir, meta, &state, WalOptions::default())
        };
        init_with_wal_dir("/mounted").unwrap();
        let result = init_with_wal_dir("/not-mounted");
        assert!(matches!(result, Err(MemberInitError::LogMissing { .. })), "{result:?}");
    }

    #[test]
    fn a_restore_that_cannot_write_its_snapshot_leaves_no_directory_for_a_new_cluster() {
        let (root, mut failures) = (Path::new("/data"), 0);
        for step in 0.. {
            let faulty = SimDisk::new();
            faulty.fail_at(step, InjectedFault::NoSpace);
            let disk: Arc<dyn Disk> = Arc::new(faulty);
            let members = vec![("n1".to_owned(), vec!["http://n1:2380".to_owned()])];
            let (token, seed) = ("token", IdSeed::Snapshot);
            let cluster = NewCluster { members, own: 0, token, seed, bump_revision: None };
            match restore(&disk, State::new(Vec::new()), cluster, root, None) {
                Ok(_) => break,
                Err(MemberInitError::Snapshot(_) | MemberInitError::Source(_)) => failures += 1,
                Err(_) => continue,
            }
            let data_dir = DataDir::open(&*disk, root, None).unwrap();
            assert!(check_never_had_log(&disk, &data_dir, Index(1)).is_err(), "step {step}");
        }
        assert!(failures > 0);
    }
}
