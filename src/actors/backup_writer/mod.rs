//! BackupWriter copies the state and the log to a place outside the cluster, while this member leads.
//!
//! It has two threads, and no other actor waits for them. [`changes`] stores the log as it grows, [`copies`] stores full copies,
//! verifies them, and removes what is outdated: for large data that takes minutes, in which the log must not fall behind.
//!
//! The log comes from RaftNode, which keeps a limited part in memory, and so do the files that wait for the target. If it was away
//! for longer than that reaches back, there is a gap, and a new full copy begins after it.
//!
//! Both parts are tested with a disk that fails at each step. [`actor`] has the threads and the clock, [`lag`] measures
//! what is missing.

pub mod actor;
pub mod changes;
pub mod copies;
mod files;
pub mod lag;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crossbeam_channel::Sender;

use crate::{
    actors::mailbox::ReplySender,
    storage::{mvcc::State, wal::Entry},
    types::Index,
};

/// Asks for a full copy now. The response is its name, or why there is none.
#[derive(Debug)]
pub struct StoreCopy(pub ReplySender<Result<String, String>>);

/// Asks RaftNode for committed entries of its log, at most for some megabytes. The response is `None` if they are no longer
/// in memory. BackupWriter has the entries before `from`: RaftNode need not keep them any longer.
#[derive(Debug, actix::Message)]
#[rtype(result = "()")]
pub struct ReadLog {
    /// The first entry.
    pub from: Index,
    /// The last entry.
    pub to: Index,
    /// Receives the entries.
    pub response: Sender<Option<Vec<Entry>>>,
}

/// The applied state of this member. `None` while it does not lead.
pub type LeadingState = Box<dyn Fn() -> Option<Arc<State>> + Send>;
