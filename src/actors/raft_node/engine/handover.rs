//! Transfers leadership to another voter.
//!
//! Only the leader knows the remaining TTLs of leases. It appends them as checkpoints before the
//! transfer, which then waits until the successor has these entries too.
//!
//! A Store that is stuck shows only once it has work. A leader that may choose its successor
//! therefore appends an empty entry, and takes a voter that has applied it.

use bytes::Bytes;
use raft::eraftpb::Entry;

use super::{
    super::conf_change::{entry_of, membership_change},
    RaftEffect, RaftEngine, Transfer,
};
use crate::{
    command::MemberChange,
    types::{Index, MemberId, Term},
};

/// The entry that a successor should have applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct SuccessorProbe {
    term: Term,
    index: Index,
    /// The tick at which the leader stops waiting for that.
    deadline: u64,
}

impl RaftEngine {
    /// Starts a transfer to this voter, or to one whose Store works.
    pub(super) fn transfer(&mut self, to: Option<MemberId>) {
        if !self.is_leader() {
            return;
        }
        let has_choice = to.is_none() && self.membership.voters().count() > 2;
        if !has_choice || self.node.transferee().is_some() {
            return self.begin_transfer(to);
        }
        if self.requests.successor_probe.is_none() {
            self.node.propose(vec![Entry::default()]); // if it does not fit, the last entry serves
            let deadline = self.now + self.probe_ticks();
            self.requests.successor_probe =
                Some(SuccessorProbe { term: self.term(), index: self.last_index(), deadline });
        }
    }

    fn probe_ticks(&self) -> u64 {
        (self.config.election_ticks as u64 / 3).max(2)
    }

    /// Begins the transfer once a voter has applied the probe, or at its deadline. Called in every turn.
    pub(super) fn check_successor_probe(&mut self) {
        let Some(probe) = self.requests.successor_probe else { return };
        let has_applied = |id| self.applied_by(id) >= Some(probe.index);
        if !self.is_leader() || self.term() != probe.term {
            self.requests.successor_probe = None;
        } else if self.now >= probe.deadline || self.membership.voters().any(has_applied) {
            self.begin_transfer(None);
        }
    }

    /// Starts a transfer to this voter, or to the responsive one that has applied the most.
    fn begin_transfer(&mut self, to: Option<MemberId>) {
        self.requests.successor_probe = None;
        let is_voter = |id| self.membership.member(MemberId(id)).is_some_and(|it| !it.learner);
        let others =
            self.node.peers().filter(|&(id, _)| is_voter(id) && to.is_none_or(|to| to.0 == id));
        let furthest = others.max_by_key(|&(id, progress)| {
            let id = MemberId(id);
            let responds = self.silent_ticks(id).is_some_and(|ticks| ticks <= self.probe_ticks());
            (responds, !self.is_peer_stalled(id), self.applied_by(id), progress.matched, id)
        });
        let Some((to, _)) = furthest else { return };
        if self.node.transferee().is_some() {
            return self.node.transfer_leader(to); // the checkpoints are in the log already
        }
        if self.is_store_stalled() {
            return self.node.transfer_leader(to); // the successor gives the leases more time
        }
        let transfer = Transfer { term: self.term(), to: MemberId(to) };
        self.effects.push(RaftEffect::CheckpointLeases(transfer));
    }

    /// Starts a transfer if a proposal removes this leader, and returns whether it does. Such a
    /// proposal is left to the successor: if this member committed it and then stopped, the others
    /// might never learn that they no longer need its vote.
    pub(super) fn transfer_before_removal(&mut self, proposal: &[u8]) -> bool {
        let own = self.config.id;
        let removes_leader = matches!(membership_change(proposal), Some(MemberChange::Remove { id }) if id == own)
            && self.membership.voters().any(|id| id != own);
        if removes_leader && self.now >= self.requests.next_removal_transfer {
            // A transfer that fails holds up writes for an election timeout. They proceed in between.
            self.requests.next_removal_transfer =
                self.now + 3 * self.config.election_ticks as u64 / 2;
            self.transfer(None);
        }
        removes_leader
    }

    /// Appends the checkpoints for a transfer, and begins it.
    pub(super) fn hand_over(&mut self, transfer: Transfer, checkpoints: Vec<Bytes>) {
        if !self.is_leader() || self.term() != transfer.term {
            return;
        }
        if !checkpoints.is_empty() {
            // If they do not fit, the successor gives the leases more time.
            self.node.propose(checkpoints.into_iter().map(|data| entry_of(data, false)).collect());
        }
        self.node.transfer_leader(transfer.to.0);
    }

    /// Returns the entries after `index`, or `None` if some are not in memory.
    pub fn entries_after(&self, index: Index) -> Option<Vec<Entry>> {
        self.node.entries_after(index.0)
    }

    /// Repeats the request to campaign, which the successor drops while it is writing to its disk.
    /// Otherwise, proposals would wait until the transfer times out. Called on every tick.
    pub(super) fn remind_successor(&mut self) {
        if let Some(to) = self.node.transferee()
            && self.node.progress(to).is_some_and(|it| it.matched == self.node.last_index())
        {
            self.node.send_timeout_now(to);
        }
    }
}
