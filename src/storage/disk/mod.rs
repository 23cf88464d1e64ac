//! File access for the storage layer: the [`Disk`] and [`DiskFile`] traits, their operating system
//! implementation, and the read-ahead thread. No other storage code performs I/O or spawns threads.
//!
//! Only [`RealDisk`] and [`PinnedDisk`] open a member's files. Everything else takes a `dyn Disk`,
//! so that tests can use [`super::sim_disk::SimDisk`], which can fail at any step. An operation
//! either succeeds completely or returns a [`DiskError`] with the operation and the path. Nothing
//! is retried. In particular, a failed sync is final, because the kernel may have dropped the
//! pages.

mod appender;
mod pinned_disk;
mod read_ahead;
mod real_disk;

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

pub(super) use self::read_ahead::{READ_AHEAD_MAX, read_ahead};
pub use self::{appender::Appender, pinned_disk::PinnedDisk, real_disk::RealDisk};

/// The mode of new directories. Only the owner may read the data.
pub const DIR_MODE: u32 = 0o700;
/// The mode of new files.
pub const FILE_MODE: u32 = 0o600;

/// A failed operation, with its path and cause.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}: {source}", .path.display())]
pub struct DiskError {
    /// The operation.
    pub operation: Operation,
    /// The file or directory.
    pub path: PathBuf,
    /// The operating system error.
    pub source: io::Error,
}

/// A [`Disk`] or [`DiskFile`] operation, for error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant is the method of the same name")]
pub enum Operation {
    CreateDir,
    List,
    Create,
    Open,
    Rename,
    Link,
    Remove,
    SyncDir,
    Lock,
    Inspect,
    Read,
    Write,
    Allocate,
    SetLen,
    Sync,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operation::CreateDir => "create directory",
            Operation::List => "list directory",
            Operation::Create => "create",
            Operation::Open => "open",
            Operation::Rename => "rename",
            Operation::Link => "create a hard link to",
            Operation::Remove => "remove",
            Operation::SyncDir => "sync directory",
            Operation::Lock => "lock",
            Operation::Inspect => "inspect",
            Operation::Read => "read",
            Operation::Write => "write",
            Operation::Allocate => "allocate space for",
            Operation::SetLen => "set the length of",
            Operation::Sync => "sync",
        })
    }
}

impl DiskError {
    /// Creates an error for `operation` on `path`.
    pub fn new(operation: Operation, path: &Path, source: io::Error) -> DiskError {
        DiskError { operation, path: path.to_owned(), source }
    }

    /// Returns whether the disk is full or the quota is exceeded. Existing data is intact.
    pub fn is_no_space(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self.source.kind(), StorageFull | QuotaExceeded)
    }
}

/// The reason that a lock could not be acquired.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process, or another handle in this process, holds the lock.
    #[error("{} is locked by {}", .path.display(), holder_text(*.holder))]
    Held {
        /// The lock file.
        path: PathBuf,
        /// The process ID recorded in the lock file.
        holder: Option<u32>,
    },
    /// The lock file cannot be opened or locked.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

fn holder_text(holder: Option<u32>) -> String {
    holder.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

/// A file system: operations on paths.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory with mode 0700, and its parents, if they do not exist. The entries are
    /// durable only after [`Disk::sync_dir`] on each parent.
    fn create_dir(&self, path: &Path) -> Result<(), DiskError>;
    /// Returns the sorted names in a directory. Invalid UTF-8 is replaced with U+FFFD.
    fn list(&self, path: &Path) -> Result<Vec<String>, DiskError>;
    /// Returns whether the path exists.
    fn exists(&self, path: &Path) -> Result<bool, DiskError>;
    /// Returns whether both paths resolve to the same existing file or directory, for example
    /// through a link or a mount.
    fn is_same(&self, one: &Path, other: &Path) -> Result<bool, DiskError> {
        Ok(one == other && self.exists(one)?)
    }
    /// Returns the length of a file, which need not be readable.
    fn size(&self, path: &Path) -> Result<u64, DiskError> {
        self.open_read_only(path)?.len()
    }
    /// Returns the permission bits of a file or directory.
    fn mode(&self, path: &Path) -> Result<u32, DiskError>;
    /// Creates a file with mode 0600 for reading and writing. Fails if it exists.
    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError>;
    /// Opens an existing file for reading.
    fn open_read_only(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError>;
    /// Opens an existing file for reads that come from the device rather than the page cache.
    fn open_uncached(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.open_read_only(path)
    }
    /// Renames a file, replacing any existing file at `to`. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError>;
    /// Gives a file the second name `to`, which must not exist. Durable after [`Disk::sync_dir`].
    fn link(&self, from: &Path, to: &Path) -> Result<(), DiskError>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> Result<(), DiskError>;
    /// Makes a directory's entries durable.
    fn sync_dir(&self, path: &Path) -> Result<(), DiskError>;
    /// Acquires an exclusive lock on a file, creating the file if necessary. The lock is held until
    /// the returned value is dropped or the process exits for any reason.
    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError>;
    /// Acquires a lock on an existing file that excludes [`Disk::lock`]. On the real disk, this
    /// neither changes the file nor needs write access.
    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.lock(path)
    }
}

/// An open file. Offsets are absolute; there is no cursor.
pub trait DiskFile: Send {
    /// Reads into `buffer` until it is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, DiskError>;
    /// Returns the next range at or after `offset` that is known to be allocated but unwritten.
    /// Empty if the file system cannot report this. Such ranges read as zeros, and the first write
    /// to them is slower.
    fn unwritten_from(&self, offset: u64) -> Result<Range<u64>, DiskError> {
        Ok(offset..offset)
    }
    /// Writes all of `bytes`. Durable after [`DiskFile::sync_data`].
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> Result<(), DiskError>;
    /// Returns the file's length.
    fn len(&self) -> Result<u64, DiskError>;
    /// Returns whether the file is empty.
    fn is_empty(&self) -> Result<bool, DiskError> {
        Ok(self.len()? == 0)
    }
    /// Reserves space so that the file has at least `len` bytes. New bytes read as zero.
    fn allocate(&mut self, len: u64) -> Result<(), DiskError>;
    /// Truncates or extends the file to exactly `len` bytes. New bytes read as zero.
    fn set_len(&mut self, len: u64) -> Result<(), DiskError>;
    /// Makes all written data and the file's length durable. Must not be retried after an error.
    fn sync_data(&mut self) -> Result<(), DiskError>;
    /// Takes the kind of lock that etcd holds on its database, until the file is closed. Returns
    /// false if another process has it.
    fn try_lock(&self) -> Result<bool, DiskError> {
        Ok(true)
    }
    /// Hints that data written after this call will not be read soon and may bypass the page cache.
    /// All further writes must be whole sectors from aligned memory.
    fn avoid_cache(&mut self) {}
    /// Hints that data already read can be evicted from the page cache.
    fn forget_reads(&self) {}
}

/// A lock that is held until it is dropped.
pub trait DiskLock: Send {
    /// Returns whether the path that was locked still names the locked file.
    fn is_at_its_path(&self) -> bool {
        true
    }
}

/// Returns the directory that lists `dir`, also if that is a relative path of one component.
pub(super) fn parent_of(dir: &Path) -> &Path {
    match dir.parent() {
        None => dir, // `/` has no parent
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    }
}
