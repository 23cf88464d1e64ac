//! Tracks this member's pending proposals and the proposals forwarded by peers.
//!
//! A proposal enters the log in a term known to its proposer, which either appends it as the leader
//! of that term or forwards it to that leader. A leader of any other term drops it. Once an entry
//! of a later term is committed, uncommitted proposals from earlier terms can never commit, so they
//! can be proposed again without being applied twice. Within a term, the leader deduplicates
//! proposals.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    actors::ascending_map::AscendingMap,
    command::{Command, Proposal, ProposalId},
    types::{MemberId, Term},
    wire::{CheckedForward, Forward, ForwardRejected, ForwardedProposal},
};

/// A pending proposal of this member.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub data: Bytes,
    pub members: bool,
    /// The tick at which it arrived.
    since: u64,
    /// Term and tick in which it was appended or forwarded. `None` while it waits for a leader.
    sent: Option<(Term, u64)>,
    /// Whether it is a v2 refresh, once that has been needed.
    is_refresh: Option<bool>,
}

impl Pending {
    /// Returns whether it may be sent in `term`. A proposal sent in an earlier term may not,
    /// because it may be in a log and still commit.
    fn may_be_sent_in(&self, term: Term) -> bool {
        self.sent.is_none_or(|(sent, _)| sent == term)
    }
}

/// Returns whether an encoded proposal is a v2 refresh.
pub(super) fn is_refresh(encoded: &Bytes) -> bool {
    /// A refresh has no value, so larger proposals need no decoding.
    const BYTES_MAX: usize = 4 << 10;
    encoded.len() <= BYTES_MAX
        && Proposal::decode(encoded).is_ok_and(
            |proposal| matches!(proposal.command, Command::V2(command) if command.op.is_refresh()),
        )
}

/// The pending proposals of this member.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    pending: AscendingMap<ProposalId, Pending>,
    /// Proposals to append or forward.
    waiting: AscendingMap<ProposalId, ()>,
    bytes: u64,
    committed_term: Term,
    /// The id of the last proposal that was added.
    newest: ProposalId,
}

/// A proposal that was not applied in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AbandonedProposal {
    /// It is in no log, and never will be.
    NeverProposed(ProposalId),
    /// It may be in a log, and be applied later.
    Unknown(ProposalId),
}

impl Proposals {
    /// Adds a proposal. Returns false if more than `max` bytes would be pending.
    pub fn add(&mut self, id: ProposalId, data: Bytes, members: bool, now: u64, max: u64) -> bool {
        assert!(id > self.newest, "proposal {} after {}", id.0, self.newest.0);
        if self.bytes > 0 && self.bytes + data.len() as u64 > max {
            return false;
        }
        self.newest = id;
        self.bytes += data.len() as u64;
        self.pending
            .insert(id, Pending { data, members, since: now, sent: None, is_refresh: None });
        self.waiting.insert(id, ());
        true
    }

    /// Returns whether no proposal is pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether there are proposals to append or forward.
    pub fn any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Takes the proposals to append, in order. [`Self::put_back`] returns those that must wait.
    pub fn take_waiting(&mut self, term: Term) -> Vec<(ProposalId, Pending)> {
        let ids = std::mem::take(&mut self.waiting).into_iter().map(|(id, ())| id);
        let pending = ids.filter_map(|id| Some((id, self.pending.get(id)?)));
        let unsuspended = pending.filter(|(_, pending)| pending.may_be_sent_in(term));
        unsuspended.map(|(id, pending)| (id, pending.clone())).collect()
    }

    /// Takes the waiting proposals that are not v2 refreshes, for [`Self::put_back`].
    pub fn take_all_but_refreshes(&mut self) -> Vec<ProposalId> {
        let mut others = Vec::new();
        for (id, ()) in std::mem::take(&mut self.waiting) {
            let Some(pending) = self.pending.get_mut(id) else { continue };
            if *pending.is_refresh.get_or_insert_with(|| is_refresh(&pending.data)) {
                self.waiting.insert(id, ());
            } else {
                others.push(id);
            }
        }
        others
    }

    /// Requeues proposals that cannot be appended yet.
    pub fn put_back(&mut self, ids: impl IntoIterator<Item = ProposalId>) {
        self.waiting.extend(ids.into_iter().map(|id| (id, ())));
    }

    /// Records that a proposal was appended in `term`.
    pub fn sent(&mut self, id: ProposalId, term: Term, now: u64) {
        if let Some(pending) = self.pending.get_mut(id) {
            pending.sent = Some((term, now));
        }
    }

    /// Returns the waiting proposals, up to about `max` bytes, as a message to the leader of
    /// `term`. `None` if there are none.
    pub fn forward(&mut self, term: Term, now: u64, max: usize) -> Option<Forward> {
        self.suspend_resends(term);
        let oldest = self.oldest();
        let mut proposals = Vec::new();
        let mut bytes = 0;
        while let Some((id, ())) = self.waiting.first() {
            let Some(pending) = self.pending.get_mut(id) else {
                self.waiting.pop_first();
                continue;
            };
            bytes += pending.data.len();
            if bytes > max && !proposals.is_empty() {
                break;
            }
            pending.sent = Some((term, now));
            let (members, data) = (pending.members, pending.data.clone());
            proposals.push(ForwardedProposal { id, members, data });
            self.waiting.pop_first();
        }
        if proposals.is_empty() {
            return None;
        }
        Some(Forward { term, oldest, proposals })
    }

    /// Resends proposals that were forwarded in `term` and are still unapplied after `timeout`
    /// ticks, in case a message was lost.
    pub fn resend(&mut self, term: Term, now: u64, timeout: u64) {
        for (id, pending) in self.pending.iter_mut() {
            if pending.sent.is_some_and(|(sent, at)| sent == term && now - at >= timeout) {
                pending.sent = Some((term, now)); // not queued twice
                self.waiting.insert(id, ());
            }
        }
    }

    /// Stops resending the proposals that [`Pending::may_be_sent_in`] excludes. [`Self::committed`]
    /// requeues those that were not in the log.
    fn suspend_resends(&mut self, term: Term) {
        let pending = &self.pending;
        self.waiting.retain(|id, ()| pending.get(id).is_none_or(|it| it.may_be_sent_in(term)));
    }

    fn oldest(&self) -> ProposalId {
        self.pending.first().map_or(ProposalId(self.newest.0 + 1), |(id, _)| id)
    }

    /// Handles a committed entry. `own` is this member's proposal in it, if any.
    pub fn committed(&mut self, term: Term, own: Option<ProposalId>) {
        if let Some(id) = own {
            self.settle(id);
        }
        if term > self.committed_term {
            self.committed_term = term;
            for (id, pending) in self.pending.iter_mut() {
                if pending.sent.is_some_and(|(sent, _)| sent < term) {
                    pending.sent = None;
                    self.waiting.insert(id, ());
                }
            }
        }
    }

    /// Removes and returns the proposals that the leader of `rejection.term` rejected.
    pub fn rejected(&mut self, rejection: &ForwardRejected) -> Vec<(ProposalId, Pending)> {
        let mut rejected = Vec::new();
        for &id in &rejection.ids {
            let sent = self.pending.get(id).and_then(|pending| pending.sent);
            if sent.is_some_and(|(term, _)| term == rejection.term) {
                rejected.extend(self.settle(id).map(|pending| (id, pending)));
            }
        }
        rejected
    }

    /// Removes a proposal. Its id may remain in `waiting`, where it is ignored.
    pub fn settle(&mut self, id: ProposalId) -> Option<Pending> {
        let pending = self.pending.remove(id)?;
        self.bytes -= pending.data.len() as u64;
        Some(pending)
    }

    /// Removes and returns the proposals that are older than `timeout` ticks.
    pub fn expire(&mut self, now: u64, timeout: u64) -> Vec<AbandonedProposal> {
        let mut abandoned = Vec::new();
        while let Some((id, pending)) = self.pending.first()
            && now - pending.since >= timeout
        {
            abandoned.push(match pending.sent {
                None => AbandonedProposal::NeverProposed(id),
                Some(_) => AbandonedProposal::Unknown(id),
            });
            self.settle(id);
        }
        abandoned
    }

    /// Removes and returns the proposals that may be among the entries replaced by an installed
    /// snapshot. Their outcome will never be known.
    pub fn skipped(&mut self) -> Vec<ProposalId> {
        let sent = self.pending.iter().filter(|(_, pending)| pending.sent.is_some());
        let skipped: Vec<ProposalId> = sent.map(|(id, _)| id).collect();
        for &id in &skipped {
            self.settle(id);
        }
        skipped
    }
}

/// Deduplicates forwarded proposals within the leader's term.
#[derive(Debug, Default)]
pub(super) struct ForwardDedup {
    term: Term,
    seen: BTreeMap<(MemberId, u64), SeenProposals>,
    /// The number of messages taken so far.
    messages: u64,
}

#[derive(Debug, Default)]
struct SeenProposals {
    /// All earlier ones are applied or have failed.
    oldest: ProposalId,
    /// The later IDs that have been seen.
    ids: BTreeSet<ProposalId>,
    /// The number of this run's latest message.
    last_message: u64,
}

/// The maximum number of runs of one member that are tracked. A run is forgotten only after this
/// many later ones have connected, when none of its messages can still be in flight.
const BOOTS_MAX: usize = 8;

impl ForwardDedup {
    /// Returns the proposals not seen before in the leader's `term`.
    pub fn take(&mut self, checked: CheckedForward, term: Term) -> Vec<ForwardedProposal> {
        let from = checked.from();
        let forward = checked.into_forward();
        if forward.term != term {
            return Vec::new();
        }
        if self.term != term {
            self.term = term;
            self.seen.clear();
        }
        let Forward { oldest, proposals, .. } = forward;
        let boot = oldest.boot();
        let runs = self.seen.range((from, 0)..=(from, u64::MAX));
        if runs.clone().count() >= BOOTS_MAX
            && !self.seen.contains_key(&(from, boot))
            && let Some((&earliest, _)) = runs.min_by_key(|(_, seen)| seen.last_message)
        {
            self.seen.remove(&earliest);
        }
        self.messages += 1;
        let seen = self.seen.entry((from, boot)).or_default();
        seen.last_message = self.messages;
        seen.oldest = seen.oldest.max(oldest);
        seen.ids = seen.ids.split_off(&seen.oldest);
        let mut new = Vec::with_capacity(proposals.len());
        for proposal in proposals {
            let id = proposal.id;
            if id.boot() == boot && id >= seen.oldest && seen.ids.insert(id) {
                new.push(proposal);
            }
        }
        new
    }

    /// Forgets a proposal that was not appended, so that it counts as new when it is resent.
    pub fn forget(&mut self, from: MemberId, id: ProposalId) {
        if let Some(seen) = self.seen.get_mut(&(from, id.boot())) {
            seen.ids.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests;
