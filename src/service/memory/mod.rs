//! Keeps the process within its memory limit; see docs/internals/memory.md.
//!
//! `actor` measures the process, `engine` decides, and `actor` publishes the resulting policy. It has
//! no mailbox: requests read the policy, and wait for the next one.

mod actor;
mod defragment;
mod engine;

pub use self::{
    actor::{count_catalog, guard, guard_proxy},
    defragment::defragment,
};
use super::ApiContext;
use crate::storage::mvcc::record::KeyRecord;

/// Returns whether all versions, including compacted ones, exceed the quota by more than an eighth.
pub(super) fn has_too_many_versions(api: &ApiContext) -> bool {
    let allocated = KeyRecord::allocated_bytes();
    let exceeds = |size: u64| {
        allocated > (size / 8).saturating_mul(9).saturating_add(api.limits.compacted_bytes_max)
    };
    api.settings
        .quota_backend_bytes
        .is_some_and(|size| exceeds(size) && exceeds(api.published.state.load().size_bytes()))
}
