//! The write-ahead log: entries, hard states and snapshot marks in preallocated segments.
//!
//! Guarantees:
//! - After a crash, each batch is either complete or absent, and batches keep their order.
//! - Data that [`Wal::sync`] has made durable survives every crash. If it is lost anyway, the member refuses to
//!   start.
//! - A torn end is distinguished from damage: a torn end is cut off and reported, damage prevents the start.
//! - After a failed write or sync, the log refuses all further operations.
//!
//! [`Wal`] (`writer.rs`) appends, [`WalReplay`] (`reader.rs`) reads and recovers, [`RecoveredLog`] (`log.rs`)
//! collects the entries and the hard state for a start. Each kind of record is encoded in a file of its own.
//! The `raft` crate is not used here.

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
mod writer;

pub use entry::{Entry, EntryType, UnknownEntryType};
pub use error::{Damage, DamageKind, WalError};
pub use hard_state::HardState;
pub use log::RecoveredLog;
pub use metadata::WalMeta;
pub use read_back::{EntryRange, WalReader};
pub use reader::{RecoveryReport, ReplayProgress, TornTail, WalReplay};
pub use record::{Record, RecordError};
pub use snapshot_mark::SnapshotMark;
pub use stats::WalStats;
pub use writer::{Wal, WalBatch};

/// Settings for writing a WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Preallocated size of a segment in bytes. A larger batch gets a larger segment.
    pub segment_bytes: u64,
    /// Makes [`Wal::sync`] wait for the disk. If false, a crash of the machine loses acknowledged writes
    /// (etcd's `--unsafe-no-fsync`).
    pub fsync: bool,
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions { segment_bytes: 64 << 20, fsync: true }
    }
}
