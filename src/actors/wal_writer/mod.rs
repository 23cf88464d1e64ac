//! WalWriter owns the write-ahead log. It writes RaftNode's batches and reports which are durable.
//!
//! A batch is reported only after the sync that covers it. A failed write or sync stops the
//! process.
//!
//! It runs on a dedicated thread behind a bounded channel. All batches that are queued when the
//! disk becomes free share one write and one fdatasync (group commit).
//!
//! [`engine`] makes the decisions, [`driver`] executes them, and [`actor`] owns the thread.

pub(crate) mod actor;
pub mod driver;
pub mod engine;

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicU64},
};

use crate::{
    actors::mailbox::MailboxPermit,
    storage::wal::{Entry, HardState, SealStatus, SnapshotMark, WalPosition},
    types::Index,
};

/// A batch from RaftNode. [`Persisted`] reports when it is on disk.
#[derive(Debug)]
pub struct Append {
    /// Identifies the batch in the report. Ascending.
    pub number: u64,
    /// The snapshot that was installed before these entries. The log begins after it.
    pub installed: Option<SnapshotMark>,
    /// May be empty.
    pub entries: Vec<Entry>,
    /// The hard state after these entries, if it changed.
    pub hard_state: Option<HardState>,
    /// Whether the batch must survive a crash.
    pub must_sync: bool,
    pub permit: MailboxPermit,
}

/// Tells RaftNode that this batch and all earlier ones are on disk.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct Persisted {
    /// The batch's number.
    pub number: u64,
}

/// A command to the thread.
#[derive(Debug)]
pub enum Control {
    /// A snapshot is durable. Mark it in the log and remove the segments that no retained snapshot
    /// needs.
    Snapshotted {
        /// The newest snapshot.
        mark: SnapshotMark,
        /// The oldest retained snapshot.
        release: Index,
    },
    /// The segments up to this one may be corrupt or have purged values: see
    /// [`crate::storage::wal::Wal::discard_through`].
    /// Snapshotter repeats this until they are gone.
    Discard(u64),
    /// Continue in a new file after this entry: see [`crate::storage::wal::Wal::seal`]. Snapshotter
    /// repeats this until [`WalStatus::seal`] shows it.
    Seal(Index),
    /// Write and sync the remaining batches, then stop the thread. RaftNode must already have
    /// stopped.
    Stop,
}

/// The current status of the log, readable from any thread.
#[derive(Debug, Default)]
pub struct WalStatus {
    /// The approximate bytes of log after the newest snapshot.
    pub bytes_since_snapshot: AtomicU64,
    /// The index of the newest snapshot.
    pub snapshot_index: AtomicU64,
    /// The first entry that RaftNode retains for followers, or 0. Segments with this entry or later
    /// ones are released only if the disk is full.
    pub retained_from: AtomicU64,
    /// Whether the disk is full, in which case RaftNode rejects proposals.
    pub no_space: AtomicBool,
    /// Bytes appended since startup.
    pub bytes_appended: AtomicU64,
    /// Syncs since startup.
    pub syncs: AtomicU64,
    /// The position up to which the log is durable.
    pub synced: Mutex<WalPosition>,
    /// The result of the last [`Control::Seal`].
    pub seal: Mutex<Option<SealStatus>>,
    /// Segments on disk.
    pub segments: AtomicU64,
    /// The size of all segments.
    pub segment_bytes: AtomicU64,
    /// The number of the last batch that is on disk.
    pub persisted: AtomicU64,
}
