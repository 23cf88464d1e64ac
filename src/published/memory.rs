//! The memory limits of all members, this member's [`MemoryPolicy`], and what remains of the amounts
//! that the policy allows until the next measurement.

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
use tokio::sync::{Notify, watch};

use super::send_allowance::{PAGE_BYTES, SendAllowance};
use crate::{storage::mvcc::State, types::MemberId};

/// The memory that a write takes on its way to the log, the peers and the store, as a multiple of its
/// size.
pub const COPIES_PER_WRITE: u64 = 8;
/// The same for an entry on a follower.
pub const COPIES_PER_ENTRY: u64 = 3;
/// The reserve has room for the copies of a write of this size, which exceeds the default maximum.
pub const COVERED_WRITE_BYTES: u64 = 2 << 20;
/// Work that takes no more than this always fits, so that deletions and alarms do not wait for memory.
const UNRESERVED_BYTES: u64 = 512 << 10;
/// About how long it takes until reserved memory is in use, and therefore measured.
const RESERVATION_TIME: Duration = Duration::from_millis(160);

/// The treatment of writes that need space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum WritePolicy {
    #[default]
    Accept,
    /// They are delayed in proportion to their size.
    Delay,
    /// They wait for memory to be released, without an alarm.
    Hold,
    /// Waiting has not helped, so a voter raises the NOSPACE alarm.
    Reject,
}

/// The decisions that follow from a measurement. `None` means that no limit applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryPolicy {
    pub writes: WritePolicy,
    pub is_near_limit: bool,
    /// The memory for reservations and for responses.
    pub free_bytes: Option<u64>,
    /// The entries that peers may send until the next measurement.
    pub peer_bytes: Option<u64>,
    /// The limit on the connections of a client listener, on streams, and on watches.
    pub clients_max: Option<usize>,
    /// The number of HTTP/2 connections that have enough memory to send at the same time.
    pub http2_connections_max: Option<usize>,
    /// How long a client may stop reading.
    pub stall_max: Option<Duration>,
    /// The memory of versions outside the state at which a defragmentation waits.
    pub relocated_bytes_max: Option<u64>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct MemoryStatus {
    /// The memory of each member, as far as it has announced it.
    limits: ArcSwap<BTreeMap<MemberId, u64>>,
    derived_bytes: AtomicU64,
    policy: watch::Sender<MemoryPolicy>,
    /// Notified by work that waits for the next measurement.
    pub demand: Notify,
    pub sends: SendAllowance,
    /// The memory that the data leaves for the Raft log, or 0 until that is known.
    pub raft_log_bytes: AtomicUsize,
    /// The capacity that the largest waiting write needs. The default history gives way to it. Store
    /// resets this at each tick.
    pub wanted_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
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
        let kept = 1.0 - elapsed.div_duration_f64(RESERVATION_TIME).min(1.0);
        self.reserved_bytes.update(Relaxed, Relaxed, |bytes| (bytes as f64 * kept) as u64);
        let debt = self.peer_allowance.load(Relaxed).min(0);
        self.peer_allowance.store(policy.peer_bytes.map_or(0, |it| debt + it as i64), Relaxed);
        self.sends.renew(policy.free_bytes.unwrap_or(u64::MAX));
        self.policy.send_replace(policy);
    }

    /// Waits until `is_ready`, which is called now and for each new policy.
    pub async fn wait_until(&self, mut is_ready: impl FnMut() -> bool) {
        let mut policies = self.policy.subscribe();
        while !is_ready() {
            self.demand.notify_one();
            _ = policies.changed().await; // `self` has the sender
        }
    }

    /// Takes `bytes` from the allowance for responses. If they are not available, returns a task that
    /// ends when it has taken them. A future would keep its share if its stream stopped polling it.
    pub fn start_send(self: &Arc<Self>, bytes: usize) -> Option<tokio::task::JoinHandle<()>> {
        self.take_or_spawn(bytes, async move |sends| sends.take(bytes).await)
    }

    /// Like [`Self::start_send`], but waits for the task.
    pub async fn wait_to_send(self: &Arc<Self>, bytes: usize) {
        if let Some(task) = self.start_send(bytes) {
            _ = task.await; // fails only if the worker stops
        }
    }

    /// Like [`Self::start_send`], for the turn of a long response of `len` bytes.
    pub fn start_response(self: &Arc<Self>, len: usize) -> Option<tokio::task::JoinHandle<()>> {
        self.take_or_spawn(PAGE_BYTES, async move |sends| sends.begin(len).await)
    }

    fn take_or_spawn(
        self: &Arc<Self>,
        bytes: usize,
        wait: impl AsyncFnOnce(&SendAllowance) + 'static,
    ) -> Option<tokio::task::JoinHandle<()>> {
        (!self.sends.try_take(bytes)).then(|| {
            self.demand.notify_one();
            let status = Arc::clone(self);
            tokio::task::spawn_local(async move { wait(&status.sends).await })
        })
    }

    /// See [`MemoryPolicy::clients_max`].
    pub fn clients_max(&self) -> usize {
        self.policy().clients_max.unwrap_or(usize::MAX)
    }

    pub fn has_too_many_connections(&self) -> bool {
        self.sends.connections.load(Relaxed) > self.clients_max()
    }

    pub fn has_too_many_http2_connections(&self) -> bool {
        let open = self.sends.http2_connections.load(Relaxed);
        self.policy().http2_connections_max.is_some_and(|max| open > max)
    }

    /// Reserves `bytes` for work that is about to allocate them, or returns false if they do not fit.
    pub fn try_reserve(&self, bytes: u64) -> bool {
        if bytes <= UNRESERVED_BYTES {
            return true;
        }
        let free = self.policy().free_bytes.unwrap_or(u64::MAX);
        let add = |reserved: u64| reserved.checked_add(bytes).filter(|&sum| sum <= free);
        let fits = self.reserved_bytes.fetch_update(Relaxed, Relaxed, add).is_ok();
        if !fits {
            let smallest = |refused| if refused == 0 { bytes } else { bytes.min(refused) };
            self.refused_bytes.update(Relaxed, Relaxed, smallest);
        }
        fits
    }

    /// Returns the smallest reservation that has failed since the last call.
    pub fn take_refused(&self) -> Option<u64> {
        Some(self.refused_bytes.swap(0, Relaxed)).filter(|&bytes| bytes > 0)
    }

    /// Returns whether to accept `bytes` of entries or proposals from a peer, which resends them
    /// otherwise. A message of any size can pass if there is headroom for `copies` of it, and counts
    /// against later allowances.
    pub fn admits(&self, bytes: usize, copies: u64) -> bool {
        let take = |left: i64| (left > 0).then(|| left - bytes as i64);
        let is_allowed = bytes == 0
            || self.policy().peer_bytes.is_none()
            || self.peer_allowance.fetch_update(Relaxed, Relaxed, take).is_ok();
        is_allowed && self.try_reserve(bytes as u64 * copies)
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
    fn a_reservation_counts_until_measurements_can_include_it() {
        let status = MemoryStatus::default();
        let policy = MemoryPolicy { free_bytes: Some(100 << 20), ..<_>::default() };
        let reserve = |mib: u64| status.try_reserve(mib << 20);
        status.publish(policy, RESERVATION_TIME);
        assert_eq!([101, 80, 30].map(reserve), [false, true, false]);
        assert_eq!([status.take_refused(), status.take_refused()], [Some(30 << 20), None]);
        status.publish(policy, RESERVATION_TIME / 2);
        assert_eq!([61, 60, 1].map(reserve), [false, true, false]);
        assert!(status.try_reserve(UNRESERVED_BYTES));
    }

    #[test]
    fn a_shortage_paces_entries_of_any_size() {
        let status = MemoryStatus::default();
        let admitted = [true, true, true, true, false].map(|is_short| {
            let peer_bytes = is_short.then_some(100);
            status.publish(MemoryPolicy { peer_bytes, ..<_>::default() }, Duration::ZERO);
            assert!(status.admits(0, 1));
            status.admits(300, 1)
        });
        assert_eq!(admitted, [true, false, false, true, true]);
    }
}
