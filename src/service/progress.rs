//! How far a watcher has been sent its changes.
//!
//! A change passes through several buffers before it reaches the socket. A [`Receipt`] follows it
//! from the watch to the request, and from there to the connection, which confirms it after the
//! next complete write.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use smallvec::SmallVec;

use crate::types::Revision;

/// The position of one watcher, or of several that receive the same changes. Only the thread of
/// the connection advances it.
#[derive(Debug, Default)]
pub struct Progress {
    queued: AtomicU64,
    sent: AtomicU64,
}

impl Progress {
    /// Returns the revision up to which all changes have been encoded for sending.
    pub fn queued(&self) -> Revision {
        Revision(self.queued.load(Relaxed))
    }

    /// Returns the revision up to which all changes have been written to the connection.
    pub fn sent(&self) -> Revision {
        Revision(self.sent.load(Relaxed))
    }

    /// Records that nothing remains to be sent up to `revision`.
    pub fn advance(&self, revision: Revision) {
        raise(&self.queued, revision);
        raise(&self.sent, revision);
    }

    /// Records that the changes up to `revision` have been encoded.
    pub fn receipt(self: &Arc<Self>, revision: Revision) -> Receipt {
        raise(&self.queued, revision);
        Receipt { progress: Arc::clone(self), revision }
    }
}

fn raise(cell: &AtomicU64, revision: Revision) {
    cell.store(cell.load(Relaxed).max(revision.0), Relaxed);
}

/// Changes that are on their way to the socket.
#[derive(Debug)]
pub struct Receipt {
    progress: Arc<Progress>,
    revision: Revision,
}

impl Receipt {
    /// Records that the changes have been written to the connection.
    pub fn confirm(self) {
        raise(&self.progress.sent, self.revision);
    }

    /// Keeps only the latest receipt of each watcher that still exists.
    pub fn compact(receipts: &mut SmallVec<Receipt, 1>) {
        receipts.sort_unstable_by_key(|it| (Arc::as_ptr(&it.progress), u64::MAX - it.revision.0));
        receipts.dedup_by_key(|it| Arc::as_ptr(&it.progress));
        receipts.retain(|it| Arc::strong_count(&it.progress) > 1);
    }
}
