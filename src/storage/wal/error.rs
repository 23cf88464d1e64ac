//! Errors of reading and writing a WAL.

use std::path::PathBuf;

use super::record::RecordError;
use super::sectors;
use crate::storage::disk::DiskError;
use crate::storage::frame::FrameError;
use crate::types::Index;

/// Why the WAL cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The disk failed. After a failed write or sync, the WAL refuses all further operations.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// There is no space for another segment. Nothing was written and the log is intact. The append can be
    /// retried when there is space.
    #[error("no space for another WAL segment: {0}")]
    NoSpace(#[source] DiskError),
    /// A write or sync failed earlier. The contents of the disk are known again only after a restart.
    #[error("the WAL failed earlier and refuses all operations until a restart")]
    Poisoned,
    /// Data that must be readable is damaged.
    #[error(transparent)]
    Damaged(#[from] Box<Damage>),
    /// The directory holds no segment.
    #[error("{} holds no WAL segment", .0.display())]
    Empty(PathBuf),
    /// The directory in which a WAL should be created already holds one.
    #[error("{} already holds a WAL", .0.display())]
    AlreadyExists(PathBuf),
    /// The log begins after the index from which on it is needed.
    #[error(
        "{}: the log is needed from index {needed} on but begins at {first}: the snapshot it \
         continues is missing; {REMEDY}",
        .dir.display()
    )]
    StartsTooLate {
        /// The WAL's directory.
        dir: PathBuf,
        /// The first index that is needed.
        needed: Index,
        /// The first index in the log.
        first: Index,
    },
    /// A segment is missing, either between others or at the end.
    #[error("{}: segment {sequence} is missing; {REMEDY}", .dir.display())]
    MissingSegment {
        /// The WAL's directory.
        dir: PathBuf,
        /// The number of the missing segment.
        sequence: u64,
    },
    /// An entry that was to be read back has been released, or is corrupt.
    #[error("{}: entry {index} cannot be read back", .dir.display())]
    MissingEntry {
        /// The WAL's directory.
        dir: PathBuf,
        /// The index of the entry.
        index: Index,
    },
    /// The log continues a newer snapshot than the one that was loaded.
    #[error(
        "{}: the log continues the snapshot at index {index}, which could not be loaded; {REMEDY}",
        .dir.display()
    )]
    NeedsSnapshot {
        /// The WAL's directory.
        dir: PathBuf,
        /// The index of the snapshot that is needed.
        index: Index,
    },
}

pub(super) const REMEDY: &str = "the member must not start from this data: examine it with `callboard \
    check-data-dir`, then restore the data directory from a backup, or remove this member from the \
    cluster and add it again with an empty one";

/// A damaged frame in a segment, with its position.
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged at byte {offset}: {kind}; {REMEDY}", .path.display())]
pub struct Damage {
    /// The segment's file.
    pub path: PathBuf,
    /// Position in the file at which the bad frame starts.
    pub offset: u64,
    /// The damage.
    pub kind: DamageKind,
}

/// How a frame is damaged, or why it contradicts the rest of the log.
#[derive(Debug, thiserror::Error)]
pub enum DamageKind {
    /// The frame is incomplete or has a wrong checksum.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The frame has a wrong checksum, although a later frame shows that it had been synced.
    #[error("{error}, though the frame at byte {witness} says that it was synced up to {synced}")]
    Synced {
        /// The error of the frame.
        error: FrameError,
        /// Position of the later frame in the file.
        witness: u64,
        /// Position up to which the segment had been synced, according to the later frame.
        synced: u64,
    },
    /// The frame is intact, but its record is invalid or not allowed there.
    #[error("{0}")]
    Record(#[from] RecordError),
    /// The index of an entry does not follow the one before.
    #[error("entry {found} follows entry {last}")]
    OutOfOrder {
        /// The index of the entry.
        found: Index,
        /// The index of the entry before it.
        last: Index,
    },
    /// The segment's first record contradicts the file's name or another segment.
    #[error("the segment's first record does not match {0}")]
    Foreign(&'static str),
    /// A batch or segment does not end at the recorded position.
    #[error("the batch does not end at byte {0} as recorded")]
    Length(u64),
}

impl WalError {
    /// Returns whether the disk is full. The WAL stays usable only if the error is [`WalError::NoSpace`].
    pub fn is_no_space(&self) -> bool {
        match self {
            WalError::NoSpace(_) => true,
            WalError::Disk(error) => error.is_no_space(),
            _ => false,
        }
    }

    /// Returns a [`Damage`]. `at` is an offset in the log's bytes and is converted to a position in the file.
    pub(super) fn damaged(path: &std::path::Path, at: u64, kind: DamageKind) -> WalError {
        let offset = sectors::file_position(at);
        WalError::Damaged(Box::new(Damage { path: path.to_owned(), offset, kind }))
    }
}
