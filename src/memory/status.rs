//! The memory limits of all members, this member's [`MemoryPolicy`], and its pool.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use callboard_common::capacity::capacity;
use tokio::sync::watch;

use super::{
    engine::MemoryPolicy,
    pool::{Account, COPIES_PER_ENTRY, COPIES_PER_WRITE, Pool, PoolPermit, UNCHARGED_BYTES},
    sends::Sends,
};
use crate::{
    storage::mvcc::{State, record::KeyRecord},
    types::MemberId,
};

/// The memory that a connection takes once it has a request.
pub(super) const CONNECTION_BYTES: usize = 32 << 10;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct MemoryStatus {
    /// The memory of each member, as far as it has announced it.
    limits: ArcSwap<BTreeMap<MemberId, u64>>,
    derived_bytes: AtomicU64,
    /// The versions outside the Store's state when it last finished a batch or a tick.
    outside_bytes: AtomicU64,
    policy: watch::Sender<MemoryPolicy>,
    pub sends: Arc<Sends>,
    /// The memory that the data leaves for the Raft log, or 0 until that is known.
    pub raft_log_bytes: AtomicUsize,
    /// The capacity that the largest waiting write needs. The default history gives way to it. Store
    /// resets this at each tick.
    pub wanted_bytes: AtomicU64,
    /// The smallest reservation that has failed since the last measurement, or 0.
    refused_bytes: AtomicU64,
    peer_allowance: AtomicI64,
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

    pub fn policy(&self) -> MemoryPolicy {
        *self.policy.borrow()
    }

    /// Replaces the policy that was published `elapsed` ago, and wakes the work that waits for memory.
    pub fn publish(&self, policy: MemoryPolicy, elapsed: Duration) {
        let debt = self.peer_allowance.load(Relaxed).min(0);
        self.peer_allowance.store(policy.peer_bytes.map_or(0, |it| debt + it as i64), Relaxed);
        let free = policy.free_bytes.unwrap_or(u64::MAX);
        self.sends.free_bytes.store(free, Relaxed);
        self.pool().resize(free, elapsed);
        self.policy.send_replace(policy);
    }

    /// Waits until `is_ready`, which is called now and for each new policy.
    pub async fn wait_until(&self, mut is_ready: impl FnMut() -> bool) {
        let mut policies = self.policy.subscribe();
        while !is_ready() {
            self.sends.demand.notify_one();
            _ = policies.changed().await; // `self` has the sender
        }
    }

    /// Returns a receiver that changes with each measurement. Periodic work that waits for it too is
    /// done only once a second while the process is quiet.
    pub fn measurements(&self) -> watch::Receiver<MemoryPolicy> {
        self.policy.subscribe()
    }

    /// Counts bytes from a client or a peer, so that their effect is measured soon.
    pub fn count_traffic(&self, bytes: usize) {
        self.sends.traffic.add(bytes);
    }

    /// Counts a new connection as traffic, because its handshake takes memory before any request.
    pub fn count_connection(&self) {
        self.count_traffic(CONNECTION_BYTES);
    }

    pub(super) fn pool(&self) -> &Arc<Pool> {
        &self.sends.pool
    }

    /// See [`MemoryPolicy::clients_max`].
    pub fn clients_max(&self) -> usize {
        self.policy().clients_max.unwrap_or(usize::MAX)
    }

    pub fn has_too_many_connections(&self) -> bool {
        self.sends.connections.load(Relaxed) > self.clients_max()
    }

    pub(super) fn has_too_many_http2_connections(&self) -> bool {
        let open = self.sends.http2_connections.load(Relaxed);
        self.policy().http2_connections_max.is_some_and(|max| open > max)
    }

    /// Reserves `bytes` for copies that are about to be made, or returns false if they do not fit.
    pub fn try_reserve(&self, bytes: u64) -> bool {
        self.try_charge(Account::Copies, bytes)
    }

    /// Returns the memory for a request of `bytes` that has to wait, or `None` if too many are waiting.
    pub fn try_queue(&self, bytes: usize) -> Option<PoolPermit> {
        self.pool().try_take(Account::WaitingSmallBodies, bytes)
    }

    /// Returns the memory for a response that a proxy keeps for several clients, or `None` if it does
    /// not fit.
    pub fn try_hold_response(&self, bytes: usize) -> Option<PoolPermit> {
        self.count_traffic(bytes);
        self.pool().try_hold(Account::Events, bytes)
    }

    fn try_charge(&self, account: Account, bytes: u64) -> bool {
        self.count_traffic(bytes as usize);
        let fits =
            bytes as usize <= UNCHARGED_BYTES || self.pool().try_charge(account, bytes as usize);
        if !fits {
            let smallest = |refused| if refused == 0 { bytes } else { bytes.min(refused) };
            self.refused_bytes.update(Relaxed, Relaxed, smallest);
        }
        fits
    }

    /// Returns the smallest reservation that has failed since the last call.
    pub(super) fn take_refused(&self) -> Option<u64> {
        Some(self.refused_bytes.swap(0, Relaxed)).filter(|&bytes| bytes > 0)
    }

    /// Returns whether to accept `bytes` of entries from the leader, which resends them otherwise.
    pub fn admits_entries(&self, bytes: usize) -> bool {
        self.keeps_pace(bytes) && self.try_charge(Account::Raft, bytes as u64 * COPIES_PER_ENTRY)
    }

    /// The same for proposals that a follower has forwarded.
    pub fn admits_proposals(&self, bytes: usize) -> bool {
        self.keeps_pace(bytes) && self.try_reserve(bytes as u64 * COPIES_PER_WRITE)
    }

    /// A message of any size can pass, and counts against later allowances.
    fn keeps_pace(&self, bytes: usize) -> bool {
        let take = |left: i64| (left > 0).then(|| left - bytes as i64);
        bytes == 0
            || self.policy().peer_bytes.is_none()
            || self.peer_allowance.try_update(Relaxed, Relaxed, take).is_ok()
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

    #[test]
    fn writes_leave_room_for_entries() {
        let status = MemoryStatus::default();
        let reserve = |mib: u64| status.try_reserve(mib << 20);
        status.publish(
            MemoryPolicy { free_bytes: Some(100 << 20), ..<_>::default() },
            Duration::ZERO,
        );
        assert_eq!([95, 80, 30, 14, 1].map(reserve), [false, true, false, true, false]);
        assert_eq!([status.take_refused(), status.take_refused()], [Some(1 << 20), None]);
        assert!(status.try_reserve(UNCHARGED_BYTES as u64));
        assert!(status.admits_entries(2 << 20) && !status.admits_entries(1 << 20));
    }

    #[test]
    fn a_shortage_paces_entries_of_any_size() {
        let status = MemoryStatus::default();
        let admitted = [true, true, true, true, false].map(|is_short| {
            let peer_bytes = is_short.then_some(100);
            status.publish(MemoryPolicy { peer_bytes, ..<_>::default() }, Duration::ZERO);
            assert!(status.admits_entries(0));
            status.admits_entries(300)
        });
        assert_eq!(admitted, [true, false, false, true, true]);
    }
}
