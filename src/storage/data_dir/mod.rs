//! A member's data directory: its layout, its format version, and the lock that excludes a second
//! process.
//!
//! ```text
//! <data-dir>/lock            locked while a process uses the directory; contains its PID
//! <data-dir>/format          "callboard data directory, format 2"
//! <data-dir>/member/wal      the write-ahead log, unless `wal-dir` is set
//! <data-dir>/member/snap     the snapshots
//! <data-dir>/member/peers    a file for each peer that has connected, and the roster
//! <data-dir>/member/founded  empty; created together with the first log
//! <data-dir>/member/rejoin   the record of the last automatic rejoin
//! <data-dir>/member/snap/db  the record of an adoption, which keeps etcd from starting; from
//!                            cluster version 0.11, a directory next to the record `adoption`
//! ```
//!
//! Other files, such as certificates, are ignored. A directory is rejected, before anything in it
//! is changed, if a member would overwrite its files or could not use them: etcd's data, another
//! program's data, or a newer format.
//!
//! `member/` is self-contained, because etcd runbooks move it alone into an empty data directory.
//! It is recognized by the checksummed header of a snapshot. Its format is the one named in
//! `member/format`, or 2 if that file does not exist. Format 2 never writes the file.

mod error;

use std::io;
use std::path::{Path, PathBuf};

pub use self::error::{DataDirError, DataDirWarning};
use super::adoption_record::{
    AdoptionRecord, AdoptionStage, DATABASE_FILE, MOVED_RECORD_FILE, has_database_file,
};
use super::aside::AsideKind;
use super::disk::{Disk, DiskError, DiskLock, LockError, parent_of};
use super::snapshot::{SnapshotError, SnapshotName, SnapshotReader};

/// The layout version that this release reads and writes. Any later version must also be written to
/// `member/format`.
pub const FORMAT: u32 = 2;
const FORMAT_TEXT: &str = "callboard data directory, format ";
const FORMAT_FILE: &str = "format";
const FORMAT_TEMPORARY: &str = "format.tmp";
/// The file that is locked while a process uses the directory.
pub const LOCK_FILE: &str = "lock";
pub(super) const PEERS_DIR: &str = "peers";
pub(super) const LOG_MARKER_FILE: &str = "founded";
pub(super) const REJOIN_FILE: &str = "rejoin";
const REJOIN_TEMPORARY: &str = "rejoin.tmp";
/// The directory for `BackupWriter`'s temporary files.
const BACKUP_DIR: &str = "backup";
/// The file in that directory that records the mount point of the backup destination.
pub const BACKUP_MOUNT_FILE: &str = "mount-point";
/// An upper bound on the size of a format file.
const FORMAT_BYTES_MAX: usize = 256;
/// The mode bits that give access to other users. Setgid is not one of them: directories inherit it
/// on a Kubernetes volume with `fsGroup`.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// A data directory, locked until this value is dropped.
pub struct DataDir {
    root: PathBuf,
    wal: PathBuf,
    snap: PathBuf,
    warnings: Vec<DataDirWarning>,
    /// Never read: dropping them releases the directories.
    locks: Vec<Box<dyn DiskLock>>,
}

impl DataDir {
    /// Locks the data directory at `root`, creating it if necessary. `wal_dir` overrides the
    /// default WAL directory inside `root`.
    pub fn open(
        disk: &dyn Disk,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, DataDirError> {
        DataDir::check(disk, root, wal_dir)?;
        DataDir::open_unchecked(disk, root, wal_dir)
    }

    /// Like [`DataDir::open`], for a caller that knows what the directories contain.
    pub(super) fn open_unchecked(
        disk: &dyn Disk,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, DataDirError> {
        ensure_dir(disk, root)?;
        let lock = disk.lock(&root.join(LOCK_FILE)).map_err(lock_error)?;
        let mut data_dir = DataDir::new(root, wal_dir, Some(lock));
        if read_format(disk, root)?.is_none() {
            write_format(disk, root)?;
        }
        for dir in [root.join("member"), data_dir.wal.clone(), data_dir.snap.clone()] {
            ensure_dir(disk, &dir)?;
        }
        // If `wal-dir` is the data directory itself, its lock is already held.
        if wal_dir.is_some() && !disk.is_same(&data_dir.wal, root)? {
            let lock = disk.lock(&data_dir.wal.join(LOCK_FILE)).map_err(|error| match error {
                LockError::Disk(error) => DataDirError::Disk(error),
                LockError::Held { .. } => DataDirError::WalLocked(error),
            })?;
            data_dir.locks.push(lock);
        }
        data_dir.collect_warnings(disk)?;
        Ok(data_dir)
    }

    /// Checks that a member can use these directories, which need not exist. Changes nothing.
    pub fn check(disk: &dyn Disk, root: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
        if disk.exists(root)? {
            check_contents(disk, root)?;
        }
        wal_dir.map_or(Ok(()), |wal| check_wal_dir(disk, root, wal))
    }

    /// Locks an existing data directory for reading. Changes nothing.
    pub fn inspect(
        disk: &dyn Disk,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, DataDirError> {
        if !disk.exists(root)? {
            return Err(DataDirError::Missing(root.to_owned()));
        }
        check_contents(disk, root)?;
        if read_format(disk, root)?.is_none() && !has_callboard_member(disk, root)? {
            return Err(DataDirError::Foreign(root.to_owned()));
        }
        let path = root.join(LOCK_FILE);
        let lock = disk.exists(&path)?.then(|| disk.lock_shared(&path)).transpose();
        let mut data_dir = DataDir::new(root, wal_dir, lock.map_err(lock_error)?);
        data_dir.collect_warnings(disk)?;
        Ok(data_dir)
    }

    /// Exchanges the lock of [`DataDir::inspect`] for an exclusive one.
    pub(super) fn into_exclusive(mut self, disk: &dyn Disk) -> Result<DataDir, DataDirError> {
        self.locks.clear();
        self.locks.push(disk.lock(&self.root.join(LOCK_FILE)).map_err(lock_error)?);
        Ok(self)
    }

    fn new(root: &Path, wal_dir: Option<&Path>, lock: Option<Box<dyn DiskLock>>) -> DataDir {
        let member = root.join("member");
        DataDir {
            root: root.to_owned(),
            wal: wal_dir.map_or_else(|| member.join("wal"), Path::to_owned),
            snap: member.join("snap"),
            warnings: Vec::new(),
            locks: lock.into_iter().collect(),
        }
    }

    /// Returns the path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the directories that may each be a mount point.
    pub fn directories(&self) -> [PathBuf; 4] {
        [self.root.clone(), self.member(), self.wal.clone(), self.snap.clone()]
    }

    /// Returns whether the paths still lead to the directories that are locked.
    pub fn is_locked(&self) -> bool {
        self.locks.iter().all(|lock| lock.is_at_its_path())
    }

    /// Returns the path of the `member` directory.
    pub(super) fn member(&self) -> PathBuf {
        self.root.join("member")
    }

    /// Returns the path of the record of the last automatic rejoin.
    pub(super) fn rejoin_record(&self) -> PathBuf {
        self.member().join(REJOIN_FILE)
    }

    /// Returns the path of the WAL directory.
    pub fn wal(&self) -> &Path {
        &self.wal
    }

    /// Returns the path of the snapshot directory.
    pub fn snap(&self) -> &Path {
        &self.snap
    }

    /// Returns the path of the directory that records which peers have connected.
    pub fn peers(&self) -> PathBuf {
        self.root.join("member").join(PEERS_DIR)
    }

    /// Returns the directory for `BackupWriter`'s temporary files, after removing old ones.
    pub fn backup_scratch(&self, disk: &dyn Disk) -> Result<PathBuf, DiskError> {
        let path = self.root.join("member").join(BACKUP_DIR);
        disk.create_dir(&path)?;
        for name in disk.list(&path)?.into_iter().filter(|name| name != BACKUP_MOUNT_FILE) {
            disk.remove(&path.join(name))?; // left by an interrupted backup
        }
        Ok(path)
    }

    /// Returns whether a log was ever created for this data directory, in `wal_dir` or elsewhere.
    pub fn has_log_marker(&self, disk: &dyn Disk) -> Result<bool, DiskError> {
        disk.exists(&self.root.join("member").join(LOG_MARKER_FILE))
    }

    /// Records durably that a log exists. A missing log is an error from now on.
    pub fn create_log_marker(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        if self.has_log_marker(disk)? {
            return Ok(());
        }
        let member = self.root.join("member");
        disk.create(&member.join(LOG_MARKER_FILE))?.sync_data()?;
        disk.sync_dir(&member)
    }

    /// Returns the path of the file that [`Self::create_log_marker`] creates.
    pub fn log_marker(&self) -> PathBuf {
        self.member().join(LOG_MARKER_FILE)
    }

    /// Ensures that etcd fails to start on this directory before it changes anything.
    pub fn lock_out_etcd(&self, disk: &dyn Disk) -> Result<(), DataDirError> {
        Ok(AdoptionRecord::ensure(disk, &self.snap, &self.wal)?)
    }

    /// Records durably that a new log may be created.
    pub(super) fn remove_log_marker(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        if self.has_log_marker(disk)? {
            disk.remove(&self.member().join(LOG_MARKER_FILE))?;
        }
        disk.sync_dir(&self.member())
    }

    /// Returns the warnings for the operator.
    pub fn warnings(&self) -> &[DataDirWarning] {
        &self.warnings
    }

    /// Warns about loose permissions and unknown files.
    fn collect_warnings(&mut self, disk: &dyn Disk) -> Result<(), DiskError> {
        type IsKnown = fn(&str) -> bool;
        let dirs: [(PathBuf, IsKnown); 4] = [
            (self.root.clone(), |name| {
                ["member", "fixtures", FORMAT_FILE, FORMAT_TEMPORARY, LOCK_FILE].contains(&name)
                    || AsideKind::Replaced.number_of(name).is_some()
            }),
            (self.root.join("member"), |name| {
                ["wal", "snap", PEERS_DIR, BACKUP_DIR, FORMAT_FILE, LOG_MARKER_FILE].contains(&name)
                    || [REJOIN_FILE, REJOIN_TEMPORARY].contains(&name)
            }),
            (self.wal.clone(), |name| {
                has_extension(name, &["wal", "spare", "tmp"])
                    || AsideKind::is_known(name)
                    || name == LOCK_FILE
            }),
            (self.snap.clone(), |name| {
                has_extension(name, &["snap", "tmp", "broken"])
                    || AsideKind::is_known(name)
                    || [DATABASE_FILE, MOVED_RECORD_FILE].contains(&name)
            }),
        ];
        for (index, (dir, _)) in dirs.iter().enumerate() {
            if !disk.exists(dir)? {
                continue;
            }
            // If `wal-dir` is one of the other directories, the files of both are expected there.
            let mut same_dir = Vec::new();
            for (other, (path, is_known)) in dirs.iter().enumerate() {
                if other == index || disk.is_same(dir, path)? {
                    same_dir.push((other, is_known));
                }
            }
            if same_dir.iter().any(|(other, _)| *other < index) {
                continue; // already checked under the other path
            }
            let mode = disk.mode(dir)?;
            if mode & GROUP_AND_OTHER_BITS != 0 {
                self.warnings.push(DataDirWarning::Permissions { path: dir.clone(), mode });
            }
            for name in disk.list(dir)? {
                let path = dir.join(&name);
                let is_known = is_system_file(&name)
                    || same_dir.iter().any(|(_, is_known)| is_known(&name))
                    || self.wal.starts_with(&path)
                    // A path that cannot be inspected, such as a stale mount, is not the WAL.
                    || disk.is_same(&path, &self.wal).unwrap_or(false);
                if !is_known {
                    self.warnings.push(DataDirWarning::Unknown(path));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether this is a hidden file, such as `.gitkeep`, or a file system's `lost+found`.
fn is_system_file(name: &str) -> bool {
    name.starts_with('.') || name == "lost+found"
}

fn has_extension(name: &str, extensions: &[&str]) -> bool {
    let extension = Path::new(name).extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| extensions.contains(&extension))
}

fn lock_error(error: LockError) -> DataDirError {
    match error {
        LockError::Disk(error) => DataDirError::Disk(error),
        LockError::Held { .. } => DataDirError::Locked(error),
    }
}

/// Rejects data that this version cannot use. Changes nothing.
fn check_contents(disk: &dyn Disk, root: &Path) -> Result<(), DataDirError> {
    let has_format = check_format(disk, root)?;
    // `member/` may come from elsewhere, so the format file next to it does not vouch for it.
    check_format(disk, &root.join("member"))?;
    let snap = root.join("member/snap");
    let has_database = has_database_file(disk, &snap)?;
    match AdoptionRecord::find(disk, &snap)? {
        Some(record) => match record.stage {
            AdoptionStage::Finished => {}
            AdoptionStage::Moving | AdoptionStage::Moved => {
                return Err(DataDirError::Adopting(root.to_owned()));
            }
            AdoptionStage::Reverting(_) | AdoptionStage::Returning(_) => {
                return Err(DataDirError::Reverting(root.to_owned()));
            }
        },
        None if has_database && !(has_format && has_callboard_member(disk, root)?) => {
            return Err(DataDirError::Etcd(root.to_owned()));
        }
        None => {}
    }
    if has_format {
        return Ok(());
    }
    if let Some(segment) = find_file(disk, &root.join("member/wal"), "wal")?
        && is_etcd_segment(&read_start(disk, &segment)?)
        && !has_database
    {
        return Err(DataDirError::EtcdWithoutDatabase(root.to_owned()));
    }
    match find_conflicting_file(disk, root)? {
        Some(found) => Err(DataDirError::Occupied { root: root.to_owned(), found }),
        None => Ok(()),
    }
}

/// Returns whether `dir` has a format file. Fails if the file names an unsupported format.
fn check_format(disk: &dyn Disk, dir: &Path) -> Result<bool, DataDirError> {
    match read_format(disk, dir)? {
        Some(found) if found != FORMAT => {
            Err(DataDirError::OtherFormat { path: dir.to_owned(), found })
        }
        found => Ok(found.is_some()),
    }
}

/// Returns whether `path` is a Callboard data directory, or the `member` directory of one.
pub(super) fn is_callboard_dir(disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    for member in [path.join("member"), path.to_owned()] {
        if disk.exists(&member.join(LOG_MARKER_FILE))? || is_callboard_member(disk, &member)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether Callboard wrote `root/member`.
fn has_callboard_member(disk: &dyn Disk, root: &Path) -> Result<bool, DiskError> {
    is_callboard_member(disk, &root.join("member"))
}

/// Returns whether Callboard wrote `member`: it has a snapshot with a valid header, which
/// every member writes before its log, and no etcd log.
fn is_callboard_member(disk: &dyn Disk, member: &Path) -> Result<bool, DiskError> {
    let segment = find_file(disk, &member.join("wal"), "wal")?;
    if let Some(segment) = segment
        && is_etcd_segment(&read_start(disk, &segment)?)
    {
        return Ok(false);
    }
    let dir = member.join("snap");
    for name in list_if_exists(disk, &dir)?.iter().filter_map(|name| SnapshotName::parse(name)) {
        match SnapshotReader::open(disk, &name.path(&dir)) {
            Ok(_) => return Ok(true),
            Err(SnapshotError::Disk(error)) => return Err(error),
            Err(_) => {}
        }
    }
    Ok(false)
}

/// Finds a file that a member would overwrite or mistake for its own, in a directory without a
/// format file. Leftovers of an interrupted first startup do not conflict.
fn find_conflicting_file(disk: &dyn Disk, root: &Path) -> Result<Option<PathBuf>, DiskError> {
    let is_process_id = |byte: &u8| byte.is_ascii_digit() || [b'\n', 0].contains(byte);
    let path = root.join(LOCK_FILE);
    if !read_start(disk, &path)?.iter().all(is_process_id) {
        return Ok(Some(path));
    }
    let path = root.join(FORMAT_TEMPORARY);
    let text = read_start(disk, &path)?;
    if !text.iter().zip(FORMAT_TEXT.bytes()).all(|(&byte, expected)| [expected, 0].contains(&byte))
    {
        return Ok(Some(path));
    }
    if has_callboard_member(disk, root)? {
        return Ok(None);
    }
    let member = root.join("member");
    if disk.exists(&member.join(LOG_MARKER_FILE))? {
        return Ok(Some(member.join(LOG_MARKER_FILE)));
    }
    for dir in [member.join("wal"), member.join("snap")] {
        if let Some(name) = list_if_exists(disk, &dir)?.iter().find(|name| !is_system_file(name)) {
            return Ok(Some(dir.join(name)));
        }
    }
    Ok(None)
}

/// Rejects a separate WAL directory whose log does not belong to the data at `root`. A member's log
/// always starts from a snapshot in `root`.
fn check_wal_dir(disk: &dyn Disk, root: &Path, wal: &Path) -> Result<(), DataDirError> {
    let Some(segment) = find_file(disk, wal, "wal")? else { return Ok(()) };
    if is_etcd_segment(&read_start(disk, &segment)?) {
        return Err(DataDirError::EtcdWal(wal.to_owned()));
    }
    let member = root.join("member");
    if disk.exists(&member.join(LOG_MARKER_FILE))?
        || find_file(disk, &member.join("snap"), "snap")?.is_some()
    {
        return Ok(());
    }
    Err(DataDirError::ForeignWal { root: root.to_owned(), wal: wal.to_owned() })
}

fn list_if_exists(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
    if disk.exists(dir)? { disk.list(dir) } else { Ok(Vec::new()) }
}

/// Returns the first file in `dir` with this extension.
fn find_file(disk: &dyn Disk, dir: &Path, extension: &str) -> Result<Option<PathBuf>, DiskError> {
    let mut names = list_if_exists(disk, dir)?.into_iter();
    Ok(names.find(|name| has_extension(name, &[extension])).map(|name| dir.join(name)))
}

/// An etcd segment starts with the 8-byte length of a short record. In a Callboard segment, the
/// second byte is never 0.
fn is_etcd_segment(start: &[u8]) -> bool {
    matches!(start, [length, 0, 0, 0, 0, 0, 0, _, ..] if *length != 0)
}

/// Returns the first bytes of a file, or nothing if it does not exist.
fn read_start(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, DiskError> {
    let mut bytes = vec![0; if disk.exists(path)? { FORMAT_BYTES_MAX } else { 0 }];
    let len =
        if bytes.is_empty() { 0 } else { disk.open_read_only(path)?.read_at(&mut bytes, 0)? };
    bytes.truncate(len);
    Ok(bytes)
}

/// Reads the format version of the directory. `None` if there is no format file.
fn read_format(disk: &dyn Disk, root: &Path) -> Result<Option<u32>, DataDirError> {
    let path = root.join(FORMAT_FILE);
    if !disk.exists(&path)? {
        return Ok(None);
    }
    let bytes = read_start(disk, &path)?;
    let text = std::str::from_utf8(&bytes).ok();
    let number = text.and_then(|text| text.trim_end().strip_prefix(FORMAT_TEXT));
    number.and_then(|number| number.parse().ok()).map(Some).ok_or(DataDirError::BadFormat(path))
}

fn write_format(disk: &dyn Disk, root: &Path) -> Result<(), DataDirError> {
    let temporary = root.join(FORMAT_TEMPORARY);
    if disk.exists(&temporary)? {
        disk.remove(&temporary)?;
    }
    let mut file = disk.create(&temporary)?;
    file.write_at(format!("{FORMAT_TEXT}{FORMAT}\n").as_bytes(), 0)?;
    file.sync_data()?;
    disk.rename(&temporary, &root.join(FORMAT_FILE))?;
    disk.sync_dir(root)?;
    Ok(())
}

/// Creates a directory and its missing parents, syncing each level before creating the next. The
/// deepest existing level is synced too, because an earlier process may have been killed between
/// creating and syncing it.
pub(super) fn ensure_dir(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    let mut missing = Vec::new();
    for dir in path.ancestors().take_while(|dir| !dir.as_os_str().is_empty()) {
        if disk.exists(dir)? {
            match disk.sync_dir(parent_of(dir)) {
                // The parent belongs to another user, who created this directory for us.
                Err(error) if error.source.kind() == io::ErrorKind::PermissionDenied => {}
                result => result?,
            }
            break;
        }
        missing.push(dir);
    }
    for dir in missing.into_iter().rev() {
        disk.create_dir(dir)?;
        disk.sync_dir(parent_of(dir))?;
    }
    Ok(())
}
