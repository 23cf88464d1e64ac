//! Connects [`crate::memory`] to the store of a running member.

mod defragment;
mod measurement;

pub use self::{
    defragment::{defragment, erase_purged_values},
    measurement::{count_catalog, guard},
};
use super::ApiContext;
use crate::storage::mvcc::record::KeyRecord;

/// Returns whether all versions, including compacted ones, exceed the quota by more than an eighth.
pub(super) fn has_too_many_versions(api: &ApiContext) -> bool {
    let allocated = KeyRecord::allocated_bytes();
    let exceeds = |size: u64| {
        allocated > (size / 8).saturating_mul(9).saturating_add(api.budgets.compacted_bytes_max)
    };
    api.settings
        .quota_backend_bytes
        .is_some_and(|size| exceeds(size) && exceeds(api.published.state.load().size_bytes()))
}
