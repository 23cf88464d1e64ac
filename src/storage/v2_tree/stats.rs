//! The counters of `/v2/stats/store`. The Store actor counts writes, the API counts reads.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::command::V2Op;

/// Counts the successes and failures of one kind of operation.
#[derive(Debug, Default)]
pub struct OutcomeCounter {
    /// Number of successful operations.
    pub success: AtomicU64,
    /// Number of failed operations.
    pub fail: AtomicU64,
}

impl OutcomeCounter {
    /// Counts an operation.
    pub fn count(&self, success: bool) {
        let cell = if success { &self.success } else { &self.fail };
        cell.fetch_add(1, Ordering::Relaxed);
    }
}

/// The counters of `/v2/stats/store`, since process startup.
#[derive(Debug, Default)]
pub struct V2Stats {
    /// Reads through `/v2/keys`.
    pub gets: OutcomeCounter,
    /// `set`.
    pub sets: OutcomeCounter,
    /// `delete`.
    pub deletes: OutcomeCounter,
    /// `update`.
    pub updates: OutcomeCounter,
    /// `create`, including `POST`.
    pub creates: OutcomeCounter,
    /// `compareAndSwap`.
    pub compare_and_swaps: OutcomeCounter,
    /// `compareAndDelete`.
    pub compare_and_deletes: OutcomeCounter,
    /// Expired keys and directories.
    pub expires: AtomicU64,
    /// Watchers that are currently waiting.
    pub watchers: AtomicU64,
}

impl V2Stats {
    pub fn count_write(&self, op: &V2Op, success: bool) {
        let counter = match op {
            V2Op::Set(_) => &self.sets,
            V2Op::Create(_) | V2Op::CreateInOrder(_) => &self.creates,
            V2Op::Update(_) => &self.updates,
            V2Op::CompareAndSwap { .. } => &self.compare_and_swaps,
            V2Op::Delete { .. } => &self.deletes,
            V2Op::CompareAndDelete(_) => &self.compare_and_deletes,
        };
        counter.count(success);
    }
}
