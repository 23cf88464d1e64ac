//! [`DiskStatus`] tells requests and watches that this member cannot write to its disk.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// Whether clients should use another member because this one's disk is full or has stalled. Never
/// set on the only voter.
#[derive(Debug, Default)]
pub struct DiskStatus {
    is_unwritable: AtomicBool,
    waiters: Notify,
}

impl DiskStatus {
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
