//! Tracks the memory limits of all members, and the data that counts toward their capacity.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use callboard_common::capacity::capacity;

use super::MemoryStatus;
use crate::{
    storage::mvcc::{State, record::KeyRecord},
    types::MemberId,
};

impl MemoryStatus {
    /// Records a member's memory. It applies while that member is down too, or the member could not
    /// catch up.
    pub fn set_limit(&self, member: MemberId, bytes: Option<u64>) {
        self.limits.rcu(|limits| {
            let mut limits = BTreeMap::clone(limits);
            limits.remove(&member);
            limits.extend(bytes.map(|bytes| (member, bytes)));
            limits
        });
    }

    pub fn limit(&self, member: MemberId) -> Option<u64> {
        self.limits.load().get(&member).copied()
    }

    /// Returns the voter with the least memory, and that memory.
    pub fn smallest_voter(&self, state: &State) -> Option<(MemberId, u64)> {
        let limits = self.limits.load();
        let voters = state.membership().voters().filter_map(|id| Some((id, *limits.get(&id)?)));
        voters.min_by_key(|&(_, bytes)| bytes)
    }

    /// Records the memory of the service catalog, which is derived from the state.
    pub fn set_derived_bytes(&self, bytes: u64) {
        self.derived_bytes.store(bytes, Relaxed);
    }

    /// Records the memory of the versions outside `state`. The Store calls this between two batches.
    pub fn count_outside_versions(&self, state: &State) {
        self.outside_bytes.store(versions_outside(state), Relaxed);
    }

    /// Returns the memory of the versions that only snapshots and readers hold. Those of a batch that
    /// is being applied are not in the `published` state either, and must not count.
    pub fn outside_version_bytes(&self, published: &State) -> u64 {
        versions_outside(published).min(self.outside_bytes.load(Relaxed))
    }

    /// Returns the memory that counts toward the capacity.
    pub fn data_bytes(&self, state: &State) -> u64 {
        state.memory_bytes() + self.derived_bytes.load(Relaxed)
    }

    /// Returns the [`State::size_bytes`] at which the data leaves only `free_bytes` of the smallest
    /// voter's capacity.
    pub fn size_at_capacity(&self, state: &State, free_bytes: u64) -> Option<u64> {
        let (_, memory) = self.smallest_voter(state)?;
        Some(
            (capacity(memory) + state.size_bytes())
                .saturating_sub(self.data_bytes(state) + free_bytes),
        )
    }
}

fn versions_outside(state: &State) -> u64 {
    KeyRecord::allocated_bytes().saturating_sub(state.version_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mvcc::Member;

    #[test]
    fn neither_learners_nor_former_members_count() {
        let member = |id| Member { id: MemberId(id), learner: id == 2, ..Member::default() };
        let (state, status) = (State::new((2..=5).map(member).collect()), MemoryStatus::default());
        (1..=4).for_each(|id| status.set_limit(MemberId(id), Some(100 * id)));
        assert_eq!(status.smallest_voter(&state), Some((MemberId(3), 300)));
        status.set_limit(MemberId(3), None);
        assert_eq!(status.smallest_voter(&state), Some((MemberId(4), 400)));
    }
}
