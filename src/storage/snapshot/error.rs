//! Snapshot file read and write errors.

use std::path::PathBuf;

use crate::storage::disk::DiskError;
use crate::storage::frame::FrameError;

/// An error from reading or writing a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A disk operation failed. The file may be intact.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file is not a complete snapshot.
    #[error("snapshot {} is damaged at byte {offset}: {kind}", .path.display())]
    Corrupt {
        path: PathBuf,
        /// Offset at which the bad frame starts.
        offset: u64,
        kind: SnapshotCorruption,
    },
}

/// How a snapshot file is corrupt.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotCorruption {
    /// A frame is truncated or has a checksum mismatch.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// A frame is intact, but its kind or version is unknown or not expected at this position.
    #[error("frame kind {kind} version {version} is out of place or unknown")]
    Kind { kind: u8, version: u8 },
    /// The payload of a frame cannot be decoded.
    #[error("frame kind {kind}: {source}")]
    Malformed { kind: u8, source: rmp_serde::decode::Error },
    /// The lengths of a chunk's records do not add up to the chunk's length.
    #[error("the record lengths of a chunk do not match its length")]
    Records,
    /// The footer's totals do not match the chunks in the file.
    #[error("the footer does not match the chunks")]
    Footer,
    /// There are trailing bytes after the footer.
    #[error("{0} bytes follow the footer")]
    Trailing(u64),
    #[error("the header does not match the file's name")]
    Name,
}
