//! The write-ahead log: entries, hard states and snapshot marks in preallocated segments.
//!
//! Guarantees:
//! - Batches are atomic and ordered: after a crash, each is either complete or absent.
//! - Data that [`Wal::sync`] has made durable survives any crash. If it is lost nevertheless, the
//!   member fails to start.
//! - A torn tail is distinguished from corruption. A torn tail is truncated and reported, whereas
//!   corruption prevents startup.
//! - After a failed write or sync, the log rejects all further operations.
//!
//! [`Wal`] (`writer.rs`) appends, [`WalReplay`] (`reader.rs`) reads and recovers, and
//! [`RecoveredLog`] (`log.rs`) collects the entries and the hard state at startup. Each record kind
//! is encoded in a separate source file. This module does not use the `raft` crate.

mod batch_start;
mod entry;
mod error;
mod hard_state;
mod log;
mod metadata;
mod read_back;
mod reader;
mod record;
mod record_kind;
mod scan;
mod sectors;
mod segment;
mod segment_end;
mod snapshot_mark;
mod stats;
mod verify;
mod writer;

pub use entry::{Entry, EntryType, UnknownEntryType};
pub use error::{Corruption, CorruptionKind, WalError};
pub use hard_state::HardState;
pub use log::RecoveredLog;
pub use metadata::WalMeta;
pub use read_back::{EntryRange, WalReader};
pub use reader::{RecoveryReport, ReplayProgress, TornTail, WalReplay};
pub use record::{Record, RecordError};
pub use snapshot_mark::SnapshotMark;
pub use stats::WalStats;
pub use verify::{DiscardProgress, WalVerifier};
pub use writer::{Wal, WalBatch};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalPosition {
    /// The sequence number of a segment.
    pub sequence: u64,
    /// The offset in that segment, in log bytes.
    pub offset: u64,
}

/// The segment that [`Wal::seal`] has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealStatus {
    pub sequence: u64,
    pub first_index: crate::types::Index,
    /// Whether any earlier segment is still on disk.
    pub has_older_segments: bool,
}

/// Options for writing a WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Preallocated size of a segment in bytes. A larger batch gets a larger segment.
    pub segment_bytes: u64,
    /// Whether [`Wal::sync`] waits for the disk. If false, a machine crash loses acknowledged
    /// writes (etcd's `--unsafe-no-fsync`).
    pub fsync: bool,
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions { segment_bytes: 64 << 20, fsync: true }
    }
}
