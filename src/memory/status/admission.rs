//! Admits requests, responses and Raft entries if the pool has memory for them.

use std::sync::atomic::Ordering::Relaxed;

use super::MemoryStatus;
use crate::memory::pool::{
    Account, COPIES_PER_ENTRY, COPIES_PER_WRITE, PoolPermit, UNCHARGED_BYTES,
};

impl MemoryStatus {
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
    pub(in crate::memory) fn take_refused(&self) -> Option<u64> {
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::memory::engine::MemoryPolicy;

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
