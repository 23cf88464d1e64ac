//! Divides the memory that a member's data leaves among its queues.

use callboard_common::capacity::capacity;

use super::build::QUOTA_DEFAULT_BYTES;

const MIB: u64 = 1 << 20;
/// The parts into which the memory is divided. With the default quota, a part is 4 MiB.
const PARTS: u64 = 160;
/// The most that a limit gets from memory that nothing else needs.
const SPARE_SHARE_MAX: u64 = 256 << 20;

/// The limits on a member's memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryTable {
    /// The size of the store beyond which the default history shrinks, to leave the queues room.
    pub store: u64,
    /// Compacted versions that snapshots and readers hold, beyond an eighth of the quota.
    pub compacted_versions: usize,
    /// Unread responses: the default of `max-response-bytes`.
    pub responses: usize,
    /// The bodies of large requests.
    pub large_requests: usize,
    /// The writes that this member has proposed. Those of five members fit in `raft_log`.
    pub proposals: usize,
    /// The bodies of smaller requests. Like connections, they come on top of the parts.
    pub small_requests: usize,
    /// The large bodies that arrive slowly, which come on top as well.
    pub slow_bodies: usize,
    /// Each queue of writes that wait for a permit. They too come on top, so they get little unless
    /// the member has memory to spare.
    pub queued_writes: usize,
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
        let store = (capacity(memory).saturating_sub(32 * MIB) / 3 * 2).max(16 * MIB);
        // Larger queues than those of the default quota would gain nothing.
        let wanted = 256 * MIB + quota.unwrap_or(u64::MAX).min(QUOTA_DEFAULT_BYTES) / 16 * 3;
        let free = memory - data_bytes.min(capacity(memory));
        let divided = wanted.min(memory / 16 * 9).min(free).max(64 * MIB);
        let part = (divided / PARTS) as usize;
        let spare_share = (free.saturating_sub(divided) / 8).min(SPARE_SHARE_MAX) as usize;
        // The remaining parts are for the program, its threads and its file buffers.
        MemoryTable {
            store,
            compacted_versions: 8 * part,
            responses: 32 * part,
            large_requests: 6 * part,
            proposals: 3 * part,
            small_requests: 4 * part,
            slow_bodies: 32 * part,
            queued_writes: (48 * part).max(spare_share),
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
            large_requests,
            proposals,
            small_requests: _,
            slow_bodies: _,
            queued_writes: _,
            raft_log,
            peer_messages,
            backup_log,
            history_index,
            absent_watchers,
            audit_log,
        } = table;
        // A `Budget` has a reserve of one eighth. Half of the responses are in one, and those of the
        // other half exceed it by a sixteenth.
        let reserves = (responses / 2 + large_requests + proposals) / 8 + responses / 32;
        let limits = [compacted_versions, responses, large_requests, proposals, raft_log];
        let queues = [2 * peer_messages, backup_log, history_index, absent_watchers, audit_log];
        let program = 8 * MIB;
        (limits.iter().chain(&queues).sum::<usize>() + reserves) as u64 + program
    }

    #[test]
    fn the_table_fits_in_the_documented_bound() {
        for quota in [0, 16, 128, 1000, 2048, 8192].map(|quota| quota * MIB) {
            let bound = quota / 2 * 3 + 256 * MIB;
            let (table, data) = (MemoryTable::new(Some(quota), u64::MAX, 0), quota / 16 * 21);
            assert!(total(table) + data <= bound && data <= capacity(bound), "{quota}");
        }
    }

    #[test]
    fn the_queues_give_way_to_the_data() {
        for memory in [256, 384, 512, 1024, 3000].map(|memory| memory * MIB) {
            for data in [0, memory / 2, capacity(memory)] {
                let table = MemoryTable::new(Some(QUOTA_DEFAULT_BYTES), memory, data);
                assert!(total(table) + data <= memory, "{data} in {memory}");
                assert!(table.proposals > 1 << 20 && 5 * table.proposals < table.raft_log);
            }
        }
    }
}
