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
    adoption_record::{AdoptionRecord, AdoptionStage, DATABASE_FILE, ETCD_DIR, REVERTED_DIR},
    data_dir::{DataDir, DataDirError, LOG_MARKER_FILE, PEERS_DIR, REJOIN_FILE},
    disk::{Disk, DiskError, DiskFile},
    etcd_dir::{EtcdLog, EtcdPaths},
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
    /// The place for etcd's files is taken.
    #[error("{} has files from an earlier adoption; move them away or delete them", .0.display())]
    Occupied(PathBuf),
}

/// The files of an etcd member, locked against etcd until this is dropped.
pub struct EtcdFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    wal_dir: Option<PathBuf>,
    /// Where etcd has kept its files.
    original: EtcdPaths,
    record: Option<AdoptionRecord>,
    /// Holds the lock.
    _database: Box<dyn DiskFile>,
}

impl EtcdFiles {
    /// Locks a directory that belongs to etcd or has done so. Changes nothing.
    pub fn lock(
        disk: Arc<dyn Disk>,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<EtcdFiles, EtcdFilesError> {
        let original = EtcdPaths::new(root, wal_dir);
        let path = original.snap.join(DATABASE_FILE);
        let record = AdoptionRecord::find(&*disk, &path)?;
        // Both names lead to the same file, so its lock outlasts the move.
        let dir = if record.is_some() { aside(&original).snap } else { original.snap.clone() };
        let database = disk.open_read_only(&dir.join(DATABASE_FILE))?;
        if !database.try_lock()? || AdoptionRecord::find(&*disk, &path)? != record {
            return Err(EtcdFilesError::Locked(path));
        }
        let EtcdPaths { snap, wal } = aside(&original);
        for dir in [snap, wal] {
            let is_used =
                |dir| Ok::<_, DiskError>(disk.list(dir)?.iter().any(|it| it != DATABASE_FILE));
            if record.is_none() && disk.exists(&dir)? && is_used(&dir)? {
                return Err(EtcdFilesError::Occupied(dir));
            }
        }
        let (root, wal_dir) = (root.to_owned(), wal_dir.map(Path::to_owned));
        Ok(EtcdFiles { disk, root, wal_dir, original, record, _database: database })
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
        if record.stage == AdoptionStage::Moving {
            for (dir, name) in self.data_files()? {
                self.disk.rename(&dir.join(&name), &dir.join(ETCD_DIR).join(&name))?;
            }
            self.sync_directories()?;
            self.save(AdoptionRecord { stage: AdoptionStage::Moved, ..record })?;
        }
        Ok(aside(&self.original))
    }

    /// Durably agrees to continue from the log of `member`. etcd can no longer start.
    pub fn pledge(&mut self, member: MemberId) -> Result<(), DiskError> {
        if self.record.is_none() {
            self.prepare_move()?;
        }
        let stage = self.record.map_or(AdoptionStage::Moving, |record| record.stage);
        self.save(AdoptionRecord { stage, pledge: member })?;
        self.locate().map(drop)
    }

    /// Writes the member's first files, after a pledge. The cluster continues from `state`; without
    /// one, the member will receive the leader's snapshot.
    pub fn finish(
        mut self,
        log: &EtcdLog,
        state: Option<&State>,
        options: WalOptions,
    ) -> Result<(), MemberInitError> {
        self.locate()?;
        let record = self.record.expect("a member pledges before it finishes");
        let data_dir = DataDir::open_unchecked(&*self.disk, &self.root, self.wal_dir.as_deref())?;
        // An interrupted attempt has left these. No member has run on them.
        for (dir, name) in self.data_files()? {
            self.disk.remove(&dir.join(name))?;
        }
        self.sync_directories()?;
        let roster = state.map_or_else(Roster::default, |it| Roster::adopted(it.applied_index));
        let empty = State::new(Vec::new());
        let state = state.unwrap_or(&empty);
        let meta = WalMeta {
            cluster_id: log.cluster,
            member_id: log.member,
            voters: state.membership().voters().collect(),
            learners: Vec::new(),
        };
        member_init::write_first_files(&self.disk, &data_dir, meta, state, roster, options)?;
        Ok(self.save(AdoptionRecord { stage: AdoptionStage::Finished, ..record })?)
    }

    /// Does everything that must precede the first record and does not disturb etcd.
    fn prepare_move(&self) -> Result<(), DiskError> {
        let database = self.original.snap.join(DATABASE_FILE);
        // A killed etcd may have left unsynced entries. The peers will rely on them.
        let files = self.data_files()?.into_iter().map(|(dir, name)| dir.join(name));
        for path in files.chain([database.clone()]) {
            self.disk.open(&path)?.sync_data()?;
        }
        let aside = aside(&self.original);
        self.disk.create_dir(&aside.snap)?;
        self.disk.create_dir(&aside.wal)?;
        let link = aside.snap.join(DATABASE_FILE);
        if self.disk.exists(&link)? {
            self.disk.remove(&link)?; // from an interrupted attempt
        }
        self.disk.link(&database, &link)?;
        self.sync_directories()
    }

    /// Returns the directory and name of each log segment and snapshot that has not been moved.
    fn data_files(&self) -> Result<Vec<(&Path, String)>, DiskError> {
        const SUFFIXES: [&str; 6] = [".wal", ".spare", ".snap", ".snap.db", ".tmp", ".broken"];
        let mut files = Vec::new();
        for dir in [&self.original.wal, &self.original.snap] {
            let names = self.disk.list(dir)?.into_iter();
            let names = names.filter(|name| SUFFIXES.iter().any(|suffix| name.ends_with(suffix)));
            files.extend(names.map(|name| (dir.as_path(), name)));
        }
        Ok(files)
    }

    fn sync_directories(&self) -> Result<(), DiskError> {
        let (aside, original) = (aside(&self.original), &self.original);
        let dirs = [&aside.wal, &aside.snap, &original.wal, &original.snap];
        dirs.into_iter().try_for_each(|dir| self.disk.sync_dir(dir))
    }

    fn save(&mut self, record: AdoptionRecord) -> Result<(), DiskError> {
        record.write(&*self.disk, &self.original.snap.join(DATABASE_FILE))?;
        self.record = Some(record);
        Ok(())
    }
}

/// Puts etcd's files back, at any stage of an adoption or after it. The member's own files are moved
/// aside. etcd stays locked out until the last step, so this can be repeated after a crash.
pub fn revert(
    disk: Arc<dyn Disk>,
    root: &Path,
    wal_dir: Option<&Path>,
) -> Result<(), EtcdFilesError> {
    let original = EtcdPaths::new(root, wal_dir);
    let (aside, database) = (aside(&original), original.snap.join(DATABASE_FILE));
    let record = AdoptionRecord::find(&*disk, &database)?;
    let record = record.ok_or_else(|| EtcdFilesError::NotAdopted(root.to_owned()))?;
    for (dir, suffix) in [(&aside.snap, DATABASE_FILE), (&aside.wal, ".wal")] {
        let is_moving = record.stage == AdoptionStage::Moving;
        if !disk.exists(dir)?
            || !(is_moving || disk.list(dir)?.iter().any(|it| it.ends_with(suffix)))
        {
            return Err(EtcdFilesError::Missing(dir.clone()));
        }
    }
    let is_finished = record.stage == AdoptionStage::Finished;
    let _lock = is_finished.then(|| DataDir::inspect(&*disk, root, wal_dir)).transpose()?;
    let mut files = EtcdFiles::lock(Arc::clone(&disk), root, wal_dir)?;
    if record.stage != AdoptionStage::Moving {
        files.save(AdoptionRecord { stage: AdoptionStage::Moved, ..record })?;
        for (dir, name) in files.data_files()? {
            disk.create_dir(&dir.join(REVERTED_DIR))?;
            disk.rename(&dir.join(&name), &dir.join(REVERTED_DIR).join(&name))?;
        }
        forget_member(&*disk, root)?;
        files.sync_directories()?;
        files.save(AdoptionRecord { stage: AdoptionStage::Moving, ..record })?;
    }
    for (from, to) in [(&aside.wal, &original.wal), (&aside.snap, &original.snap)] {
        for name in disk.list(from)?.iter().filter(|name| *name != DATABASE_FILE) {
            disk.rename(&from.join(name), &to.join(name))?;
        }
    }
    files.sync_directories()?;
    disk.rename(&aside.snap.join(DATABASE_FILE), &database)?;
    Ok(files.sync_directories()?)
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

/// Returns the directories to which the files in `paths` are moved.
pub fn aside(paths: &EtcdPaths) -> EtcdPaths {
    EtcdPaths { snap: paths.snap.join(ETCD_DIR), wal: paths.wal.join(ETCD_DIR) }
}

/// Returns the size in bytes of etcd's files that an adoption has kept.
pub fn kept_bytes(disk: &dyn Disk, original: &EtcdPaths) -> Result<u64, DiskError> {
    let (EtcdPaths { snap, wal }, mut bytes) = (aside(original), 0);
    for dir in [snap, wal] {
        for name in if disk.exists(&dir)? { disk.list(&dir)? } else { Vec::new() } {
            bytes += disk.open_read_only(&dir.join(name))?.len()?;
        }
    }
    Ok(bytes)
}
