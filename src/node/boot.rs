//! Opens a member's data before the actors start.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    force_new_cluster::{self, ForceError, MemberFiles},
    root_password::{self, RootPasswordError},
};

use crate::{
    clock::wall_clock,
    command::PasswordHash,
    config::Config,
    memory::LoadGuard,
    published::MemberIdentity,
    startup::InitialMembership,
    storage::{
        data_dir::{DataDir, DataDirError},
        disk::{Disk, DiskError, PinnedDisk, RealDisk},
        known_peers::KnownPeers,
        member_init::{self, MemberInitError},
        mvcc::{Member, State},
        recovery::{self, Recovered, RecoveryError, Stage},
        snapshot::SnapshotDir,
        wal::{Wal, WalError, WalMeta, WalOptions},
    },
    types::{DirectoryId, Index, MemberId},
};

/// How long startup waits for another process to release the data directory, and how often it
/// retries.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data cannot be read.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// The first files of a new member cannot be created.
    #[error(transparent)]
    Founding(#[from] MemberInitError),
    /// A founder cannot read root's password.
    #[error(transparent)]
    RootPassword(#[from] RootPasswordError),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The WAL cannot be written.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The WAL disappeared during startup.
    #[error("the WAL of {} disappeared during startup", .0.display())]
    NoMember(PathBuf),
    /// `force-new-cluster` cannot be carried out.
    #[error(transparent)]
    Force(#[from] ForceError),
}

/// A locked data directory, with access to its files that does not follow a later change of its path.
pub struct LockedDir {
    /// The directory. It is locked until this is dropped.
    pub dir: DataDir,
    /// All access to its files must use this disk.
    pub disk: Arc<PinnedDisk>,
}

impl LockedDir {
    /// Returns the disk as the storage layer takes it.
    pub fn shared_disk(&self) -> Arc<dyn Disk> {
        Arc::<PinnedDisk>::clone(&self.disk)
    }
}

/// Opens the data directory if a member has used it. It is not created before bootstrap has
/// succeeded.
pub fn open_existing_data_dir(config: &Config) -> Result<Option<LockedDir>, BootError> {
    DataDir::check(&RealDisk, &config.data_dir, config.wal_dir.as_deref())?;
    let exists = config.data_dir.join("member").exists();
    Ok(exists.then(|| open_data_dir(config)).transpose()?)
}

/// Returns whether the data directory has a snapshot, which every member writes first. Takes no
/// lock.
pub fn has_snapshot(config: &Config) -> bool {
    let snapshots = SnapshotDir::new(Arc::new(RealDisk), &config.data_dir.join("member/snap"));
    snapshots.list().is_ok_and(|names| !names.is_empty())
}

/// Repeats `lock` for up to `LOCK_TIMEOUT` while another process has the lock: one that was just
/// killed holds it until the kernel has freed its memory.
#[expect(
    clippy::disallowed_methods,
    reason = "nothing else runs yet, and the release of the lock causes no event"
)]
pub(super) fn retry_while_locked<T, E>(
    lock: impl Fn() -> Result<T, E>,
    is_locked: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match lock() {
            Err(error) if is_locked(&error) && started.elapsed() <= LOCK_TIMEOUT => {}
            result => return result,
        }
        std::thread::sleep(LOCK_RETRY_DELAY);
    }
}

/// Opens and locks the data directory.
pub fn open_data_dir(config: &Config) -> Result<LockedDir, DataDirError> {
    let dir = retry_while_locked(
        || DataDir::open(&RealDisk, &config.data_dir, config.wal_dir.as_deref()),
        |error| matches!(error, DataDirError::Locked(_) | DataDirError::WalLocked(_)),
    )?;
    let disk = Arc::new(PinnedDisk::new(dir.directories())?);
    if !dir.is_locked() {
        return Err(DataDirError::Detached(config.data_dir.clone()));
    }
    Ok(LockedDir { dir, disk })
}

/// A member's data after recovery.
pub struct OpenedStorage {
    /// The data directory.
    pub locked: LockedDir,
    /// The snapshot directory.
    pub snapshots: SnapshotDir,
    /// The recovered state and log.
    pub recovered: Recovered,
    /// The WAL, open for appending.
    pub wal: Wal,
    /// The peers that have ever connected.
    pub known_peers: KnownPeers,
    /// This member's IDs and name.
    pub identity: MemberIdentity,
    /// The hash of root's first password, if this member is a founder and may still have to set it.
    pub root_password: Option<PasswordHash>,
}

/// Opens the data directory and reads the member's data. If there is none, creates it from
/// `initial`.
pub fn open(
    config: &Config,
    initial: Option<InitialMembership>,
) -> Result<OpenedStorage, BootError> {
    let locked = open_data_dir(config)?;
    let (data_dir, disk) = (&locked.dir, &locked.shared_disk());
    for warning in data_dir.warnings() {
        tracing::warn!("{warning}");
    }
    let options = wal_options(config);
    let mut root_password = None;
    if !Wal::exists(&**disk, data_dir.wal())? {
        let initial = initial.ok_or_else(|| BootError::NoMember(config.data_dir.clone()))?;
        if !initial.founders.is_empty() {
            root_password = root_password::read(config)?;
        }
        write_initial_files(config, &locked, initial)?;
    }
    write_markers(&locked);
    let snapshots = SnapshotDir::new(Arc::clone(disk), data_dir.snap());
    let on_progress = monitor_recovery();
    let (mut recovered, mut wal) =
        recovery::recover(disk, data_dir.wal(), &snapshots, options, initial_state, on_progress)?;
    if !config.force_new_cluster {
        check_members_known(&recovered, data_dir.wal())?;
    }
    log_recovery(&recovered, data_dir.wal());
    let WalMeta { cluster_id, member_id, .. } = recovered.meta;
    let mut known_peers = open_known_peers(&locked, member_id)?;
    if config.force_new_cluster {
        let files = MemberFiles {
            disk,
            snapshots: &snapshots,
            wal: &mut wal,
            known_peers: &mut known_peers,
        };
        force_new_cluster::force(&mut recovered, files, wall_clock())?;
        remove_old_snapshots(config, &snapshots);
    }
    let identity = MemberIdentity { cluster_id, member_id, name: config.name.clone() };
    let root_password =
        root_password.or_else(|| root_password::resume(config, member_id, &recovered.state));
    Ok(OpenedStorage { locked, snapshots, recovered, wal, known_peers, identity, root_password })
}

/// Writes the first snapshot and the WAL of a new member.
pub(super) fn write_initial_files(
    config: &Config,
    locked: &LockedDir,
    initial: InitialMembership,
) -> Result<(), MemberInitError> {
    let InitialMembership { cluster, own, founders } = initial;
    let meta = WalMeta {
        cluster_id: cluster,
        member_id: own,
        voters: founders.iter().map(|member| member.id).collect(),
        learners: Vec::new(),
    };
    tracing::info!(
        data_dir = %config.data_dir.display(),
        member = format!("{own:x}"), cluster = format!("{cluster:x}"),
        founders = founders.len(),
        "initializing an empty data directory"
    );
    let state = member_init::initial_state(founders);
    member_init::init_member(&locked.shared_disk(), &locked.dir, meta, &state, wal_options(config))
}

/// Marks the data directory as initialized, and locks etcd out of it.
///
/// Repeated at every startup, because earlier releases did not do it and an earlier startup may
/// have been interrupted. The disk may be full, so a failure is left to the next startup.
fn write_markers(locked: &LockedDir) {
    if let Err(error) = locked.dir.create_log_marker(&*locked.disk) {
        tracing::warn!(%error, "cannot mark the data directory as initialized; will retry at the next startup");
    }
    if let Err(error) = locked.dir.lock_out_etcd(&*locked.disk) {
        tracing::warn!(%error, "cannot protect the data directory from etcd; will retry at the next startup");
    }
}

/// Returns a callback that logs the progress of recovery, and exits the process if the data will
/// not fit in memory.
fn monitor_recovery() -> impl FnMut(Stage) {
    let (mut progress, guard, mut snapshot_bytes) =
        (ProgressLog::default(), LoadGuard::default(), 0);
    move |stage| {
        let fits = match stage {
            Stage::Snapshot(done, total) => {
                progress.update("snapshot", done, total);
                snapshot_bytes = total;
                guard.check(done, total + total / 2) // by default, the log adds up to half
            }
            Stage::Log(done, total) => {
                progress.update("log", done, total);
                guard.check(snapshot_bytes + done, snapshot_bytes + total)
            }
        };
        if let Err(error) = fits {
            tracing::error!(%error, "cannot load the data, which is unchanged; exiting");
            crate::telemetry::exit_with_failure();
        }
    }
}

/// Reads the records of the peers, and gives a new data directory its random ID.
fn open_known_peers(locked: &LockedDir, own: MemberId) -> Result<KnownPeers, DiskError> {
    let mut known_peers = KnownPeers::open(&locked.shared_disk(), &locked.dir)?;
    if let Some(error) = known_peers.warning() {
        tracing::warn!(%error, "ignoring the roster; adopting that of the first peer");
    }
    known_peers.identify(own, DirectoryId(rand::random()))?;
    Ok(known_peers)
}

/// Applies `max-snapshots`. Each forced startup writes a snapshot, so a restart loop would otherwise fill
/// the disk.
fn remove_old_snapshots(config: &Config, snapshots: &SnapshotDir) {
    if config.max_snapshots > 0
        && let Err(error) = snapshots.retain(config.max_snapshots)
    {
        tracing::warn!(%error, "cannot remove old snapshots; will retry after the next one");
    }
}

pub(super) fn wal_options(config: &Config) -> WalOptions {
    WalOptions { segment_bytes: config.wal_segment_bytes, fsync: !config.unsafe_no_fsync }
}

/// Returns the state before the first log entry, for a member whose first snapshot is lost. The WAL
/// has the IDs of the initial members, but not their names or URLs.
fn initial_state(meta: &WalMeta) -> State {
    let member = |&id: &MemberId| Member { id, ..Member::default() };
    member_init::initial_state(meta.voters.iter().map(member).collect())
}

/// Rejects a state that is based on [`initial_state`] if there are peers, because theirs differs.
fn check_members_known(recovered: &Recovered, wal_dir: &Path) -> Result<(), RecoveryError> {
    if recovered.snapshot.is_none() && recovered.state.members().len() > 1 {
        return Err(WalError::NeedsSnapshot { dir: wal_dir.to_owned(), index: Index(1) }.into());
    }
    Ok(())
}

fn log_recovery(recovered: &Recovered, wal_dir: &Path) {
    for invalid in &recovered.invalid {
        tracing::warn!(
            snapshot = invalid.name.file_name(), error = %invalid.error,
            "the snapshot is corrupt; renamed it and fell back to an older one"
        );
    }
    if let Some(torn) = &recovered.report.torn {
        tracing::warn!(
            file = %torn.path.display(), offset = torn.offset, bytes = torn.len, error = %torn.error,
            "discarded a torn write at the end of the WAL; it was never acknowledged"
        );
    }
    tracing::info!(
        wal = %wal_dir.display(),
        snapshot = recovered.snapshot.as_ref().map_or(0, |meta| meta.index.0),
        replayed = recovered.replayed,
        applied = %recovered.state.applied_index,
        term = %recovered.hard_state.term,
        revision = %recovered.state.revision,
        keys = recovered.state.key_count(),
        "data loaded"
    );
}

/// Logs the progress of a long recovery every two seconds.
#[derive(Default)]
pub(super) struct ProgressLog {
    last_logged: Option<Instant>,
}

impl ProgressLog {
    #[allow(clippy::disallowed_methods, reason = "limits the number of log lines")]
    pub fn update(&mut self, what: &str, done: u64, total: u64) {
        const LOG_INTERVAL: Duration = Duration::from_secs(2);
        let now = Instant::now();
        let last_logged = *self.last_logged.get_or_insert(now);
        if now.duration_since(last_logged) < LOG_INTERVAL {
            return;
        }
        self.last_logged = Some(now);
        let percent = (done * 100).checked_div(total).unwrap_or(0);
        tracing::info!(what, percent, bytes_done = done, bytes_total = total, "loading data");
    }
}
