//! The state that the concurrent parts of a migration share, and the reasons for which replication
//! stops.

use std::cell::{Cell, RefCell};

use super::{
    cluster::{Cluster, is_compacted, is_rejected_as_read_only, is_temporary},
    leases::LeaseMirror,
    status::Status,
    users::UserPlan,
};
use crate::{context::Context, error::CommandError, rpc::RpcError};

/// A migration in one direction.
pub struct Migration<'a> {
    /// The context of the command.
    pub context: &'a Context,
    /// The cluster that changes are copied from.
    pub source: &'a Cluster<'a>,
    /// The cluster that changes are copied to.
    pub target: &'a Cluster<'a>,
    /// The progress.
    pub status: &'a Status,
    /// The target's leases.
    pub leases: &'a LeaseMirror<'a>,
    /// The users and roles to copy once the target has been accepted.
    pub pending_users: RefCell<Option<UserPlan>>,
    /// The maximum number of changes per transaction, which also stores the position.
    pub operations_max: usize,
    /// Whether to overwrite the target's keys with a one-time copy of all keys.
    pub may_overwrite: Cell<bool>,
    /// The number of this run.
    pub run: i64,
    /// The progress of the switchover.
    pub stage: Cell<Stage>,
    /// Whether clients have written to the target.
    pub has_merged: Cell<bool>,
    /// Whether the latest inspection of the target found writes other than this migration's.
    pub is_contended: Cell<bool>,
    /// If this run has undone a switchover, the target's revision at that time; otherwise 0.
    pub target_active_until: Cell<i64>,
    /// The number of transactions allowed in flight.
    pub window: Cell<usize>,
    /// The last source revision in a transaction that the target rejected as too large.
    pub oversized_until: Cell<i64>,
}

/// The progress of a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The source accepts writes.
    Replicating,
    /// The source accepts writes, and empty writes bring the target's revision close to its own.
    Padding,
    /// The source rejects writes, and its last changes are being copied.
    Blocked,
    /// The target has all leases, and all changes up to this revision. Its own revision must now be
    /// aligned with the source's.
    Aligning(i64),
    /// Clients can continue at the target without missing a change.
    Aligned,
}

impl Migration<'_> {
    /// Whether this run has blocked writes at the source.
    pub fn is_switching(&self) -> bool {
        !matches!(self.stage.get(), Stage::Replicating | Stage::Padding)
    }
}

/// Why replication has stopped.
pub enum Interruption {
    /// Resume from the position stored at the target.
    Again,
    /// The source has compacted history that the target still needs.
    Compacted,
    /// One of the clusters rejects writes because of an earlier switchover.
    ReadOnly,
    /// Another process copies in the other direction.
    OtherDirection,
    /// Another process copies in the same direction.
    OtherProcess,
    /// The migration cannot continue.
    Failed(CommandError),
}

impl From<RpcError> for Interruption {
    fn from(error: RpcError) -> Interruption {
        match error {
            error if is_temporary(&error) => Interruption::Again,
            error if is_compacted(&error) => Interruption::Compacted,
            error if is_rejected_as_read_only(&error) => Interruption::ReadOnly,
            error => Interruption::Failed(error.into()),
        }
    }
}
