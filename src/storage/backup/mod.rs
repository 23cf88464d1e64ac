//! Backups outside the data directory: full backups of the state, and an archive of the log between
//! them. Any point in time since the oldest full backup can be restored.
//!
//! A backup has one directory per cluster. Files are written once, and appear under their final
//! name atomically. A file's name describes its content ([`FileName`]), so [`BackupCatalog`] can plan any
//! restore without reading a file. Successive leaders may archive the same entries twice, which is
//! harmless because committed entries never change.
//!
//! [`archive`] defines the file format, [`restore()`] reads the files, [`retention`] decides which
//! ones are still needed, and [`lineage`] decides whether a cluster may continue a backup.

pub mod archive;
mod catalog;
mod directory;
mod download;
pub mod lineage;
mod listing;
pub mod log_file;
mod name;
pub mod restore;
pub mod retention;
pub mod scan;
mod timeline;

use std::io::{self, Read};

pub use self::{
    catalog::{BackupCatalog, Chain, RestorePoint, Shortfall},
    directory::{DirectoryTarget, FileReader},
    listing::Listing,
    name::{FileName, LogPosition},
    restore::{Restored, restore},
};
use super::{
    disk::DiskError, mvcc::codec::CodecError, snapshot::SnapshotError, state_file::StateFileError,
};
use crate::types::{Index, Revision};

/// A backup destination: a directory or a bucket. File names have the form `CLUSTER/FILE`.
pub trait BackupTarget: Send {
    /// Returns the name and the stored size of each complete file whose name begins with `prefix`
    /// and sorts after `after`, in any order.
    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>>;

    /// Stores a file atomically and durably. Reads `content` to the end.
    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()>;

    /// Opens a file for reading.
    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Announces the files that will be read next, in order, so that the target can fetch them
    /// ahead of time.
    fn prefetch(&mut self, _names: Vec<String>) {}

    /// Deletes a file. Succeeds if the file does not exist.
    fn delete(&mut self, name: &str) -> io::Result<()>;
}

/// Checks that a file was written with the target's encryption key, or unencrypted if the target
/// has none. Reads only the start of the file. A mismatch is reported as [`BackupError::Corrupt`].
pub fn check_key(target: &mut dyn BackupTarget, file: &FileName) -> Result<(), BackupError> {
    let (name, mut start) = (file.to_string(), Vec::new());
    let len = archive::ENCRYPTED.len() as u64;
    let read = target.get(&name).and_then(|content| content.take(len).read_to_end(&mut start));
    read.map_err(BackupError::of(&name))?;
    if start == archive::ENCRYPTED {
        let reason = "file is encrypted; specify the key with --key-file";
        return Err(BackupError::Corrupt(name, reason.to_owned()));
    }
    Ok(())
}

/// An error reading or writing a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// An operation on the target failed.
    #[error("{name}: {source}")]
    Target {
        /// The file name, or a description of the operation.
        name: String,
        source: io::Error,
    },
    /// The file is corrupt, or the encryption key is wrong.
    #[error("{0} cannot be used: {1}")]
    Corrupt(String, String),
    /// There is no backup, or none for this cluster.
    #[error("no backup found{0}")]
    Missing(String),
    /// The destination holds backups of several clusters.
    #[error("found backups of several clusters; select one with --cluster: {0}")]
    Ambiguous(String),
    /// The backup does not cover the restore point.
    #[error("the restore point is outside the backup's range")]
    OutOfRange,
    /// A clock was wrong around the requested time, which may mean either position or any between.
    #[error(
        "the time is ambiguous, because a member's clock was wrong or writes were delayed: it lies \
         between positions {} and {} of the log. Compare them with `callboard backup verify \
         --position`, and restore with --position or --revision",
        .0[0], .0[1]
    )]
    AmbiguousTime([LogPosition; 2]),
    /// The log files are inconsistent.
    #[error("entry {index} of {name} does not follow the previous entry")]
    Gap { name: String, index: Index },
    /// The process that verifies a full backup failed, with this message.
    #[error("{0} failed verification: {1}")]
    Unverified(String, String),
    /// The restored state differs from the one that was backed up.
    #[error("restored data differs from the cluster's data at revision {0}")]
    Differs(Revision),
    /// An operation on a temporary file failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The snapshot in a full backup cannot be written or read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The state in a full backup cannot be loaded.
    #[error(transparent)]
    State(#[from] StateFileError),
    /// The state's records are invalid.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl BackupError {
    /// Returns a function that converts a target's error and attaches the file name.
    pub fn of(name: &str) -> impl FnOnce(io::Error) -> BackupError + use<> {
        let name = name.to_owned();
        // The decoders report corruption as `InvalidData`, with the details in the message.
        move |source| match source.kind() {
            io::ErrorKind::InvalidData => BackupError::Corrupt(name, source.to_string()),
            _ => BackupError::Target { name, source },
        }
    }
}
