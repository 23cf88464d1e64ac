//! Tracks whether this member can write to its WAL, and moves leadership away if another member is
//! better off.
//!
//! Heartbeats do not wait for the disk, so slow disks alone cause no election. Each heartbeat
//! response reports the latency of the follower's disk, and each heartbeat that of the fastest
//! quorum. A disk counts as bad only in comparison with those.

use std::{collections::BTreeMap, mem};

use raft::eraftpb::{Message, MessageType};

use super::{DiskFault, Notice, RaftEffect, RaftEngine};
use crate::{types::MemberId, wire::heartbeat::DiskLatency};

/// The minimum number of election timeouts between two attempts to step aside.
const STEP_ASIDE_TIMEOUTS: u64 = 10;

/// The health of this member's disk, compared with that of the others. Latencies are in ticks.
#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    /// The fault that has been reported from outside the engine.
    fault: Option<DiskFault>,
    /// The number of ticks for which a batch has been pending and none has become durable.
    stalled_ticks: u64,
    /// The number of ticks that the last write took.
    last_write_ticks: u64,
    /// The latency that each follower has last reported to this member.
    peer_latencies: BTreeMap<MemberId, u64>,
    /// The latency of the slowest disk in the fastest quorum, according to the leader.
    quorum_latency: u64,
    /// For each voter that is doing better, the number of consecutive ticks for which it has.
    better_ticks: BTreeMap<MemberId, u64>,
    /// The tick of the last attempt to step aside.
    stepped_aside_at: Option<u64>,
}

impl DiskHealth {
    /// Records that a batch has become durable.
    pub(super) fn persisted(&mut self) {
        self.last_write_ticks = mem::take(&mut self.stalled_ticks);
        self.better_ticks.clear();
    }

    /// Returns the duration of the last write, or of the current one if that is longer.
    pub(super) fn latency(&self) -> u64 {
        self.stalled_ticks.max(self.last_write_ticks)
    }

    fn latency_of(&self, peer: MemberId) -> u64 {
        self.peer_latencies.get(&peer).copied().unwrap_or(0)
    }
}

impl RaftEngine {
    /// Records a fault that the engine cannot measure itself, or that there is none.
    pub fn set_disk_fault(&mut self, fault: Option<DiskFault>) {
        self.disk.fault = fault;
    }

    /// Returns why clients should use another member, if they should. The only voter has nowhere to
    /// send them, unless its writes would be lost.
    ///
    /// Moving all watches is expensive, so a stall counts only after a third of the request
    /// timeout. If the other disks are slow too, it counts once requests time out.
    pub fn unwritable(&self) -> Option<DiskFault> {
        let timeout = self.config.proposal_ticks;
        let fault = self.disk_fault((2 * self.disk.quorum_latency).clamp(timeout / 3, timeout))?;
        let has_other_voters = self.membership.voters().any(|id| id != self.config.id);
        (has_other_voters || fault == DiskFault::Detached).then_some(fault)
    }

    fn disk_fault(&self, stalled_ticks_max: u64) -> Option<DiskFault> {
        let is_stalled = self.disk.stalled_ticks > stalled_ticks_max;
        self.disk.fault.or(is_stalled.then_some(DiskFault::Stalled))
    }

    /// Returns whether a follower's disk is clearly slower than those of a quorum.
    pub(super) fn has_slow_disk(&self, peer: MemberId) -> bool {
        self.disk.latency_of(peer) > (2 * self.disk.quorum_latency).max(self.silence_max())
    }

    /// Returns the number of ticks for which a healthy follower may be silent.
    fn silence_max(&self) -> u64 {
        (self.config.election_ticks as u64 / 4).max(2)
    }

    /// Records the latency in a heartbeat or its response.
    pub(super) fn note_latency(&mut self, message: &Message) {
        match DiskLatency::decode(message) {
            Some(DiskLatency::Quorum(ticks)) => self.disk.quorum_latency = ticks,
            Some(DiskLatency::Sender(ticks)) => {
                self.disk.peer_latencies.insert(MemberId(message.from), ticks);
            }
            None => {}
        }
    }

    /// Measures a stall, and transfers leadership if the disk is bad. Called on every tick.
    pub(super) fn check_disk(&mut self) {
        let is_writing = self.is_writing();
        self.disk.stalled_ticks = if is_writing { self.disk.stalled_ticks + 1 } else { 0 };
        self.disk.peer_latencies.retain(|&id, _| self.membership.member(id).is_some());
        if self.is_leader() {
            self.disk.quorum_latency = self.quorum_latency();
        }
        if !is_writing {
            // Otherwise, one slow write would block a learner's promotion while the cluster is idle.
            if !self.node.is_voter() {
                self.disk.last_write_ticks = self.disk.last_write_ticks.saturating_sub(1);
            }
            return self.disk.better_ticks.clear();
        }
        let successor = self.better_voter();
        let timeout = self.config.election_ticks as u64;
        let is_too_soon = self
            .disk
            .stepped_aside_at
            .is_some_and(|at| self.now - at < STEP_ASIDE_TIMEOUTS * timeout);
        if let Some((to, fault)) = successor.zip(self.disk_fault(timeout / 2))
            && !is_too_soon
            && self.node.transferee().is_none()
        {
            self.disk.stepped_aside_at = Some(self.now);
            self.transfer_after_fault(to, Notice::SteppingAside { to, fault });
        }
    }

    /// Returns the latency of the slowest disk in the fastest quorum of responsive voters, or 0 if
    /// there is no such quorum.
    fn quorum_latency(&self) -> u64 {
        let latency = |id| match self.silent_ticks(id) {
            _ if id == self.config.id => Some(self.disk.latency()),
            silence => silence.map(|_| self.disk.latency_of(id)),
        };
        let mut latencies: Vec<u64> = self.membership.voters().filter_map(latency).collect();
        latencies.sort_unstable();
        latencies.get(self.membership.voters().count() / 2).copied().unwrap_or(0)
    }

    /// Updates the comparison with the other voters. Returns the most up-to-date of those that are
    /// clearly better, if they are a quorum: this member cannot persist its own vote.
    fn better_voter(&mut self) -> Option<MemberId> {
        let (timeout, silence_max) = (self.config.election_ticks as u64, self.silence_max());
        let pending = self.node.last_index().min(self.node.persisted() + 1);
        let latency_end = (self.disk.stalled_ticks / 2).max(silence_max);
        let matched: BTreeMap<MemberId, u64> = self.matched().map(|(id, at)| (id, at.0)).collect();
        let is_ahead = |id: &MemberId| matched.get(id).is_some_and(|&matched| matched >= pending);
        // A voter that waits for a snapshot may never get one from this disk, but it can vote.
        let is_lasting = self.disk_fault(self.config.proposal_ticks).is_some();
        let better = self.membership.voters().filter(|id| {
            (is_ahead(id) || (is_lasting && self.is_sending_snapshot_to(*id)))
                && self.silent_ticks(*id).is_some_and(|ticks| ticks <= silence_max)
                && self.disk.latency_of(*id) < latency_end
        });
        let better = better.map(|id| (id, self.disk.better_ticks.get(&id).unwrap_or(&0) + 1));
        self.disk.better_ticks = better.collect();
        // An equally slow disk also gets ahead at times, but only for one burst of responses.
        let ticks_min = (self.disk.stalled_ticks / 2).min(timeout).max(silence_max + 1);
        let healthy = self.disk.better_ticks.iter().filter(|&(_, &ticks)| ticks >= ticks_min);
        let is_quorum = healthy.clone().count() > self.membership.voters().count() / 2;
        healthy
            .map(|(&id, _)| id)
            .filter(is_ahead)
            .max_by_key(|id| matched[id])
            .filter(|_| is_quorum)
    }

    /// Adds the latencies to the queued heartbeats, and sends the messages that need not wait for a
    /// Ready. `may_append` is false while WalWriter's queue is full.
    ///
    /// A follower's heartbeat responses and read requests promise nothing about its log. A leader
    /// continues so that it can find a successor. If a quorum has better disks but no transfer has
    /// begun after an election timeout, it falls silent and the others elect a new leader.
    pub(super) fn send_without_ready(&mut self, may_append: bool) {
        use MessageType::{
            MsgAppend, MsgHeartbeat, MsgHeartbeatResponse, MsgReadIndex, MsgReadIndexResp,
            MsgTimeoutNow,
        };
        for message in self.node.queued_from(0) {
            DiskLatency::Quorum(self.disk.quorum_latency).encode(message);
            DiskLatency::Sender(self.disk.latency()).encode(message);
        }
        // As in `take_ready`, the vote and the commit of a membership change must be durable first.
        let (stored, term) = (self.node.store().hard_state(), self.node.term());
        if (stored.term, stored.vote) != (term, self.node.vote())
            || self.batches.hold_messages_until.is_some()
        {
            return;
        }
        let stalled_max = (2 * self.disk.quorum_latency).max(self.config.election_ticks as u64);
        let is_leading = self.is_leader()
            && !may_append
            && !self.node.has_pending_change()
            && ((1..=stalled_max).contains(&self.disk.stalled_ticks)
                || self.node.transferee().is_some());
        let messages = self.node.take_queued(0, |message| match message.get_msg_type() {
            MsgHeartbeatResponse | MsgReadIndex => true,
            MsgAppend | MsgHeartbeat | MsgReadIndexResp | MsgTimeoutNow => {
                is_leading && message.term == term
            }
            _ => false,
        });
        if !messages.is_empty() {
            self.effects.push(RaftEffect::Send(messages));
        }
    }

    /// Drops the heartbeat responses that follow the first `queued` messages during a long stall.
    /// The leader answers each with an append, whose response would wait for the disk.
    pub(super) fn drop_stalled_responses(&mut self, queued: usize) {
        if self.disk.stalled_ticks > self.config.proposal_ticks {
            let is_response =
                |message: &Message| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            self.node.take_queued(queued, is_response);
        }
    }
}
