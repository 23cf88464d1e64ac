//! The errors and warnings about a data directory.

use std::path::PathBuf;

use super::{FORMAT, FORMAT_FILE, FORMAT_TEXT};
use crate::storage::{
    disk::{DiskError, LockError},
    record_file::RecordError,
};

/// The reason that a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The record of an adoption cannot be read.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// Another process holds the lock.
    #[error("the data directory is in use: {0}; stop that process or use a different data-dir")]
    Locked(LockError),
    /// The directory contains etcd's data.
    #[error(
        "{} is an etcd data directory: stop etcd and start with --adopt-etcd-data to take it over in \
         place; migration.md describes the other ways to migrate",
        .0.display()
    )]
    Etcd(PathBuf),
    /// The directory contains etcd's data, and etcd can no longer use it.
    #[error(
        "the adoption of etcd's data in {} has begun but not finished; start with \
         --adopt-etcd-data to continue it",
        .0.display()
    )]
    Adopting(PathBuf),
    /// Neither Callboard nor etcd can use the directory until its adoption is fully reverted.
    #[error(
        "`callboard revert-adoption {}` has not finished; run it again. It keeps the writes made \
         since the adoption in subdirectories named `reverted`",
        .0.display()
    )]
    Reverting(PathBuf),
    /// Another process holds the lock on the WAL directory.
    #[error("wal-dir is in use: {0}; stop that process or use a different wal-dir")]
    WalLocked(LockError),
    /// The directory has neither a format file nor a member's data.
    #[error(
        "{} is not a Callboard data directory: it has no `format` file and no member data; \
         specify the directory that contains `member`, for etcd's data too",
        .0.display()
    )]
    Foreign(PathBuf),
    /// The directory has no format file, and has unrecognized files where a member writes its data.
    #[error(
        "{} exists, but {} does not: the directory is incomplete or belongs to another program, \
         and was not modified. Restore the missing files or use a different data-dir",
        .found.display(), .root.join(FORMAT_FILE).display()
    )]
    Occupied {
        /// The data directory.
        root: PathBuf,
        /// The file that would be overwritten.
        found: PathBuf,
    },
    /// The directory has etcd's log, but not its database.
    #[error(
        "{} has etcd's log but no member/snap/db, so it cannot be adopted, and was not modified. \
         If it is from etcd 2, convert it with `callboard restore`; otherwise, restore that file \
         or replace the member",
        .0.display()
    )]
    EtcdWithoutDatabase(PathBuf),
    /// The WAL directory belongs to an etcd member.
    #[error(
        "wal-dir {} contains an etcd log, which Callboard does not modify: set wal-dir to this \
         member's own log, or to an empty directory for a new member",
        .0.display()
    )]
    EtcdWal(PathBuf),
    /// The WAL directory contains a log, but the data directory never had one.
    #[error(
        "wal-dir {} contains the log of a member whose data is not in {}: use an empty wal-dir, \
         or the data-dir that belongs to this log",
        .wal.display(), .root.display()
    )]
    ForeignWal {
        /// The data directory.
        root: PathBuf,
        /// The WAL directory.
        wal: PathBuf,
    },
    /// A different version of Callboard wrote the directory.
    #[error("{} has format {found}; this version reads only format {FORMAT}", .path.display())]
    OtherFormat {
        /// The data directory, or its `member` directory.
        path: PathBuf,
        /// The directory's format.
        found: u32,
    },
    /// The format file cannot be parsed.
    #[error(
        "{} is corrupt or belongs to another program: expected `{FORMAT_TEXT}{FORMAT}`",
        .0.display()
    )]
    BadFormat(PathBuf),
    /// The path changed its meaning while the directory was being opened.
    #[error("{} was moved or mounted over during startup", .0.display())]
    Detached(PathBuf),
    /// The directory does not exist.
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
}

/// A problem that does not prevent the use of a data directory, but is reported to the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataDirWarning {
    /// Other users have access to the directory.
    #[error(
        "{} has mode {mode:04o}; 0700 is recommended so that other users cannot access the data",
        .path.display()
    )]
    Permissions {
        /// The directory.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The directory contains a file that is not part of a data directory.
    #[error("ignoring unknown file {} in the data directory", .0.display())]
    Unknown(PathBuf),
}
