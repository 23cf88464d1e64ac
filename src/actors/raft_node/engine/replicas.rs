//! Treats replicas, which are learners that stay learners, so that they cannot burden the voters.
//!
//! The leader sends only a few snapshots to them at a time, divides a fixed amount of unacknowledged
//! entries among them, and measures their lag. A replica gives up on a silent leader like a follower,
//! and so does any other learner.

use std::collections::{BTreeMap, VecDeque};

use raft::{
    ProgressState,
    eraftpb::{Message, MessageType},
};

use super::RaftEngine;
use crate::{
    types::{Index, MemberId},
    wire::heartbeat::LearnerProgress,
};

/// The number of replicas that receive a snapshot concurrently. With two, a slow one delays no other.
const SNAPSHOTS_MAX: usize = 2;
/// The election timeouts of silence after which a receiver no longer counts toward that number.
const STALLED_TIMEOUTS: u64 = 5;
/// The unacknowledged entries of all replicas, in bytes.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// The ticks for which commit indexes are kept. A lag beyond that is overestimated.
const COMMITS_MAX: usize = 1024;
/// The election timeouts after which a learner gives up on its leader: the longest that a follower waits.
const SILENT_TIMEOUTS_MAX: usize = 2;

/// What the leader knows about the replicas.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// The commit index at each of the last ticks.
    commits: VecDeque<Index>,
    /// The last tick whose committed entries each replica has applied.
    current_at: BTreeMap<MemberId, u64>,
    /// The tick at which each replica was last allowed a snapshot.
    admitted_at: BTreeMap<MemberId, u64>,
}

impl RaftEngine {
    /// Returns the ticks since a replica had applied every committed entry. `None` unless this member is
    /// the leader, and has seen that.
    pub fn replica_lag(&self, replica: MemberId) -> Option<u64> {
        self.replication.replicas.current_at.get(&replica).map(|at| self.now - at)
    }

    /// Called on every tick.
    pub(super) fn tick_replicas(&mut self) {
        let is_silent =
            self.node.election_elapsed() >= SILENT_TIMEOUTS_MAX * self.config.election_ticks;
        // A voter forgets its leader when it campaigns, which a learner never does.
        let is_learner = || self.membership.member(self.config.id).is_none_or(|own| own.learner);
        if is_silent && self.node.leader().is_some() && !self.is_leader() && is_learner() {
            self.node.step_down();
        }
        // A new leader's commit index is too low until it has committed an entry.
        if self.is_leader() && self.node.has_committed_in_term() {
            let commit = self.commit();
            let Replicas { commits, current_at, admitted_at } = &mut self.replication.replicas;
            commits.drain(..(commits.len() + 1).saturating_sub(COMMITS_MAX));
            commits.push_back(commit);
            current_at.retain(|&id, _| self.membership.member(id).is_some());
            admitted_at.retain(|&id, _| self.membership.member(id).is_some());
        } else {
            self.replication.replicas = Replicas::default();
        }
        self.admit_snapshots();
    }

    /// Lets the replicas that have waited longest receive a snapshot before the next tick.
    fn admit_snapshots(&mut self) {
        let is_receiving = |id: &MemberId| {
            self.node.progress(id.0).is_some_and(|it| it.state == ProgressState::Snapshot)
        };
        let (receiving, mut waiting): (Vec<_>, Vec<_>) =
            self.membership.replicas().partition(is_receiving);
        waiting.retain(|&id| self.awaits_snapshot(id));
        let patience = STALLED_TIMEOUTS * self.config.election_ticks as u64;
        let is_active = |id: &&MemberId| self.silent_ticks(**id).is_some_and(|it| it < patience);
        let active = receiving.iter().filter(is_active).count();
        let admitted_at = &mut self.replication.replicas.admitted_at;
        admitted_at.extend(receiving.iter().map(|&id| (id, self.now)));
        waiting.sort_by_key(|id| admitted_at.get(id).copied());
        waiting.truncate(SNAPSHOTS_MAX.saturating_sub(active));
        self.node.mut_store().admit_replicas(waiting.iter().map(|id| id.0).collect());
    }

    /// Records the progress in a replica's heartbeat response.
    pub(super) fn note_replica_response(&mut self, message: &Message) {
        let from = MemberId(message.from);
        let Some(progress) = LearnerProgress::decode(message, true) else { return };
        if message.term != self.node.term() || !self.membership.is_replica(from) {
            return;
        }
        let Replicas { commits, current_at, .. } = &mut self.replication.replicas;
        let applied = commits.partition_point(|commit| commit.0 <= progress.applied.0);
        if applied > 0 {
            current_at.insert(from, self.now - (commits.len() - applied) as u64);
        }
    }

    /// Drops the heartbeats to replicas after the first `queued` messages. A read needs only voters.
    pub(super) fn spare_replicas_a_read(&mut self, queued: usize) {
        self.node.take_queued(queued, |message| {
            message.get_msg_type() == MessageType::MsgHeartbeat
                && self.membership.is_replica(MemberId(message.to))
        });
    }

    /// Limits the bytes in flight to the recipients of `messages`.
    pub(super) fn limit_in_flight(&mut self, messages: &[Message]) {
        for append in messages.iter().filter(|message| !message.entries.is_empty()) {
            let bytes = append.entries.iter().map(|entry| entry.data.len()).sum();
            if self.membership.is_replica(MemberId(append.to)) {
                let share = IN_FLIGHT_BYTES_MAX / self.membership.replicas().count().max(2);
                self.node.limit_appends_to(append.to, share / usize::max(bytes, 1));
            } else {
                self.node.limit_large_appends(append.to, bytes);
            }
        }
    }
}
