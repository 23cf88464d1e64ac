//! WAL read and write errors.

use std::path::PathBuf;

use super::record::RecordError;
use super::sectors;
use crate::storage::disk::DiskError;
use crate::storage::frame::FrameError;
use crate::types::Index;

/// An error from reading or writing the WAL.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A disk operation failed. After a failed write or sync, the WAL rejects all further
    /// operations.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// There is no space for another segment. Nothing was written and the log is intact. The append
    /// can be retried once space is available.
    #[error("no space for another WAL segment: {0}")]
    NoSpace(#[source] DiskError),
    /// An earlier write or sync failed. The on-disk state is unknown until the next restart.
    #[error("the WAL failed earlier and rejects all operations until a restart")]
    Poisoned,
    /// Required data is corrupt.
    #[error(transparent)]
    Corrupt(#[from] Box<Corruption>),
    /// The directory contains no segments.
    #[error("{} contains no WAL segment", .0.display())]
    Empty(PathBuf),
    /// The WAL cannot be created because the directory already contains one.
    #[error("{} already contains a WAL", .0.display())]
    AlreadyExists(PathBuf),
    /// The log starts after the first required index.
    #[error(
        "{}: the log starts at index {first}, but index {needed} is needed: the snapshot that \
         precedes it is missing; {REMEDY}",
        .dir.display()
    )]
    StartsTooLate {
        dir: PathBuf,
        /// The first required index.
        needed: Index,
        /// The first index in the log.
        first: Index,
    },
    /// A segment is missing from the middle or the end of the log.
    #[error("{}: segment {sequence} is missing; {REMEDY}", .dir.display())]
    MissingSegment {
        dir: PathBuf,
        /// The sequence number of the missing segment.
        sequence: u64,
    },
    /// An entry cannot be read back because it has been released or is corrupt.
    #[error("{}: entry {index} cannot be read back", .dir.display())]
    MissingEntry { dir: PathBuf, index: Index },
    /// The log is based on a newer snapshot than the one that was loaded.
    #[error(
        "{}: the log depends on the snapshot at index {index}, which could not be loaded; {REMEDY}",
        .dir.display()
    )]
    NeedsSnapshot {
        dir: PathBuf,
        /// The index of the required snapshot.
        index: Index,
    },
}

pub(super) const REMEDY: &str = "the member must not start from this data: examine it with \
    `callboard check-data-dir`, then restore the data directory from a backup, or replace this \
    member with `callboard member replace`";

/// A corrupt frame in a segment, and its position.
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged at byte {offset}: {kind}; {REMEDY}", .path.display())]
pub struct Corruption {
    /// The segment file.
    pub path: PathBuf,
    /// The file position at which the bad frame starts.
    pub offset: u64,
    pub kind: CorruptionKind,
}

/// How a frame is corrupt or inconsistent with the rest of the log.
#[derive(Debug, thiserror::Error)]
pub enum CorruptionKind {
    /// The frame is truncated or has a checksum mismatch.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The frame has a checksum mismatch, although a later frame shows that it had been synced.
    #[error(
        "{error}, although the frame at byte {witness} shows that it was synced up to {synced}"
    )]
    Synced {
        error: FrameError,
        /// The file position of the later frame.
        witness: u64,
        /// Position up to which the segment had been synced, according to the later frame.
        synced: u64,
    },
    /// The frame is intact, but its record is invalid or not allowed at this position.
    #[error("{0}")]
    Record(#[from] RecordError),
    /// An entry's index is out of sequence.
    #[error("entry {found} follows entry {last}")]
    OutOfOrder {
        found: Index,
        /// The index of the preceding entry.
        last: Index,
    },
    /// The segment's first record is inconsistent with the file name or with another segment.
    #[error("the segment's first record does not match {0}")]
    Foreign(&'static str),
    /// A batch or segment does not end at the recorded position.
    #[error("the batch does not end at byte {0} as recorded")]
    Length(u64),
}

impl WalError {
    /// Returns whether the disk is full. The WAL remains usable only if the error is
    /// [`WalError::NoSpace`].
    pub fn is_no_space(&self) -> bool {
        match self {
            WalError::NoSpace(_) => true,
            WalError::Disk(error) => error.is_no_space(),
            _ => false,
        }
    }

    /// Returns whether data is corrupt or missing, as opposed to inaccessible or written by a newer
    /// version.
    pub fn is_corruption(&self) -> bool {
        match self {
            WalError::Corrupt(corruption) => {
                !matches!(corruption.kind, CorruptionKind::Record(RecordError::Unknown { .. }))
            }
            WalError::StartsTooLate { .. }
            | WalError::MissingSegment { .. }
            | WalError::NeedsSnapshot { .. } => true,
            _ => false,
        }
    }

    /// Returns the message without the advice for a member that cannot start.
    pub fn without_remedy(&self) -> String {
        self.to_string().replace(&format!("; {REMEDY}"), "")
    }

    /// Returns a [`Corruption`] error. `at` is a log offset and is converted to a file position.
    pub(super) fn corrupt(path: &std::path::Path, at: u64, kind: CorruptionKind) -> WalError {
        let offset = sectors::file_position(at);
        WalError::Corrupt(Box::new(Corruption { path: path.to_owned(), offset, kind }))
    }
}
