//! Tracks the expiry of v2 leases.
//!
//! This clock is not part of the replicated state. Every member runs it, but only the leader
//! proposes revocations. It counts ticks, so a wall clock jump cannot expire a lease. A lease never
//! expires early, and is late by at most a few ticks plus one commit unless the Store is busy.

use std::collections::{BTreeMap, BTreeSet};

use super::{TICKS_PER_SECOND, lease_clock::LeaseClock};
use crate::types::LeaseId;

/// A revocation is proposed again after this many ticks, in case the proposal was lost.
const RETRY_TICKS: u64 = 2 * TICKS_PER_SECOND;
/// The maximum number of leases per proposal. Applying it takes a few milliseconds.
pub(super) const EXPIRATIONS_MAX: usize = 512;
/// The maximum number of expiry proposals per tick. Each waits until the previous one is applied, so
/// that client writes run in between, and the limit lets watchers and followers keep up.
pub(super) const BATCHES_PER_TICK: usize = 10;

/// Tracks the expiry of v2 leases.
#[derive(Debug, Default)]
pub struct Lessor {
    clock: LeaseClock,
    /// The tick at which each lease expires.
    ends: BTreeMap<LeaseId, u64>,
    /// The same leases, ordered by expiry tick.
    queue: BTreeSet<(u64, LeaseId)>,
    /// How many more batches may be proposed before the next tick.
    batches_left: usize,
}

impl Lessor {
    /// Adds a lease that expires after `ttl_ticks`, or resets its timer.
    pub fn granted(&mut self, id: LeaseId, ttl_ticks: u64) {
        // Add two ticks: one may have been sent before the grant, and the next may follow
        // immediately. After that, ticks are at least a full interval apart.
        self.set(id, self.clock.start().saturating_add(ttl_ticks).saturating_add(2));
    }

    /// Returns the ticks that a lease has left.
    pub fn left(&self, id: LeaseId) -> Option<u64> {
        self.ends.get(&id).map(|end| end.saturating_sub(self.clock.now))
    }

    /// Removes a lease.
    pub fn revoked(&mut self, id: LeaseId) {
        if let Some(end) = self.ends.remove(&id) {
            self.queue.remove(&(end, id));
        }
    }

    /// Handles a tick that has `waited` for whole intervals. On the leader, returns the leases to revoke, in expiry order. On other
    /// members they remain due.
    pub fn tick(&mut self, is_leader: bool, waited: u64) -> Vec<LeaseId> {
        self.clock.tick(waited);
        self.batches_left = if is_leader { BATCHES_PER_TICK } else { 0 };
        self.next_batch()
    }

    /// Returns more expired leases if the previous batch of this tick was full.
    pub fn next_batch(&mut self) -> Vec<LeaseId> {
        if self.batches_left == 0 {
            return Vec::new();
        }
        let due: Vec<LeaseId> = self
            .queue
            .iter()
            .take_while(|(end, _)| *end <= self.clock.horizon())
            .take(EXPIRATIONS_MAX)
            .map(|&(_, id)| id)
            .collect();
        for &id in &due {
            self.set(id, self.clock.now + RETRY_TICKS); // in case the proposal is lost
        }
        self.batches_left = if due.len() == EXPIRATIONS_MAX { self.batches_left - 1 } else { 0 };
        due
    }

    fn set(&mut self, id: LeaseId, end: u64) {
        if let Some(before) = self.ends.insert(id, end) {
            self.queue.remove(&(before, id));
        }
        self.queue.insert((end, id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticks_until_due(lessor: &mut Lessor, is_leader: bool) -> Option<(u64, Vec<LeaseId>)> {
        (1..1000).find_map(|tick| {
            Some((tick, lessor.tick(is_leader, 0))).filter(|(_, due)| !due.is_empty())
        })
    }

    #[test]
    fn an_expired_lease_is_returned_until_it_is_revoked() {
        let mut lessor = Lessor::default();
        lessor.granted(LeaseId(1), 5);
        assert_eq!(ticks_until_due(&mut lessor, true), Some((7, vec![LeaseId(1)])));
        assert_eq!(ticks_until_due(&mut lessor, true), Some((RETRY_TICKS, vec![LeaseId(1)])));
        lessor.revoked(LeaseId(1));
        assert_eq!(ticks_until_due(&mut lessor, true), None);
    }

    #[test]
    fn a_new_grant_replaces_the_old_expiry() {
        let mut lessor = Lessor::default();
        lessor.granted(LeaseId(1), 5);
        lessor.tick(true, 0);
        lessor.granted(LeaseId(1), 20);
        assert_eq!(ticks_until_due(&mut lessor, true).unwrap().0, 22);
    }

    #[test]
    fn all_members_count_but_only_the_leader_ends_leases() {
        let mut lessor = Lessor::default();
        lessor.granted(LeaseId(2), 3);
        lessor.granted(LeaseId(1), 4);
        assert_eq!(ticks_until_due(&mut lessor, false), None);
        assert_eq!(lessor.tick(true, 0), [LeaseId(2), LeaseId(1)], "in the order of their expiry");
    }
}
