//! Backups outside the data directory: full copies of the state, and the log between them. Any moment since the oldest
//! full copy can be restored.
//!
//! A backup has a folder for each cluster. Files in it are written once, under their final name or not at all. Their names
//! say what they contain ([`FileName`]), so [`Catalog`] finds a way to each moment without reading any file. Members that
//! lead one after the other may write parts of the log twice; that does no harm, because committed entries never change.
//!
//! [`archive`] is the format of the files, [`restore()`] reads them, [`retention`] decides which of them are still needed.

pub mod archive;
pub mod catalog;
mod folder;
mod name;
pub mod restore;
pub mod retention;

use std::io::{self, Read};

pub use self::{
    catalog::{Catalog, Chain, Moment},
    folder::{FileReader, FolderTarget},
    name::FileName,
    restore::{Restored, restore},
};
use super::{
    disk::DiskError, mvcc::codec::CodecError, snapshot::SnapshotError, state_file::StateFileError,
};
use crate::types::{Index, Revision};

/// Where backups are stored: a folder or a bucket. Names have the form `CLUSTER/FILE`.
pub trait BackupTarget: Send {
    /// Returns the names of all complete files below a folder, or of all, in any order.
    fn list(&mut self) -> io::Result<Vec<String>>;

    /// Stores a file durably, or nothing. Reads the content to its end.
    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()>;

    /// Opens a file.
    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Deletes a file. It is no error if there is none.
    fn delete(&mut self, name: &str) -> io::Result<()>;
}

/// Why a backup could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The target failed.
    #[error("{name}: {source}")]
    Target {
        /// The file, or what was done.
        name: String,
        /// The error of the target.
        source: io::Error,
    },
    /// The file is not what was written, or the key is another.
    #[error("{0} cannot be used: {1}")]
    Damaged(String, String),
    /// There is no backup, or none of this cluster.
    #[error("there is no backup{0}")]
    Missing(String),
    /// The backup has several clusters.
    #[error("there are backups of several clusters, name one with --cluster: {0}")]
    Ambiguous(String),
    /// The moment is before the first one, or after the last one.
    #[error("the backup does not reach that moment: it has {0}")]
    OutOfReach(String),
    /// Two files contradict each other.
    #[error("entry {index} of {name} does not follow the entry before it")]
    Gap {
        /// The file.
        name: String,
        /// The entry.
        index: Index,
    },
    /// The changes before a full copy are not in the backup.
    #[error("the changes until now cannot be stored; the log of the member says why")]
    LogNotStored,
    /// The restored state is not the one that was backed up.
    #[error("at revision {0} the restored data differs from that of the cluster")]
    Differs(Revision),
    /// The disk for temporary files failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A full copy cannot be written or read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A full copy cannot be loaded.
    #[error(transparent)]
    State(#[from] StateFileError),
    /// The records of a state are wrong.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl BackupError {
    /// Returns a function that adds the file's name to an error of the target.
    pub fn of(name: &str) -> impl FnOnce(io::Error) -> BackupError + use<> {
        let name = name.to_owned();
        // What the archive's reader found is in the error's text.
        move |source| match source.kind() {
            io::ErrorKind::InvalidData => BackupError::Damaged(name, source.to_string()),
            _ => BackupError::Target { name, source },
        }
    }
}
