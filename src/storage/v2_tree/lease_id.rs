//! Assigns and recognizes the IDs of the leases that implement v2 TTLs.

use crate::{
    storage::mvcc::State,
    types::{LeaseId, Revision},
};

/// The lease ID of a v2 TTL is this value plus the revision, or the next free ID if a client has
/// already chosen that one.
const FIRST_V2_LEASE: i64 = 1 << 62;

/// Returns whether a lease belongs to a v2 TTL. This is inferred from the ID, because the lease may
/// no longer exist, so a client's lease with such an ID is misclassified. `modified` is the
/// revision of the last write to the lease's key.
pub(super) fn is_v2_lease(lease: LeaseId, modified: Revision) -> bool {
    const TAKEN_IDS_MAX: i64 = 1 << 10;
    let last = FIRST_V2_LEASE.saturating_add(modified.0 as i64).saturating_add(TAKEN_IDS_MAX);
    (FIRST_V2_LEASE..=last).contains(&lease.0)
}

/// Returns the lease ID for a v2 TTL set at `revision`.
pub(in crate::storage) fn free_lease_id(state: &State, revision: Revision) -> LeaseId {
    let mut id = LeaseId(FIRST_V2_LEASE + revision.0 as i64);
    while state.leases.contains(&id) {
        id = LeaseId(id.0 + 1);
    }
    id
}
