//! Manages log retention and sends entries to lagging followers.
//!
//! The leader retains every entry that a responsive follower still needs, including those after a
//! snapshot that is being written, uploaded or loaded. Otherwise, under load, a follower would need
//! another snapshot by the time it had loaded one. Entries that do not fit in memory stay in the
//! WAL and are read back in chunks.

use std::collections::BTreeMap;

use raft::{
    Progress, ProgressState,
    eraftpb::{Entry, Message, MessageType},
};

use super::{RaftEffect, RaftEngine};
use crate::types::{Index, MemberId};

/// The number of election timeouts for which a follower that is catching up may be silent, for
/// example because it restarts. Other followers get one.
const CATCH_UP_SILENCE_TIMEOUTS: u64 = 10;

/// Bounds the applied entries that are retained for followers and backups.
#[derive(Clone, Copy, Debug)]
pub struct RetentionLimits {
    /// The size of the log in memory. Entries that are not applied yet may exceed it.
    pub memory_bytes: usize,
    /// A lower size for a member with little free memory. Entries that BackupWriter has yet to read may
    /// exceed it, because evicting them would leave a gap in the backup.
    pub reduced_memory_bytes: usize,
    /// The size of the entries that are retained only in the WAL.
    pub wal_bytes: u64,
}

impl Default for RetentionLimits {
    fn default() -> RetentionLimits {
        RetentionLimits {
            memory_bytes: 64 << 20,
            reduced_memory_bytes: usize::MAX,
            wal_bytes: 1 << 30,
        }
    }
}

/// Determines which applied entries are retained.
#[derive(Debug)]
pub(super) struct Retention {
    limits: RetentionLimits,
    /// The number of applied entries kept in memory for slow peers.
    catch_up_entries: u64,
    /// The first entry that BackupWriter may still request. `None` if backup is disabled.
    backup_from: Option<Index>,
}

impl Retention {
    pub(super) fn new(catch_up_entries: u64, has_backup: bool) -> Retention {
        let backup_from = has_backup.then_some(Index(0));
        Retention { limits: RetentionLimits::default(), catch_up_entries, backup_from }
    }

    /// Records that BackupWriter no longer needs the entries before `from`.
    pub(super) fn archive_from(&mut self, from: Index) {
        self.backup_from = self.backup_from.max(Some(from));
    }
}

/// A follower that has responded recently.
#[derive(Debug, Default)]
struct Follower {
    responded_at: u64,
    /// It needed entries that were not in memory, and has not caught up since.
    is_catching_up: bool,
    /// It needed a snapshot, and has not caught up since.
    needed_snapshot: bool,
    /// A [`RaftEffect::ReadWal`] is in flight for it.
    is_reading: bool,
    /// The tick of the last such read.
    read_at: u64,
}

/// The leader's responsive followers.
#[derive(Debug, Default)]
pub(super) struct Followers {
    by_id: BTreeMap<u64, Follower>,
    /// The applied index at the previous tick. A follower that has this entry has caught up.
    caught_up_at: Index,
}

impl Followers {
    /// Stops retaining entries for a peer, unless it is catching up: catching up fills the send
    /// buffer, which also counts as unreachable.
    pub(super) fn unreachable(&mut self, peer: MemberId) {
        self.by_id.retain(|&id, follower| id != peer.0 || follower.is_catching_up);
    }
}

fn has_caught_up(progress: &Progress, index: Index) -> bool {
    progress.state == ProgressState::Replicate && progress.matched >= index.0
}

impl RaftEngine {
    /// Records a follower's response to this member as the leader.
    pub(super) fn note_response(&mut self, message: &Message) {
        let is_response = matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        if is_response && self.is_leader() {
            self.replication.followers.by_id.entry(message.from).or_default().responded_at =
                self.now;
            self.node.end_needless_probe(message.from);
        }
    }

    /// Returns the ticks since a follower's last response, or `None` if it is unreachable.
    pub(super) fn silent_ticks(&self, peer: MemberId) -> Option<u64> {
        self.replication
            .followers
            .by_id
            .get(&peer.0)
            .map(|follower| self.now - follower.responded_at)
    }

    /// Forgets silent followers and records which have caught up. Called on every tick.
    pub(super) fn check_followers(&mut self) {
        let (is_leader, now, timeout) =
            (self.is_leader(), self.now, self.config.election_ticks as u64);
        // A follower may restart to load its snapshot. Like the limit on the WAL, the time for that
        // grows with the state.
        let scale =
            self.replication.retention.limits.wal_bytes / RetentionLimits::default().wal_bytes;
        let catch_up_timeouts = CATCH_UP_SILENCE_TIMEOUTS * scale.max(1);
        let Followers { by_id, caught_up_at } = &mut self.replication.followers;

        by_id.retain(|&id, follower| {
            let Some(progress) = self.node.progress(id).filter(|_| is_leader) else { return false };
            if has_caught_up(progress, *caught_up_at) {
                (follower.is_catching_up, follower.needed_snapshot) = (false, false);
            }
            let timeouts = if follower.is_catching_up { catch_up_timeouts } else { 1 };
            progress.state == ProgressState::Snapshot
                || now - follower.responded_at < timeouts * timeout
        });
        *caught_up_at = self.applied;
        let is_catching_up = |id| by_id.get(&id).is_some_and(|follower| follower.is_catching_up);
        self.node.mut_store().retain_chunks(is_catching_up);
        self.compact_log();
    }

    /// Drops the applied entries that neither followers nor BackupWriter need, or that exceed the
    /// limits.
    pub(super) fn compact_log(&mut self) {
        if self.batches.installing.is_some() {
            return;
        }

        let progress =
            self.replication.followers.by_id.keys().filter_map(|&id| self.node.progress(id));
        let replicated = progress.map(|peer| peer.matched.max(peer.pending_snapshot)).min();
        let replicated = replicated.unwrap_or(u64::MAX);
        let retention = &self.replication.retention;
        let keep = if self.has_peers() { retention.catch_up_entries } else { 0 };
        let archived = retention.backup_from.map_or(u64::MAX, |from| from.0.saturating_sub(1));
        let uploaded = if self.is_leader() { archived } else { u64::MAX };
        let log = self.node.mut_store();
        log.compact(Index(self.applied.0.saturating_sub(keep).min(archived).min(replicated)));
        log.evict(self.applied.min(Index(uploaded)), retention.limits.reduced_memory_bytes);
        log.evict(self.applied, retention.limits.memory_bytes);
        log.compact_evicted(Index(replicated), retention.limits.wal_bytes);
    }

    /// Requests the next chunk of the WAL for each follower that needs one.
    pub(super) fn supply_followers(&mut self) {
        if !self.is_leader() {
            return;
        }
        let log = self.node.store();
        for (&id, follower) in &mut self.replication.followers.by_id {
            let Some(progress) = self.node.progress(id) else { continue };
            let next = Index(progress.next_idx);
            if next > log.offset() {
                continue;
            }
            follower.is_catching_up = true;
            let Some(range) = log.evicted_range(next) else {
                follower.needed_snapshot = true;
                continue;
            };
            // Two chunks are kept in flight, which fits the peer's send buffer. If both are lost,
            // it takes a third for the follower to report the loss.
            let is_overdue = self.now - follower.read_at >= self.config.election_ticks as u64;
            let is_due = log.chunk_of(id).is_none_or(|chunk| {
                let is_acknowledged = progress.matched + 1 >= *chunk.start();
                let is_streaming = progress.state == ProgressState::Replicate;
                !chunk.contains(&next.0) && (is_acknowledged || is_overdue || !is_streaming)
            });
            if is_due && !follower.is_reading && progress.state != ProgressState::Snapshot {
                (follower.is_reading, follower.read_at) = (true, self.now);
                self.effects.push(RaftEffect::ReadWal { peer: MemberId(id), range });
            }
        }
    }

    /// Sends a follower the entries that were read for it. If there are none, the WAL is unreadable
    /// or has been released, and the follower needs a snapshot.
    pub(super) fn wal_read(&mut self, peer: MemberId, entries: Vec<Entry>) {
        let Some(follower) = self.replication.followers.by_id.get_mut(&peer.0) else { return };
        follower.is_reading = false;
        if entries.is_empty() {
            self.node.mut_store().compact_evicted(Index(u64::MAX), 0);
        } else if self.is_leader() && self.node.progress(peer.0).is_some() {
            self.node.mut_store().set_chunk(peer.0, entries);
            self.node.send_append(peer.0);
        }
    }

    /// Returns the first entry that followers may need. The WAL must keep it and all later ones.
    pub fn retained_from(&self) -> Option<Index> {
        let is_needed =
            self.replication.followers.by_id.values().any(|follower| follower.is_catching_up)
                || self.node.store().has_evicted();
        is_needed.then(|| Index(self.node.first_index()))
    }

    /// Returns whether a peer responds, lacks entries that the log no longer has, and is not held back
    /// after a failed upload.
    pub(super) fn awaits_snapshot(&self, peer: MemberId) -> bool {
        self.silent_ticks(peer).is_some_and(|ticks| ticks < self.config.election_ticks as u64)
            && self.node.progress(peer.0).is_some_and(|it| it.next_idx < self.node.first_index())
            && !self.node.store().is_held_back(peer.0)
    }

    /// Returns whether this member is the leader and is bringing `peer` up to date by a snapshot.
    pub fn is_sending_snapshot_to(&self, peer: MemberId) -> bool {
        let Followers { by_id, caught_up_at } = &self.replication.followers;
        // A peer whose acknowledgment overtakes the end of the upload is probed once more, although
        // it lacks nothing.
        let needed = self.node.store().offset().max(*caught_up_at);
        let is_current = |progress: &Progress| match progress.state {
            ProgressState::Probe => progress.matched >= needed.0 && progress.next_idx > needed.0,
            _ => has_caught_up(progress, *caught_up_at),
        };
        by_id.get(&peer.0).is_some_and(|follower| {
            follower.needed_snapshot
                && !self.node.progress(peer.0).is_some_and(is_current)
                && self.now - follower.responded_at < self.config.election_ticks as u64
        })
    }

    /// Returns a mutable reference to the retention limits.
    pub fn retention_mut(&mut self) -> &mut RetentionLimits {
        &mut self.replication.retention.limits
    }
}
