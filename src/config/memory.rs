//! Divides a member's memory among everything that can grow.
//!
//! The documented bound is 1.5 times the quota plus a base. The data takes 21/16 of the quota, which
//! includes the allocator's rounding and an eighth for compacted versions. The rest is divided here.

use callboard_common::sizes::{base_memory, memory_for_quota, quota_for_memory};

use super::{Config, build::QUOTA_DEFAULT_BYTES};

/// The parts into which the memory is divided. With the default quota, a part is 4 MiB.
const PARTS: u64 = 160;
/// The most that a limit gets from memory beyond the bound.
const SPARE_SHARE_MAX: u64 = 256 << 20;

/// The limits on a member's memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryTable {
    /// The largest store that fits in the member's memory, whatever its quota is.
    pub store: u64,
    /// Compacted versions that snapshots and readers hold, beyond an eighth of the quota.
    pub compacted_versions: usize,
    /// Unread responses: the default of `max-response-bytes`.
    pub responses: usize,
    /// The bodies of large requests.
    pub large_requests: usize,
    /// The large writes that this member has proposed. Those of five members fit in `raft_log`.
    pub large_writes: usize,
    /// The smaller ones. With the large ones, those of three members fit in `raft_log`.
    pub small_writes: usize,
    /// The bodies of smaller requests. Like connections, they come on top of the bound.
    pub small_requests: usize,
    /// The large bodies that arrive slowly, which come on top as well.
    pub slow_bodies: usize,
    /// The writes that wait for a turn. They too come on top, so they get little unless the member
    /// has memory to spare.
    pub queued_large_writes: usize,
    pub queued_small_writes: usize,
    /// The entries of the Raft log that are in memory, and so the uncommitted ones.
    pub raft_log: usize,
    /// The queued messages to peers, and likewise those from peers.
    pub peer_messages: usize,
    /// The compressed log that waits for its upload to the backup.
    pub backup_log: usize,
    /// The index that watches share while they catch up.
    pub history_index: usize,
    /// The watchers without an open request.
    pub absent_watchers: usize,
    /// The queued lines of the audit log.
    pub audit_log: usize,
}

impl MemoryTable {
    /// Returns the table of a member that may use `memory`.
    pub fn new(quota: Option<u64>, memory: u64, has_backup: bool) -> MemoryTable {
        let store = quota_for_memory(memory, has_backup);
        let quota = quota.unwrap_or(QUOTA_DEFAULT_BYTES).min(store);
        let spare = memory.saturating_sub(memory_for_quota(quota, has_backup));
        let quota = quota.min(QUOTA_DEFAULT_BYTES); // larger queues would gain nothing
        let part = ((base_memory(memory) + quota / 16 * 3) / PARTS) as usize;
        let spare_share = (spare / 8).min(SPARE_SHARE_MAX) as usize;
        // The remaining parts are for the program, its threads and its file buffers.
        MemoryTable {
            store,
            compacted_versions: 8 * part,
            responses: 32 * part,
            large_requests: 6 * part,
            large_writes: 3 * part,
            small_writes: 2 * part,
            small_requests: 4 * part,
            slow_bodies: 32 * part,
            queued_large_writes: (48 * part).max(spare_share),
            queued_small_writes: (32 * part).max(spare_share),
            raft_log: 16 * part,
            peer_messages: 16 * part,
            backup_log: 16 * part,
            history_index: 4 * part,
            absent_watchers: 8 * part,
            audit_log: 4 * part,
        }
    }
}

impl Default for MemoryTable {
    /// Returns the table for the default quota and ample memory.
    fn default() -> MemoryTable {
        MemoryTable::new(None, u64::MAX, false)
    }
}

impl Config {
    /// Returns the table of this member if it may use `memory`.
    pub fn memory_table(&self, memory: Option<u64>) -> MemoryTable {
        let quota = self.quota_backend_bytes;
        MemoryTable::new(quota, memory.unwrap_or(u64::MAX), self.backup_to.is_some())
    }
}

#[cfg(test)]
mod tests {
    use callboard_common::sizes::memory_for_quota;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the most that a member with a store of `size` takes by this table.
    fn total(table: MemoryTable, size: u64) -> u64 {
        // The pattern lists every field, so that a new one has to be added to the sum.
        let MemoryTable {
            store: _,
            compacted_versions,
            responses,
            large_requests,
            large_writes,
            small_writes: _, // a part of `raft_log`
            small_requests: _,
            slow_bodies: _,
            queued_large_writes: _,
            queued_small_writes: _,
            raft_log,
            peer_messages,
            backup_log,
            history_index,
            absent_watchers,
            audit_log,
        } = table;
        // A `Budget` has a reserve of one eighth. Half of the responses are in one, and those of the
        // other half exceed it by a sixteenth.
        let reserves = (responses / 2 + large_requests + large_writes) / 8 + responses / 32;
        let limits = [compacted_versions, responses, large_requests, large_writes, raft_log];
        let queues = [2 * peer_messages, backup_log, history_index, absent_watchers, audit_log];
        let program = 24 * MIB;
        (limits.iter().chain(&queues).sum::<usize>() + reserves) as u64 + program + size / 16 * 21
    }

    #[test]
    fn the_table_fits_in_the_documented_bound() {
        for quota in [0, 16, 128, 1000, 2048, 8192].map(|quota| quota * MIB) {
            let bound = quota / 2 * 3 + 256 * MIB;
            assert_eq!(memory_for_quota(quota, false), bound);
            for memory in [bound, u64::MAX] {
                let table = MemoryTable::new(Some(quota), memory, false);
                assert!(table.store >= quota && total(table, quota) <= bound, "{quota} {memory}");
            }
            let with_backup = memory_for_quota(quota, true);
            assert_eq!(with_backup, 3 * quota + 320 * MIB);
            assert!(MemoryTable::new(Some(quota), with_backup, true).store >= quota);
        }
    }

    #[test]
    fn the_table_fits_in_a_small_container() {
        for memory in [256, 384, 512, 1024, 3000].map(|memory| memory * MIB) {
            let table = MemoryTable::new(Some(QUOTA_DEFAULT_BYTES), memory, false);
            assert!(total(table, table.store) <= memory, "{memory}");
            assert!(table.small_requests as u64 <= memory / 64, "{memory}");
            assert!(3 * (table.small_writes + table.large_writes) < table.raft_log);
            assert!(table.large_writes > 2 << 20 && 5 * table.large_writes < table.raft_log);
        }
    }
}
