//! Turns the data directory of an etcd member into that of a Callboard member.
//!
//! Nothing changes until the first [`EtcdFiles::pledge`], which atomically replaces etcd's database
//! with the adoption record. Before that step etcd can start, and after it an adoption resumes from
//! any crash. etcd's files are moved to subdirectories, and are never modified or deleted.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    adoption_record::{AdoptionRecord, AdoptionStage, DATABASE_FILE, NO_PLEDGE, replace_with_file},
    aside::{AsideKind, AsideNumber, move_files},
    data_dir::{DataDir, DataDirError, LOG_MARKER_FILE, PEERS_DIR, REJOIN_FILE},
    disk::{Disk, DiskError, DiskFile},
    etcd_dir::{EtcdLog, EtcdPaths},
    known_peers,
    member_init::{self, MemberInitError},
    mvcc::State,
    record_file::{RecordError, RecordFile as _},
    roster::Roster,
    wal::{WalMeta, WalOptions},
};
use crate::types::MemberId;

/// Why etcd's files cannot be locked or put back.
#[derive(Debug, thiserror::Error)]
pub enum EtcdFilesError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The record of an earlier attempt cannot be read.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// etcd, or another adoption, is running.
    #[error("{} is locked by another process; stop etcd first", .0.display())]
    Locked(PathBuf),
    /// Callboard is running, or its directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The directory has no adoption to revert.
    #[error("{} has not been adopted, or is already reverted", .0.display())]
    NotAdopted(PathBuf),
    /// etcd's files are not where an adoption keeps them.
    #[error("etcd's files are missing from {}; check wal-dir", .0.display())]
    Missing(PathBuf),
}

/// The files of an etcd member, locked against etcd until this is dropped.
pub struct EtcdFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    wal_dir: Option<PathBuf>,
    /// Where etcd has kept its files.
    original: EtcdPaths,
    record: Option<AdoptionRecord>,
    /// The roster of the member's files, once this process has written them.
    prepared: Option<Roster>,
    /// Holds the lock.
    _database: Box<dyn DiskFile>,
}

impl EtcdFiles {
    /// Locks a directory that belongs to etcd or is being adopted. Changes nothing.
    pub fn lock(
        disk: Arc<dyn Disk>,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<EtcdFiles, EtcdFilesError> {
        let files = EtcdFiles::lock_at_any_stage(disk, root, wal_dir)?;
        let is_reverting = match files.record.map(|record| record.stage) {
            Some(AdoptionStage::Reverting(_) | AdoptionStage::Returning(_)) => true,
            // Release 0.3.0 returns to this stage for a revert, before it moves the member's files.
            Some(AdoptionStage::Moved) => {
                !files.data_files()?.is_empty() && !known_peers::is_unused(&*files.disk, root)?
            }
            _ => false,
        };
        if is_reverting {
            return Err(DataDirError::Reverting(root.to_owned()).into());
        }
        Ok(files)
    }

    fn lock_at_any_stage(
        disk: Arc<dyn Disk>,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<EtcdFiles, EtcdFilesError> {
        let original = EtcdPaths::new(root, wal_dir);
        let path = original.snap.join(DATABASE_FILE);
        let record = AdoptionRecord::find(&*disk, &original.snap)?;
        // Both names lead to the same file, so its lock outlasts the move.
        let paths = record.map_or_else(|| original.clone(), |it| etcd_dirs(&original, it.aside));
        let database = disk.open_read_only(&paths.snap.join(DATABASE_FILE))?;
        if !database.try_lock()? || AdoptionRecord::find(&*disk, &original.snap)? != record {
            return Err(EtcdFilesError::Locked(path));
        }
        let (root, wal_dir) = (root.to_owned(), wal_dir.map(Path::to_owned));
        Ok(EtcdFiles { disk, root, wal_dir, original, record, prepared: None, _database: database })
    }

    /// Returns the member whose log this one has agreed to continue from. `None` means that etcd can
    /// still start.
    pub fn pledged(&self) -> Option<MemberId> {
        self.record.map(|record| record.pledge)
    }

    /// Returns whether the directory is a member's, so that it must not be adopted again.
    pub fn is_finished(&self) -> bool {
        self.record.is_some_and(|record| record.stage == AdoptionStage::Finished)
    }

    /// Returns where etcd's files are, after finishing a move that was interrupted.
    pub fn locate(&mut self) -> Result<EtcdPaths, DiskError> {
        let Some(record) = self.record else { return Ok(self.original.clone()) };
        let kept = etcd_dirs(&self.original, record.aside);
        if record.stage == AdoptionStage::Moving {
            self.move_data_files(&self.original, &kept)?;
            self.save(AdoptionRecord { stage: AdoptionStage::Moved, ..record })?;
        }
        Ok(kept)
    }

    /// Durably agrees to continue from the log of `member`. etcd can no longer start.
    pub fn pledge(&mut self, member: MemberId) -> Result<(), DiskError> {
        let (stage, aside) = match self.record {
            Some(record) => (record.stage, record.aside),
            None => (AdoptionStage::Moving, self.prepare_move()?),
        };
        self.save(AdoptionRecord { stage, pledge: member, aside })?;
        self.locate().map(drop)
    }

    /// Writes the member's first files after a pledge, unless they are written already. `origin` is
    /// the state from which the cluster is expected to continue, with its digest. Without one, the
    /// member will receive the leader's snapshot. The files are not used before [`Self::finish`].
    pub fn prepare(
        &mut self,
        log: &EtcdLog,
        origin: Option<(&State, u32)>,
        options: WalOptions,
    ) -> Result<(), MemberInitError> {
        assert!(self.record.is_some(), "a member pledges before it writes its files");
        let roster = origin.map(|(state, digest)| Roster::adopted(state.applied_index, digest));
        let roster = roster.unwrap_or_default();
        self.prepared.take_if(|prepared| *prepared != roster);
        if self.prepared.is_some() {
            return Ok(());
        }
        self.locate()?;
        let data_dir = DataDir::open_unchecked(&*self.disk, &self.root, self.wal_dir.as_deref())?;
        // These are from an earlier attempt: `lock` has checked that no member has run on them.
        for path in self.data_files()? {
            self.disk.remove(&path)?;
        }
        self.disk.sync_dir(&self.original.wal)?;
        self.disk.sync_dir(&self.original.snap)?;
        let empty = State::new(Vec::new());
        let state = origin.map_or(&empty, |(state, _)| state);
        let meta = WalMeta {
            cluster_id: log.cluster,
            member_id: log.member,
            voters: state.membership().voters().collect(),
            learners: Vec::new(),
        };
        member_init::write_first_files(
            &self.disk,
            &data_dir,
            meta,
            state,
            roster.clone(),
            options,
        )?;
        self.prepared = Some(roster);
        Ok(())
    }

    /// Makes the directory a member's, with the files of the last [`Self::prepare`].
    pub fn finish(mut self) -> Result<(), DiskError> {
        let record = self.record.filter(|_| self.prepared.is_some());
        let record = record.expect("a member writes its files before it finishes");
        self.save(AdoptionRecord { stage: AdoptionStage::Finished, ..record })
    }

    /// Does everything that must precede the first record and does not disturb etcd. Returns the
    /// number of the subdirectories for etcd's files.
    fn prepare_move(&self) -> Result<AsideNumber, DiskError> {
        let (disk, EtcdPaths { snap, wal }) = (&*self.disk, &self.original);
        let database = snap.join(DATABASE_FILE);
        // A killed etcd may have left unsynced entries. The peers will rely on them.
        for path in self.data_files()?.iter().chain([&database]) {
            disk.open(path)?.sync_data()?;
        }
        let mut number = AsideKind::Etcd.next_number(disk, [snap, wal])?;
        for earlier in AsideKind::Etcd.numbers(disk, snap)? {
            let dir = AsideKind::Etcd.path(snap, earlier);
            // An interrupted attempt has linked the database, and moved nothing.
            if disk.list(&dir).is_ok_and(|names| names == [DATABASE_FILE])
                && disk.is_same(&database, &dir.join(DATABASE_FILE))?
            {
                number = earlier;
            }
        }
        let kept = etcd_dirs(&self.original, number);
        disk.create_dir(&kept.snap)?;
        disk.create_dir(&kept.wal)?;
        if !disk.exists(&kept.snap.join(DATABASE_FILE))? {
            disk.link(&database, &kept.snap.join(DATABASE_FILE))?;
        }
        [&kept.wal, &kept.snap, wal, snap].into_iter().try_for_each(|dir| disk.sync_dir(dir))?;
        Ok(number)
    }

    /// Returns the log segments and snapshots that have not been set aside.
    fn data_files(&self) -> Result<Vec<PathBuf>, DiskError> {
        let mut files = Vec::new();
        for dir in [&self.original.wal, &self.original.snap] {
            let names = self.disk.list(dir)?.into_iter().filter(|name| is_data_file(name));
            files.extend(names.map(|name| dir.join(name)));
        }
        Ok(files)
    }

    fn move_data_files(&self, from: &EtcdPaths, to: &EtcdPaths) -> Result<(), DiskError> {
        move_files(&*self.disk, &from.wal, &to.wal, is_data_file)?;
        move_files(&*self.disk, &from.snap, &to.snap, is_data_file).map(drop)
    }

    fn save(&mut self, record: AdoptionRecord) -> Result<(), DiskError> {
        record.write(&*self.disk, &self.original.snap.join(DATABASE_FILE))?;
        self.record = Some(record);
        Ok(())
    }
}

/// Returns whether a file is a log segment or a snapshot of either program, complete or not.
fn is_data_file(name: &str) -> bool {
    const SUFFIXES: [&str; 6] = [".wal", ".spare", ".snap", ".snap.db", ".tmp", ".broken"];
    const TEMPORARY_RECORD: &str = "db.tmp";
    name != TEMPORARY_RECORD && SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Puts etcd's files back, at any stage of an adoption or after it. Returns the directories to which
/// the member's own files were moved. Neither program can start between the first step and the last,
/// and this can be repeated after a failure.
pub fn revert(
    disk: Arc<dyn Disk>,
    root: &Path,
    wal_dir: Option<&Path>,
) -> Result<EtcdPaths, EtcdFilesError> {
    let original = EtcdPaths::new(root, wal_dir);
    let database = original.snap.join(DATABASE_FILE);
    let record = AdoptionRecord::find(&*disk, &original.snap)?.filter(|it| it.pledge != NO_PLEDGE);
    let record = record.ok_or_else(|| EtcdFilesError::NotAdopted(root.to_owned()))?;
    let kept = etcd_dirs(&original, record.aside);
    let is_split = matches!(record.stage, AdoptionStage::Moving | AdoptionStage::Returning(_));
    for (dir, suffix) in [(&kept.snap, DATABASE_FILE), (&kept.wal, ".wal")] {
        if !disk.exists(dir)?
            || !(is_split || disk.list(dir)?.iter().any(|it| it.ends_with(suffix)))
        {
            return Err(EtcdFilesError::Missing(dir.clone()));
        }
    }
    let is_finished = record.stage == AdoptionStage::Finished;
    let lock = || DataDir::inspect(&*disk, root, wal_dir)?.into_exclusive(&*disk);
    let _lock = is_finished.then(lock).transpose()?;
    let mut files = EtcdFiles::lock_at_any_stage(Arc::clone(&disk), root, wal_dir)?;
    if files.record != Some(record) {
        return Err(EtcdFilesError::Locked(database));
    }
    let number = match record.stage {
        AdoptionStage::Reverting(number) | AdoptionStage::Returning(number) => number,
        _ => AsideKind::Reverted.next_number(&*disk, [&original.snap, &original.wal])?,
    };
    let reverted = subdirectories(&original, AsideKind::Reverted, number);
    if !is_split {
        // Until the record changes, a failure leaves a member that can start.
        disk.create_dir(&reverted.wal)?;
        disk.create_dir(&reverted.snap)?;
        replace_with_file(&*disk, &original.snap, &reverted.snap)?;
        files.save(AdoptionRecord { stage: AdoptionStage::Reverting(number), ..record })?;
        files.move_data_files(&original, &reverted)?;
        forget_member(&*disk, root)?;
    }
    files.save(AdoptionRecord { stage: AdoptionStage::Returning(number), ..record })?;
    files.move_data_files(&kept, &original)?;
    disk.rename(&kept.snap.join(DATABASE_FILE), &database)?;
    disk.sync_dir(&original.snap)?;
    disk.sync_dir(&kept.snap)?;
    Ok(reverted)
}

/// Removes the records of a member that a later adoption would take for its own.
fn forget_member(disk: &dyn Disk, root: &Path) -> Result<(), DiskError> {
    let member = root.join("member");
    let peers = member.join(PEERS_DIR);
    if disk.exists(&peers)? {
        disk.list(&peers)?.iter().try_for_each(|name| disk.remove(&peers.join(name)))?;
        disk.sync_dir(&peers)?;
    }
    for path in [LOG_MARKER_FILE, REJOIN_FILE].map(|name| member.join(name)) {
        if disk.exists(&path)? {
            disk.remove(&path)?;
        }
    }
    disk.sync_dir(&member)
}

fn subdirectories(paths: &EtcdPaths, kind: AsideKind, number: AsideNumber) -> EtcdPaths {
    EtcdPaths { snap: kind.path(&paths.snap, number), wal: kind.path(&paths.wal, number) }
}

/// Returns the directories to which an adoption moves etcd's files from `original`.
pub fn etcd_dirs(original: &EtcdPaths, number: AsideNumber) -> EtcdPaths {
    subdirectories(original, AsideKind::Etcd, number)
}
