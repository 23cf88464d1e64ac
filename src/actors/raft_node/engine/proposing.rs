//! Routes proposals to the log: the leader appends them, and other members forward them to the
//! leader.

use std::mem;

use raft::eraftpb::Entry;

use super::{
    super::conf_change::{entry_of, membership_change},
    ProposeError, RaftEffect, RaftEngine,
};
use crate::{
    command::{MemberChange, ProposalId, version_to_check},
    types::Version,
    wire::{CheckedForward, ForwardRejected},
};

/// The size limit for the proposals in one forwarded message, in bytes.
const FORWARD_BYTES: usize = 1 << 20;

impl RaftEngine {
    pub(super) fn propose_waiting(&mut self) {
        if self.requests.proposals.any_waiting() && !self.is_backlog_full() {
            self.send_waiting();
        }
    }

    /// Lets v2 refreshes pass a full backlog. They would otherwise time out, and their keys expire.
    /// Called on every tick.
    pub(super) fn propose_refreshes(&mut self) {
        if self.is_backlog_full() && (!self.is_leader() || self.has_room_for_refreshes()) {
            let others = self.requests.proposals.take_all_but_refreshes();
            self.send_waiting();
            self.requests.proposals.put_back(others);
        }
    }

    fn send_waiting(&mut self) {
        let Some(leader) = self.leader() else { return };
        if leader != self.config.id {
            while let Some(forward) =
                self.requests.proposals.forward(self.term(), self.now, FORWARD_BYTES)
            {
                self.effects.push(RaftEffect::Forward { to: leader, forward });
            }
            return;
        }
        if !self.is_leader() || self.node.transferee().is_some() {
            return; // they wait until the leadership transfer ends
        }
        let (mut ids, mut entries, mut later) = (Vec::new(), Vec::new(), Vec::new());
        for (id, pending) in self.requests.proposals.take_waiting(self.term()) {
            if pending.members && (self.node.has_pending_change() || !entries.is_empty()) {
                later.push(id); // one membership change at a time, in a batch of its own
                continue;
            }
            if pending.members && self.transfer_before_removal(&pending.data) {
                later.push(id);
                continue;
            }
            let is_too_early = pending.members && self.promotes_too_early(&pending.data);
            let unsupported = self.missing_version(&pending.data).map(ProposeError::Unsupported);
            if let Some(error) =
                unsupported.or(is_too_early.then_some(ProposeError::LearnerNotReady))
            {
                self.requests.proposals.settle(id);
                self.effects.push(RaftEffect::Reject(id, error));
                continue;
            }
            ids.push(id);
            entries.push(entry_of(pending.data, pending.members));
            if pending.members {
                self.append(mem::take(&mut entries), &mem::take(&mut ids));
            }
        }
        self.append(entries, &ids);
        self.requests.proposals.put_back(later);
    }

    /// Returns the version that a proposal requires, if another member is not known to run it. A
    /// replica holds nothing up: one that is too old exits, and names the release that it needs.
    pub(super) fn missing_version(&self, proposal: &[u8]) -> Option<Version> {
        let required = version_to_check(proposal)?;
        let members = self.membership.members().iter();
        let mut peers = members.filter(|it| it.id != self.config.id && !it.is_replica());
        let is_supported = peers.all(|peer| {
            self.peer_versions.get(&peer.id).is_some_and(|&version| version >= required)
        });
        (!is_supported).then_some(required)
    }

    /// Returns whether a proposal promotes a learner that has less than 90% of the log, as in etcd,
    /// or a replica. Whether the member is actually a learner is checked when the change is applied.
    fn promotes_too_early(&self, proposal: &[u8]) -> bool {
        let Some(MemberChange::Promote { id }) = membership_change(proposal) else { return false };
        let is_learner = self.membership.learners().any(|learner| learner == id);
        is_learner && (self.membership.is_replica(id) || !self.has_most_of_log(id))
    }

    /// Handles proposals that the leader rejected.
    pub(super) fn rejected(&mut self, rejection: &ForwardRejected) {
        for (id, pending) in self.requests.proposals.rejected(rejection) {
            let promotion = pending.members
                && matches!(membership_change(&pending.data), Some(MemberChange::Promote { .. }));
            // A rejection carries no reason, so report the most likely one.
            let error = match version_to_check(&pending.data) {
                Some(version) => ProposeError::Unsupported(version),
                None if promotion => ProposeError::LearnerNotReady,
                None => ProposeError::TooManyRequests,
            };
            self.effects.push(RaftEffect::Reject(id, error));
        }
    }

    /// Appends the leader's own proposals to the log.
    fn append(&mut self, entries: Vec<Entry>, ids: &[ProposalId]) {
        if entries.is_empty() {
            return;
        }
        let (term, now) = (self.term(), self.now);
        if self.node.propose(entries) {
            for &id in ids {
                self.requests.proposals.sent(id, term, now);
            }
        } else {
            for &id in ids {
                self.requests.proposals.settle(id);
                self.effects.push(RaftEffect::Reject(id, ProposeError::TooManyRequests));
            }
        }
    }

    /// Appends a peer's proposals if this member is the leader of the term that the peer expects.
    /// The peer resends those that are dropped: all during a leadership transfer, a membership
    /// change while another is pending, and the removal of this leader.
    pub(super) fn forwarded(&mut self, checked: CheckedForward) {
        if !self.is_leader() || self.node.transferee().is_some() {
            return;
        }
        let (term, from) = (self.term(), checked.from());
        let mut new = self.requests.forwarded.take(checked, term);
        let mut rejected = Vec::new();
        new.retain(|proposal| {
            let is_too_early = proposal.members && self.promotes_too_early(&proposal.data);
            let is_rejected = is_too_early || self.missing_version(&proposal.data).is_some();
            rejected.extend(is_rejected.then_some(proposal.id));
            !is_rejected
        });
        // A membership change is a batch of its own.
        for batch in new.chunk_by(|one, next| !one.members && !next.members) {
            if batch[0].members
                && (self.node.has_pending_change() || self.transfer_before_removal(&batch[0].data))
            {
                self.requests.forwarded.forget(from, batch[0].id);
                continue;
            }
            let entries = batch.iter().map(|it| entry_of(it.data.clone(), it.members));
            if !self.node.propose(entries.collect()) {
                rejected.extend(batch.iter().map(|proposal| proposal.id));
            }
        }
        if !rejected.is_empty() {
            rejected.sort_unstable();
            let rejection = ForwardRejected { term, ids: rejected };
            self.effects.push(RaftEffect::RejectForward { to: from, rejection });
        }
    }
}
