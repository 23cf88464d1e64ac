//! Tracks whether this member can write to its WAL, and moves leadership away if it cannot.
//!
//! A follower responds to the leader only after its earlier batches are durable. One that keeps
//! responding, and has entries that the leader is still waiting to write, therefore has a better
//! disk. This needs no extra messages and also holds for release 0.1.0.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use super::{DiskFault, Notice, RaftEffect, RaftEngine};
use crate::types::MemberId;

/// The minimum number of election timeouts between two attempts to step aside.
const STEP_ASIDE_TIMEOUTS: u64 = 10;

/// The health of this member's disk, compared with that of its followers.
#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    is_full: bool,
    /// The number of ticks for which a batch has been pending and none has become durable.
    stalled_ticks: u64,
    /// For each voter that is doing better, the number of consecutive ticks for which it has.
    better_ticks: BTreeMap<MemberId, u64>,
    /// The tick of the last attempt to step aside.
    stepped_aside_at: Option<u64>,
}

impl DiskHealth {
    /// Records that a batch has become durable.
    pub(super) fn persisted(&mut self) {
        self.stalled_ticks = 0;
        self.better_ticks.clear();
    }
}

impl RaftEngine {
    /// Records whether WalWriter is waiting for disk space.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.disk.is_full = is_full;
    }

    /// Returns why clients should use another member, if they should. The only voter has nowhere to
    /// send them.
    ///
    /// Moving all watches is expensive, so a stall counts only after a third of the request
    /// timeout.
    pub fn unwritable(&self) -> Option<DiskFault> {
        let has_other_voters = || self.membership.voters().any(|id| id != self.config.id);
        self.disk_fault(self.config.proposal_ticks / 3).filter(|_| has_other_voters())
    }

    fn disk_fault(&self, stalled_ticks_max: u64) -> Option<DiskFault> {
        if self.disk.is_full {
            return Some(DiskFault::Full);
        }
        (self.disk.stalled_ticks > stalled_ticks_max).then_some(DiskFault::Stalled)
    }

    /// Measures a stall, and transfers leadership if the disk is bad. Called on every tick.
    pub(super) fn check_disk(&mut self) {
        if !self.is_writing() {
            return self.disk.persisted();
        }
        self.disk.stalled_ticks += 1;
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
            self.effects.push(RaftEffect::Notice(Notice::SteppingAside { to, fault }));
            self.node.transfer_leader(to.0);
        }
    }

    /// Updates the comparison with the other voters. Returns the most up-to-date of those that are
    /// clearly better, if they are a quorum: this member cannot persist its own vote.
    fn better_voter(&mut self) -> Option<MemberId> {
        let timeout = self.config.election_ticks as u64;
        let (pending, silence_max) =
            (self.node.last_index().min(self.node.persisted() + 1), (timeout / 4).max(2));
        let matched: BTreeMap<MemberId, u64> = self.matched().map(|(id, at)| (id, at.0)).collect();
        let better = self.membership.voters().filter(|id| {
            matched.get(id).is_some_and(|&matched| matched >= pending)
                && self.silent_ticks(*id).is_some_and(|ticks| ticks <= silence_max)
        });
        let better = better.map(|id| (id, self.disk.better_ticks.get(&id).unwrap_or(&0) + 1));
        self.disk.better_ticks = better.collect();
        // An equally slow disk also gets ahead at times, but only for one burst of responses.
        let ticks_min = (self.disk.stalled_ticks / 2).min(timeout).max(silence_max + 1);
        let healthy = self.disk.better_ticks.iter().filter(|&(_, &ticks)| ticks >= ticks_min);
        let is_quorum = healthy.clone().count() > self.membership.voters().count() / 2;
        healthy.map(|(&id, _)| id).max_by_key(|id| matched[id]).filter(|_| is_quorum)
    }

    /// Sends a leader's messages although WalWriter's queue is full, so that it can find a
    /// successor and transfer leadership. If that has not begun after an election timeout, the
    /// leader falls silent and the others elect a new one.
    pub(super) fn send_without_ready(&mut self) {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgReadIndexResp, MsgTimeoutNow};

        let is_wanted = (1..=self.config.election_ticks as u64).contains(&self.disk.stalled_ticks)
            || self.node.transferee().is_some();
        // As in `take_ready`, the vote and the commit of a membership change must be durable first.
        let stored = self.node.store().hard_state();
        let is_allowed = (stored.term, stored.vote) == (self.node.term(), self.node.vote())
            && self.batches.hold_messages_until.is_none()
            && !self.node.has_pending_change();
        if !(self.is_leader() && is_wanted && is_allowed) {
            return;
        }
        let term = self.node.term();
        let needs_no_disk = |message: &Message| {
            let kind = message.get_msg_type();
            matches!(kind, MsgAppend | MsgHeartbeat | MsgReadIndexResp | MsgTimeoutNow)
                && message.term == term
        };
        let messages = self.node.take_queued(0, needs_no_disk);
        if !messages.is_empty() {
            self.effects.push(RaftEffect::Send(messages));
        }
    }

    /// Drops the heartbeat responses that follow the first `queued` messages during a long stall.
    /// They would wait for the disk, so their number would grow with every read in the cluster.
    pub(super) fn drop_stalled_responses(&mut self, queued: usize) {
        if self.disk.stalled_ticks > self.config.proposal_ticks {
            let is_response =
                |message: &Message| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            self.node.take_queued(queued, is_response);
        }
    }
}
