//! The changes to leases that the writes of both APIs report.

use crate::types::LeaseId;

/// A change to a lease, used to update the leader's lease timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted or renewed, and expires in this many seconds.
    Granted(LeaseId, u64),
    /// The lease no longer exists.
    Revoked(LeaseId),
}
