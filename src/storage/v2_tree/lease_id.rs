//! Assigns the IDs of the leases that implement v2 TTLs.

use callboard_common::lease_id::FIRST_V2_LEASE;

use crate::{
    storage::mvcc::State,
    types::{LeaseId, Revision},
};

/// Returns the lease ID for a v2 TTL set at `revision`.
pub(in crate::storage) fn free_lease_id(state: &State, revision: Revision) -> LeaseId {
    let mut id = LeaseId(FIRST_V2_LEASE + revision.0 as i64);
    while state.leases.contains(&id) {
        id = LeaseId(id.0 + 1);
    }
    id
}
