//! The memory limits of all members, and how much memory this member has left.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use arc_swap::ArcSwap;
use callboard_common::capacity::capacity;

use super::headroom::Headroom;
use crate::{storage::mvcc::State, types::MemberId};

/// See the module documentation.
#[derive(Debug, Default)]
pub struct MemoryStatus {
    /// The memory of each member, as far as it has announced it.
    limits: ArcSwap<BTreeMap<MemberId, u64>>,
    derived_bytes: AtomicU64,
    /// The memory that the data leaves for the Raft log, or 0 until that is known.
    pub raft_log_bytes: AtomicUsize,
    /// Whether the process is near its limit.
    pub is_near_limit: AtomicBool,
    /// Whether the process must not grow any further, and waiting has not freed memory.
    pub is_exhausted: AtomicBool,
    /// Whether writes must slow down until memory has been freed.
    pub is_short: AtomicBool,
    /// The memory for large writes, large entries and the backlog of the backup.
    pub headroom: Headroom,
    /// The capacity that the largest waiting write needs. The default history gives way to it. Store
    /// resets this at each tick.
    pub wanted_bytes: AtomicU64,
    is_limiting_clients: AtomicBool,
    is_paced: AtomicBool,
    /// The bytes that peers may still send while they are paced.
    allowance: AtomicI64,
}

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

    /// Returns how many connections a client listener may have, and how many streams and watches the
    /// member may have. If memory is exhausted, some remain possible, so that an operator can delete
    /// keys.
    pub fn clients_max(&self) -> usize {
        if self.is_limiting_clients.load(Relaxed) { 256 } else { usize::MAX }
    }

    /// Turns the limit of [`clients_max`](Self::clients_max) on or off.
    pub fn limit_clients(&self, is_limiting: bool) {
        self.is_limiting_clients.store(is_limiting, Relaxed);
    }

    /// Lets peers send `bytes` until the next call, or any amount.
    pub fn pace_peers(&self, bytes: Option<u64>) {
        let debt = self.allowance.load(Relaxed).min(0);
        self.allowance.store(bytes.map_or(0, |bytes| debt + bytes as i64), Relaxed);
        self.is_paced.store(bytes.is_some(), Relaxed);
    }

    /// Returns whether to accept `bytes` of entries or proposals from a peer, which resends them
    /// otherwise. A message of any size can pass if there is headroom for `copies` of it, and counts
    /// against later allowances.
    pub fn admits(&self, bytes: usize, copies: u64) -> bool {
        let take = |left: i64| (left > 0).then(|| left - bytes as i64);
        let is_allowed = bytes == 0
            || !self.is_paced.load(Relaxed)
            || self.allowance.fetch_update(Relaxed, Relaxed, take).is_ok();
        is_allowed && self.headroom.try_reserve(bytes as u64 * copies)
    }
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

    #[test]
    fn a_shortage_paces_entries_of_any_size() {
        let status = MemoryStatus::default();
        let admitted = [true, true, true, true, false].map(|is_short| {
            status.pace_peers(is_short.then_some(100));
            assert!(status.admits(0, 1));
            status.admits(300, 1)
        });
        assert_eq!(admitted, [true, false, false, true, true]);
    }
}
