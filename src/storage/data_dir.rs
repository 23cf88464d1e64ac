//! The data directory of a member: its layout, its format version and its lock, which keeps a second process
//! out.
//!
//! ```text
//! <data-dir>/lock         locked while a process uses the directory; holds its number
//! <data-dir>/format       "callboard data directory, format 2"
//! <data-dir>/member/wal   the write-ahead log, unless it is elsewhere
//! <data-dir>/member/snap  the snapshots
//! <data-dir>/member/founded  empty; created together with the first log
//! ```
//! Other files in the directory, like certificates, are left alone. A directory is refused before anything in
//! it is changed if a member would overwrite files in it or could not continue from them: data of etcd, a newer
//! format, or a `member` folder without the `format` file.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::{DIR_MODE, Disk, DiskError, DiskLock, LockError};

/// The version of the layout that this program writes.
pub const FORMAT: u32 = 2;
const FORMAT_TEXT: &str = "callboard data directory, format ";
const FORMAT_FILE: &str = "format";
const FORMAT_TEMPORARY: &str = "format.tmp";
const LOCK_FILE: &str = "lock";
const PEERS_DIR: &str = "peers";
const LOG_MARKER_FILE: &str = "founded";
/// The folder for temporary files of BackupWriter.
const BACKUP_FOLDER: &str = "backup";
/// Longer than every format file that was ever written.
const FORMAT_BYTES_MAX: usize = 256;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Another process uses the directory.
    #[error(
        "the data directory is in use: {0}; stop that process, or give this member a directory of \
         its own"
    )]
    Locked(LockError),
    /// The directory is a data directory of etcd.
    #[error(
        "{} is a data directory of etcd, which callboard does not change: convert it with \
         `callboard restore {} NEW-DIR`, and start with the new directory",
        .0.display(), .0.join("member/snap/db").display()
    )]
    Etcd(PathBuf),
    /// Another process uses the WAL's directory.
    #[error(
        "wal-dir is in use: {0}; stop that process, or give this member a directory of its own"
    )]
    WalLocked(LockError),
    /// The directory has no format file.
    #[error("{} has no `format` file, so it is not a data directory of callboard", .0.display())]
    Foreign(PathBuf),
    /// The directory has no format file, but holds files where a member's data would be written.
    #[error(
        "{} exists, but {} does not: this is data of another program, or an incomplete data directory; nothing \
         was changed. Restore the missing files, or start with another data-dir",
        .found.display(), .root.join(FORMAT_FILE).display()
    )]
    Occupied {
        /// The data directory.
        root: PathBuf,
        /// The file that would be overwritten.
        found: PathBuf,
    },
    /// The WAL's directory belongs to an etcd member.
    #[error(
        "wal-dir {} holds a log of etcd, which callboard does not change: give this member the directory of its \
         own log, or an empty one if it is new",
        .0.display()
    )]
    LogOfEtcd(PathBuf),
    /// The WAL's directory holds a log, but the data directory never had one.
    #[error(
        "wal-dir {} holds the log of a member whose data is not in {}: give this member an empty wal-dir, or \
         the data-dir that belongs to the log",
        .wal.display(), .root.display()
    )]
    LogOfAnother {
        /// The data directory.
        root: PathBuf,
        /// The WAL's directory.
        wal: PathBuf,
    },
    /// Another version of the program wrote the directory.
    #[error("{} has format {found}; this version reads only format {FORMAT}", .path.display())]
    OtherFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's format.
        found: u32,
    },
    /// The format file does not contain a format.
    #[error(
        "{} is damaged or belongs to another program: it should contain `{FORMAT_TEXT}{FORMAT}`", .0.display()
    )]
    BadFormat(PathBuf),
    /// The directory does not exist.
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
}

/// An irregularity of a data directory that can be used in spite of it. Shown to the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataDirWarning {
    /// Other users may read the directory.
    #[error("{} has mode {mode:04o}, wider than 0700: others may read the data", .path.display())]
    Permissions {
        /// The directory.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The directory holds a file that is not part of a data directory.
    #[error("{} does not belong to the data directory and is left alone", .0.display())]
    Unknown(PathBuf),
}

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
    /// Locks the data directory at `root` and creates it if it does not exist. `wal_dir` is the WAL's directory
    /// if it is not the usual one in `root`.
    pub fn open(
        disk: &dyn Disk,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, DataDirError> {
        DataDir::check(disk, root, wal_dir)?;
        ensure_dir(disk, root)?;
        let lock = disk.lock(&root.join(LOCK_FILE)).map_err(lock_error)?;
        let mut data_dir = DataDir::new(root, wal_dir, lock);
        match read_format(disk, root)? {
            Some(_) => {}
            None => write_format(disk, root)?,
        }
        for dir in [root.join("member"), data_dir.wal.clone(), data_dir.snap.clone()] {
            ensure_dir(disk, &dir)?;
        }
        // If `wal-dir` is the data directory itself, its lock file is locked already.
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

    /// Checks that a member can use these directories. They need not exist yet, and nothing is changed.
    pub fn check(disk: &dyn Disk, root: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
        if disk.exists(root)? {
            check_contents(disk, root)?;
        }
        wal_dir.map_or(Ok(()), |wal| check_wal_dir(disk, root, wal))
    }

    /// Locks an existing data directory for reading. Changes nothing but the lock file.
    pub fn inspect(
        disk: &dyn Disk,
        root: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<DataDir, DataDirError> {
        if !disk.exists(root)? {
            return Err(DataDirError::Missing(root.to_owned()));
        }
        check_contents(disk, root)?;
        if read_format(disk, root)?.is_none() {
            return Err(DataDirError::Foreign(root.to_owned()));
        }
        let lock = disk.lock(&root.join(LOCK_FILE)).map_err(lock_error)?;
        let mut data_dir = DataDir::new(root, wal_dir, lock);
        data_dir.collect_warnings(disk)?;
        Ok(data_dir)
    }

    fn new(root: &Path, wal_dir: Option<&Path>, lock: Box<dyn DiskLock>) -> DataDir {
        let member = root.join("member");
        DataDir {
            root: root.to_owned(),
            wal: wal_dir.map_or_else(|| member.join("wal"), Path::to_owned),
            snap: member.join("snap"),
            warnings: Vec::new(),
            locks: vec![lock],
        }
    }

    /// Returns the path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the WAL's directory.
    pub fn wal(&self) -> &Path {
        &self.wal
    }

    /// Returns the path of the snapshots' directory.
    pub fn snap(&self) -> &Path {
        &self.snap
    }

    /// Returns the path of the directory that records which peers have connected.
    pub fn peers(&self) -> PathBuf {
        self.root.join("member").join(PEERS_DIR)
    }

    /// Returns an empty folder for the temporary files of BackupWriter.
    pub fn backup_scratch(&self, disk: &dyn Disk) -> Result<PathBuf, DiskError> {
        let path = self.root.join("member").join(BACKUP_FOLDER);
        disk.create_dir(&path)?;
        for name in disk.list(&path)? {
            disk.remove(&path.join(name))?; // of an interrupted attempt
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

    /// Returns the irregularities that the operator should know.
    pub fn warnings(&self) -> &[DataDirWarning] {
        &self.warnings
    }

    /// Collects permissions that are too wide, and files that are not part of a data directory.
    fn collect_warnings(&mut self, disk: &dyn Disk) -> Result<(), DiskError> {
        type IsKnown = fn(&str) -> bool;
        let dirs: [(PathBuf, IsKnown); 4] = [
            (self.root.clone(), |name| {
                ["member", "fixtures", FORMAT_FILE, FORMAT_TEMPORARY, LOCK_FILE].contains(&name)
            }),
            (self.root.join("member"), |name| {
                ["wal", "snap", PEERS_DIR, BACKUP_FOLDER, LOG_MARKER_FILE].contains(&name)
            }),
            (self.wal.clone(), |name| {
                has_extension(name, &["wal", "spare", "tmp"]) || name == LOCK_FILE
            }),
            (self.snap.clone(), |name| has_extension(name, &["snap", "tmp", "broken"])),
        ];
        for (index, (dir, _)) in dirs.iter().enumerate() {
            if !disk.exists(dir)? {
                continue;
            }
            // `wal-dir` may be the same directory as one of the others. The names of both are then known there.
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
            if mode & !DIR_MODE != 0 {
                self.warnings.push(DataDirWarning::Permissions { path: dir.clone(), mode });
            }
            for name in disk.list(dir)? {
                let path = dir.join(&name);
                let is_known = is_system_file(&name)
                    || same_dir.iter().any(|(_, is_known)| is_known(&name))
                    || self.wal.starts_with(&path)
                    // A path that cannot be inspected, like a dead mount, is not the WAL's directory.
                    || disk.is_same(&path, &self.wal).unwrap_or(false);
                if !is_known {
                    self.warnings.push(DataDirWarning::Unknown(path));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether this is a hidden file, like `.gitkeep`, or the `lost+found` of a file system.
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

/// Refuses data that this version cannot use, before anything in the directory is changed.
fn check_contents(disk: &dyn Disk, root: &Path) -> Result<(), DataDirError> {
    if disk.exists(&root.join(FORMAT_FILE))? {
        return match read_format(disk, root)? {
            Some(found) if found != FORMAT => {
                Err(DataDirError::OtherFormat { path: root.to_owned(), found })
            }
            _ => Ok(()),
        };
    }
    if disk.exists(&root.join("member/snap/db"))? {
        return Err(DataDirError::Etcd(root.to_owned()));
    }
    match find_conflicting_file(disk, root)? {
        Some(found) => Err(DataDirError::Occupied { root: root.to_owned(), found }),
        None => Ok(()),
    }
}

/// Finds a file that a first start would overwrite or mistake for its own, in a directory without a format
/// file. Files that an interrupted first start has left are no conflict.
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
    let member = root.join("member");
    if disk.exists(&member.join(LOG_MARKER_FILE))? {
        return Ok(Some(member.join(LOG_MARKER_FILE)));
    }
    for dir in [member.join("wal"), member.join("snap")] {
        let names = if disk.exists(&dir)? { disk.list(&dir)? } else { Vec::new() };
        if let Some(name) = names.iter().find(|name| !is_system_file(name)) {
            return Ok(Some(dir.join(name)));
        }
    }
    Ok(None)
}

/// Refuses a log in a separate directory that does not belong to the data at `root`. A member's log always
/// begins with a snapshot in `root`.
fn check_wal_dir(disk: &dyn Disk, root: &Path, wal: &Path) -> Result<(), DataDirError> {
    let find = |dir: &Path, extension: &str| -> Result<Option<String>, DiskError> {
        let names = if disk.exists(dir)? { disk.list(dir)? } else { Vec::new() };
        Ok(names.into_iter().find(|name| has_extension(name, &[extension])))
    };
    let Some(segment) = find(wal, "wal")? else { return Ok(()) };
    if is_segment_of_etcd(&read_start(disk, &wal.join(segment))?) {
        return Err(DataDirError::LogOfEtcd(wal.to_owned()));
    }
    let member = root.join("member");
    if disk.exists(&member.join(LOG_MARKER_FILE))? || find(&member.join("snap"), "snap")?.is_some()
    {
        return Ok(());
    }
    Err(DataDirError::LogOfAnother { root: root.to_owned(), wal: wal.to_owned() })
}

/// A segment of etcd begins with the length of a short record, as 8 bytes. In Callboard's segments, the second
/// byte is never 0.
fn is_segment_of_etcd(start: &[u8]) -> bool {
    matches!(start, [length, 0, 0, 0, 0, 0, 0, _, ..] if *length != 0)
}

/// Returns the first bytes of a file. Empty if the file does not exist.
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

/// Creates a directory and its missing parents, and makes each level durable before it creates the next. The
/// lowest existing level is synced too, since an earlier start may have been killed between creating and
/// syncing it.
fn ensure_dir(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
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

fn parent_of(dir: &Path) -> &Path {
    match dir.parent() {
        None => dir, // `/` has no parent
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    }
}
