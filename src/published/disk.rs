//! [`DiskStatus`] tells requests and watches that this member cannot write to its disk.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use tokio::sync::{Notify, watch};

use crate::{
    storage::mvcc::Membership,
    types::{Index, Revision},
};

/// A state that has replaced all earlier data in the member's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RewritePoint {
    /// The last applied entry.
    pub index: Index,
    /// The revision up to which the history has been compacted.
    pub compacted: Revision,
}

/// Whether clients should use another member because this one's disk is full or has stalled, or its
/// directory is detached. Only the last applies to the only voter.
#[derive(Debug, Default)]
pub struct DiskStatus {
    is_unwritable: AtomicBool,
    is_detached: AtomicBool,
    waiters: Notify,
    /// The size of the largest state in the retained snapshots and log, in bytes. Set by Snapshotter.
    pub largest_state_bytes: AtomicU64,
    /// Whether Snapshotter is verifying or repairing files, one step at each tick.
    pub is_scrubbing: AtomicBool,
    /// The members as of startup or of the newest snapshot. A restart cannot undo their changes.
    pub saved_membership: watch::Sender<Arc<Membership>>,
    rewritten: Mutex<RewritePoint>,
}

impl DiskStatus {
    /// Returns the point of the last completed rewrite since startup.
    pub fn rewritten(&self) -> RewritePoint {
        *self.rewritten.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a completed rewrite. Only Snapshotter may call this.
    pub fn set_rewritten(&self, point: RewritePoint) {
        *self.rewritten.lock().unwrap_or_else(PoisonError::into_inner) = point;
    }

    /// Returns whether the files hold a much larger state than one of `state_bytes`.
    pub fn has_oversized_files(&self, state_bytes: u64) -> bool {
        self.largest_state_bytes.load(Ordering::Relaxed) > 2 * state_bytes + (32 << 20)
    }

    /// Returns whether clients should use another member.
    pub fn is_unwritable(&self) -> bool {
        self.is_unwritable.load(Ordering::SeqCst)
    }

    /// Sets the status, and returns whether it has changed. Only RaftNode may call this.
    pub fn set_unwritable(&self, is_unwritable: bool) -> bool {
        if self.is_unwritable() == is_unwritable {
            return false;
        }
        self.is_unwritable.store(is_unwritable, Ordering::SeqCst);
        if is_unwritable {
            self.waiters.notify_waiters();
        }
        true
    }

    /// Returns whether the data or WAL directory is no longer at its path.
    pub fn is_detached(&self) -> bool {
        self.is_detached.load(Ordering::Acquire)
    }

    /// Sets whether the data or WAL directory is no longer at its path, and returns whether that
    /// has changed.
    pub fn set_detached(&self, is_detached: bool) -> bool {
        self.is_detached.swap(is_detached, Ordering::AcqRel) != is_detached
    }

    /// Completes when the disk becomes unwritable, immediately if it already is.
    pub async fn unwritable(&self) {
        // Create this before reading the flag, so that a later change is not missed.
        let notified = self.waiters.notified();
        if !self.is_unwritable() {
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn waiters_complete_only_for_an_unwritable_disk() {
        let status = DiskStatus::default();
        let mut early = Box::pin(status.unwritable());
        assert!((&mut early).now_or_never().is_none());
        assert!(status.set_unwritable(true) && !status.set_unwritable(true));
        assert!(early.now_or_never().is_some() && status.unwritable().now_or_never().is_some());
        assert!(status.set_unwritable(false));
        assert!(status.unwritable().now_or_never().is_none());
    }
}
