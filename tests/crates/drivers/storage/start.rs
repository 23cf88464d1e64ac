//! Starts a member's storage as the server does, and writes batches as WalWriter does.

use std::path::Path;
use std::sync::Arc;

use callboard::actors::mailbox::MailboxLimiter;
use callboard::actors::wal_writer::Append;
use callboard::actors::wal_writer::engine::{WalWriterEngine, Written};
use callboard::storage::data_dir::DataDir;
use callboard::storage::mvcc::State;
use callboard::storage::recovery::{self, Recovered};
use callboard::storage::sim_disk::SimDisk;
use callboard::storage::snapshot::SnapshotDir;
use callboard::storage::wal::{Entry, HardState, SnapshotMark, Wal, WalError};
use callboard::types::Index;

use super::{Failure, ROOT, options, shared, snap_dir, wal_dir, wal_meta};

/// Returns the snapshot directory of the member.
pub fn snapshot_dir(disk: &SimDisk) -> SnapshotDir {
    SnapshotDir::new(shared(disk), &snap_dir())
}

/// Recovers from the data on the disk. `initial` is the state before the first entry.
pub fn start(disk: &SimDisk, initial: fn() -> State) -> Result<(Recovered, Wal), Failure> {
    let _data_dir = DataDir::open(disk, Path::new(ROOT), None)?;
    if !Wal::exists(disk, &wal_dir())? {
        drop(Wal::create(shared(disk), &wal_dir(), wal_meta(), options())?);
    }
    let (disk, snapshots) = (shared(disk), snapshot_dir(disk));
    Ok(recovery::recover(&disk, &wal_dir(), &snapshots, options(), |_| initial(), |_| {})?)
}

/// Writes batches through WalWriter's engine.
pub struct BatchWriter {
    pub engine: WalWriterEngine,
    limiter: Arc<MailboxLimiter>,
    /// The number of the last batch.
    pub batches: u64,
}

impl BatchWriter {
    /// Creates a writer for the log of a member whose newest snapshot is at `snapshot`.
    pub fn new(wal: Wal, snapshot: Index) -> BatchWriter {
        let limiter = MailboxLimiter::new("wal-writer", 1000);
        BatchWriter { engine: WalWriterEngine::new(wal, snapshot), limiter, batches: 0 }
    }

    /// Adds a batch to the next write.
    pub fn add(
        &mut self,
        installed: Option<SnapshotMark>,
        entries: Vec<Entry>,
        hard_state: HardState,
    ) {
        self.batches += 1;
        self.engine.add(Append {
            number: self.batches,
            installed,
            entries,
            hard_state: Some(hard_state),
            must_sync: true,
            permit: self.limiter.try_acquire().expect("a free permit"),
        });
    }

    /// Writes and syncs the batches that were added.
    pub fn write(&mut self) -> Result<Written, WalError> {
        self.engine.write()
    }
}
