//! Publishes this member's [`MemoryPolicy`], and counts the traffic and connections that it limits.
//!
//! `capacity` compares the data with the memory limits of all members, and `admission` reserves
//! memory in the pool.

mod admission;
mod capacity;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::{engine::MemoryPolicy, pool::Pool, sends::Sends};
use crate::types::MemberId;

/// The memory that a connection takes once it has a request.
pub(super) const CONNECTION_BYTES: usize = 32 << 10;

/// The memory limits of all members, this member's [`MemoryPolicy`], and its pool.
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
}
