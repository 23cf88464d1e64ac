//! Bounds the caches and the background queues, and the most that requests take from the pool.

use std::ops::RangeInclusive;

use callboard_common::capacity::capacity;

const MIB: u64 = 1 << 20;
/// The parts into which the memory besides the data is divided.
const PARTS: u64 = 160;
/// The parts for everything but responses, including the program, its threads and its file buffers.
const PARTS_BESIDES_RESPONSES: u64 = 128;
/// Smaller queues would slow a member down, and larger ones would gain nothing.
const DIVIDED_BYTES: RangeInclusive<u64> = 64 * MIB..=640 * MIB;

/// Slow clients keep their responses while the data grows, so responses get more only beyond this much
/// free memory.
const GROWTH_BYTES: u64 = 1024 * MIB;

/// Limits in bytes, which follow from the quota and the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryTable {
    /// The size of the store beyond which the default history shrinks, to leave the queues room.
    pub store: u64,
    /// Compacted versions that snapshots and readers hold, beyond an eighth of the quota.
    pub compacted_versions: usize,
    /// Unread responses: the default of `max-response-bytes`.
    pub responses: usize,
    /// The writes that this member has proposed. Those of five members fit in `raft_log`.
    pub proposals: usize,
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
    /// Returns the table of a member that may use `memory`, of which its data takes `data_bytes`.
    pub fn new(quota: Option<u64>, memory: u64, data_bytes: u64) -> MemoryTable {
        // A third of the capacity stays free for the versions that a snapshot holds.
        let store = (capacity(memory).saturating_sub(32 * MIB) / 3 * 2).max(16 * MIB);
        // The manual promises 1.5 times the quota plus 256 MiB. A full store takes 21/16 of it.
        let promised = |sixteenths: u64| {
            let share = quota.map_or(u64::MAX, |quota| (quota / 16).saturating_mul(sixteenths));
            share.saturating_add(256 * MIB)
        };
        let free = memory - data_bytes.min(capacity(memory));
        // The queues of an empty member leave 7/16 of its memory to the first data.
        let divided = promised(24 - 21).min(memory / 16 * 9).min(free);
        let part = divided.clamp(*DIVIDED_BYTES.start(), *DIVIDED_BYTES.end()) / PARTS;
        let spare = free.saturating_sub(GROWTH_BYTES) / 2;
        let unused = promised(24).saturating_sub(data_bytes).min(spare).max(PARTS * part);
        let parts = |count: u64| (count * part) as usize;
        MemoryTable {
            store,
            compacted_versions: parts(8),
            responses: (unused - PARTS_BESIDES_RESPONSES * part) as usize,
            proposals: parts(3),
            raft_log: parts(16),
            peer_messages: parts(16),
            backup_log: parts(16),
            history_index: parts(4),
            absent_watchers: parts(8),
            audit_log: parts(4),
        }
    }
}

impl Default for MemoryTable {
    /// Returns the table without a quota and with ample memory.
    fn default() -> MemoryTable {
        MemoryTable::new(None, u64::MAX, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the most that a member takes besides its data by this table.
    fn total(table: MemoryTable) -> u64 {
        // The pattern lists every field, so that a new one has to be added to the sum.
        let MemoryTable {
            store: _,
            compacted_versions,
            responses,
            proposals,
            raft_log,
            peer_messages,
            backup_log,
            history_index,
            absent_watchers,
            audit_log,
        } = table;
        let limits = [compacted_versions, responses, 5 * proposals, raft_log]; // with their bodies
        let queues = [2 * peer_messages, backup_log, history_index, absent_watchers, audit_log];
        let program = 8 * MIB;
        limits.iter().chain(&queues).sum::<usize>() as u64 + program
    }

    #[test]
    fn the_table_fits_in_the_documented_bound() {
        for quota in [0, 16, 128, 1000, 2048, 8192].map(|quota| quota * MIB) {
            let bound = quota / 2 * 3 + 256 * MIB;
            for data in [0, quota / 2, quota / 16 * 21] {
                let table = MemoryTable::new(Some(quota), u64::MAX, data);
                assert!(total(table) + data <= bound && data <= capacity(bound), "{quota}");
            }
        }
    }

    #[test]
    fn the_queues_give_way_to_the_data() {
        for memory in [256, 384, 512, 1024, 3000].map(|memory| memory * MIB) {
            for data in [0, memory / 2, capacity(memory)] {
                let table = MemoryTable::new(Some(2048 * MIB), memory, data);
                assert!(total(table) + data <= memory, "{data} in {memory}");
                assert!(table.proposals > 1 << 20 && 5 * table.proposals < table.raft_log);
            }
        }
    }

    #[test]
    fn responses_get_the_quota_that_the_data_leaves() {
        let mib = |data| MemoryTable::new(Some(2048 * MIB), u64::MAX, data * MIB).responses >> 20;
        assert_eq!([0, 1000, 2688].map(mib), [2816, 1816, 128]);
        assert_eq!(MemoryTable::new(None, 256 * MIB, 0).responses >> 20, 28);
    }
}
