//! Prevents the election of a leader that lacks committed entries, even if disks were rolled back.
//!
//! No member campaigns with, or votes for, a log that lacks an entry known to be committed. Without
//! a rollback this has no effect, because a quorum has every committed entry. If several disks were
//! rolled back, it keeps the cluster from continuing without acknowledged entries, as long as one
//! member knows of them. [`super::startup_guard`] adds restrictions after startup.

use callboard_common::cluster::Unavailable;
use raft::{
    CAMPAIGN_TRANSFER, StateRole,
    eraftpb::{Message, MessageType},
};

use super::{super::raft_core::LogEnd, Notice, RaftEffect, RaftEngine};
use crate::{
    types::{Index, MemberId, Term},
    wire::check::DropReason,
};

/// The number of consecutive skipped campaigns after which an error is logged.
const SKIPPED_ELECTIONS_MAX: u32 = 3;
/// The longest write that an election allows for, in election timeouts.
const SLOW_WRITE_TIMEOUTS_MAX: u64 = 4;

/// What a member knows to be committed anywhere in the cluster.
#[derive(Debug, Default)]
pub(super) struct ElectionLimits {
    /// The last entry that is known to be committed, here or elsewhere.
    committed: Index,
    /// A lower bound on the term of that entry.
    committed_term: Term,
    /// The commit index at which [`RaftEffect::Contradicts`] was reported.
    contradicted_at: Option<Index>,
    /// The commit index at the last tick, and the ticks for which this leader has failed to raise it.
    stalled_commit: (Index, u64),
    /// Consecutive election timeouts in which this member lacked a committed entry and a leader.
    skipped_elections: u32,
    /// The election timer does not run before this tick, unless there is a leader.
    awaits_votes_until: u64,
    /// The term and the first tick of the last campaign that a leader has requested.
    transfer_campaign: Option<(Term, u64)>,
    /// The last term that a leadership transfer has begun, as far as this member knows.
    transfer_term: Option<Term>,
    /// The last term in which this member has tried to transfer leadership because of a fault.
    fault_transfer: Option<Term>,
}

impl ElectionLimits {
    /// Returns whether a log with this last entry can contain all entries known to be committed.
    fn allows(&self, end: LogEnd) -> bool {
        end.index >= self.committed.0 && end.term >= self.committed_term.0
    }
}

impl RaftEngine {
    /// Learns from a message which entries are committed.
    pub(super) fn learn_committed(&mut self, message: &Message) {
        let (index, term) = match message.get_msg_type() {
            MessageType::MsgSnapshot => {
                let metadata = message.get_snapshot().get_metadata();
                (metadata.index, metadata.term)
            }
            MessageType::MsgReadIndexResp => (message.index, 0),
            _ => (message.commit, message.commit_term),
        };
        let limits = &mut self.elections.limits;
        let is_news = Index(index) > limits.committed || Term(term) > limits.committed_term;
        // A removed member may be part of another cluster by now.
        if is_news && !self.membership.removed().contains(&MemberId(message.from)) {
            limits.committed = limits.committed.max(Index(index));
            limits.committed_term = limits.committed_term.max(Term(term));
        }
    }

    /// Reports a leader whose entries conflict with locally committed ones. This member can never
    /// follow it: either the leader continued alone from a copy made when it had no peers, or the
    /// others continued without entries that they had acknowledged.
    pub(super) fn message_dropped(&mut self, message: &Message, reason: DropReason) {
        let from_leader =
            matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgSnapshot)
                && message.term >= self.node.term();
        let committed = self.commit();
        if reason == DropReason::Committed
            && from_leader
            && self.elections.limits.contradicted_at.replace(committed) != Some(committed)
        {
            let leader = MemberId(message.from);
            self.effects.push(RaftEffect::Contradicts { leader, committed });
        }
    }

    /// Measures for how long a leader has had entries without committing any. Called on every tick.
    pub(super) fn check_commit(&mut self) {
        let (commit, (before, ticks)) = (self.commit(), self.elections.limits.stalled_commit);
        let is_stalled = self.is_leader() && commit == before && commit < self.last_index();
        self.elections.limits.stalled_commit = (commit, if is_stalled { ticks + 1 } else { 0 });
    }

    /// Returns whether this leader has been unable to commit for an election timeout. It can remain
    /// the leader nevertheless, because followers respond to heartbeats without their disks.
    pub fn lacks_write_quorum(&self) -> bool {
        self.is_commit_stalled_for(self.config.election_ticks as u64)
    }

    /// Always false for a sole voter, because no other member could serve its clients.
    fn is_commit_stalled_for(&self, ticks: u64) -> bool {
        self.elections.limits.stalled_commit.1 > ticks && self.membership.voters().count() > 1
    }

    /// Returns why this member's log cannot make progress, if that is known.
    pub fn obstacle(&self) -> Option<Unavailable> {
        let limits = &self.elections.limits;
        if limits.contradicted_at == Some(self.commit()) {
            Some(Unavailable::ContradictsLeader)
        } else if limits.skipped_elections >= SKIPPED_ELECTIONS_MAX
            && self.leader().is_none()
            && !self.has_committed()
        {
            Some(Unavailable::LacksCommitted)
        } else {
            let is_stuck = self.is_commit_stalled_for(self.config.proposal_ticks);
            is_stuck.then_some(Unavailable::CannotCommit)
        }
    }

    /// Returns whether the crate may handle a message. Turns a vote request that must not be
    /// granted into one that the crate rejects, so that the response reports the commit index.
    pub(super) fn limit_vote(&self, message: &mut Message) -> bool {
        let is_vote = match message.get_msg_type() {
            MessageType::MsgRequestVote => true,
            MessageType::MsgRequestPreVote => false,
            // The leader has the whole log, and transfers leadership only to a member that matches.
            MessageType::MsgTimeoutNow => {
                return self.has_committed() && !self.elections.guard.is_waiting();
            }
            _ => return true,
        };
        let candidate = LogEnd { term: message.log_term, index: message.index };
        let may_have_voted = is_vote && self.elections.guard.may_have_voted_in(message.term);
        if !may_have_voted
            && self.elections.limits.allows(candidate)
            && self.elections.guard.allows(candidate)
        {
            return true;
        }
        (message.index, message.log_term) = (0, 0);
        self.node.log_end().term > 0 // with an empty log the crate would grant it
    }

    /// Makes the crate report its term to a candidate of an earlier one. The crate ignores such a vote
    /// request, but rejects such a pre-vote request. It relies on the campaigns of this member to
    /// spread the term, and a member that lacks committed entries or is not a voter has none.
    pub(super) fn reject_outdated_vote_request(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgRequestVote
            && message.term < self.node.term()
            && self.leader().is_none()
        {
            message.set_msg_type(MessageType::MsgRequestPreVote);
        }
    }

    /// Passes a message to the crate, which restarts the election timer for every higher term.
    /// Without pre-vote, a candidate with a short log and a fast clock could thereby keep the
    /// electable members from ever campaigning, so a rejected request leaves the timer running.
    pub(super) fn step_keeping_timer(&mut self, message: Message) {
        let is_vote = message.get_msg_type() == MessageType::MsgRequestVote;
        let may_disrupt = is_vote && !self.node.has_pre_vote() && !self.is_leader();
        let (candidate, elapsed) = (message.from, self.node.election_elapsed());
        let (kind, term) = (message.get_msg_type(), self.term());
        if is_vote && message.context == CAMPAIGN_TRANSFER {
            self.elections.limits.transfer_term = Some(Term(message.term));
        }
        self.step_node(message);
        if kind == MessageType::MsgTimeoutNow && self.term() > term {
            self.elections.limits.transfer_campaign = Some((self.term(), self.now));
            self.elections.limits.transfer_term = Some(self.term());
        }
        if may_disrupt && self.node.vote() != candidate {
            self.node.set_election_elapsed(elapsed);
        }
    }

    /// Makes a leader or candidate step down if it lacks a committed entry.
    pub(super) fn check_candidacy(&mut self) {
        if self.node.role() != StateRole::Follower && !self.has_committed() {
            self.node.step_down();
        }
    }

    /// Returns whether this member's log can have all entries that are known to be committed.
    fn has_committed(&self) -> bool {
        self.commit() >= self.elections.limits.committed
            || self.elections.limits.allows(self.node.log_end())
    }

    /// Returns whether this member's log is complete enough for it to become the leader.
    pub(super) fn may_campaign(&self) -> bool {
        self.has_committed() && self.elections.guard.allows(self.node.log_end())
    }

    /// Extends the election after this member's vote has become durable. The other voters may need
    /// as long for theirs, and a new term would make those worthless. The random part keeps two
    /// candidates from meeting again.
    pub(super) fn await_votes(&mut self) {
        let ticks_max = SLOW_WRITE_TIMEOUTS_MAX * self.config.election_ticks as u64;
        let ticks = self.disk.latency().saturating_sub(1).min(ticks_max);
        let extension = ticks + self.draw() % (2 * ticks + 1);
        self.elections.limits.awaits_votes_until = self.now + extension;
    }

    /// Returns whether an election is waiting for disks, so that it must not time out.
    pub(super) fn is_awaiting_votes(&mut self) -> bool {
        if self.node.leader().is_some() {
            self.elections.limits.awaits_votes_until = 0;
            return false;
        }
        self.batches.hold_messages_until.is_some()
            || self.now <= self.elections.limits.awaits_votes_until
            || self.is_awaiting_predecessor()
    }

    /// Returns whether this member is the successor in a transfer between the only two voters. It
    /// needs the old leader's vote, however slow that member's disk is. If the vote is lost, the old
    /// leader campaigns again.
    fn is_awaiting_predecessor(&self) -> bool {
        let is_current = |(term, start): (Term, u64)| {
            term == self.term() && self.now - start < self.config.proposal_ticks
        };
        self.elections.limits.transfer_campaign.is_some_and(is_current)
            && self.node.role() == StateRole::Candidate
            && self.membership.voters().count() == 2
    }

    /// Transfers leadership because this member's disk or Store has a fault.
    pub(super) fn transfer_after_fault(&mut self, to: MemberId, notice: Notice) {
        self.elections.limits.fault_transfer = Some(self.term());
        self.effects.push(RaftEffect::Notice(notice));
        self.transfer(Some(to));
    }

    /// Returns whether the current term began with a failure: with an election that no leader
    /// requested, or with this member's own fault. Only voters get the vote requests that show that.
    pub fn is_term_unplanned(&self) -> bool {
        let ElectionLimits { transfer_term, fault_transfer, .. } = self.elections.limits;
        let is_voter = self.membership.voters().any(|id| id == self.config.id);
        (is_voter && transfer_term != Some(self.term()))
            || fault_transfer.is_some_and(|term| term.0 + 1 == self.term().0)
    }

    /// Ticks the crate. If that would start a campaign that is not allowed, resets the election
    /// timeout instead, leaving this member's vote available to another candidate.
    pub(super) fn tick_node(&mut self) {
        if self.leader().is_some() {
            self.elections.limits.skipped_elections = 0;
        }
        if !self.node.is_campaign_due() || self.may_campaign() {
            self.node.tick();
            return;
        }
        self.node.step_down();
        if self.has_committed() {
            return;
        }
        self.elections.limits.skipped_elections += 1;
        if self.elections.limits.skipped_elections == SKIPPED_ELECTIONS_MAX {
            let (last, committed) = (self.last_index(), self.elections.limits.committed);
            self.effects.push(RaftEffect::LacksCommitted { last, committed });
        }
    }

    /// Handles an unreachable peer. It may come back with an older disk, so its acknowledgements no
    /// longer count, and it is probed.
    pub(super) fn unreachable(&mut self, peer: MemberId) {
        self.node.report_unreachable(peer.0);
        self.replication.followers.unreachable(peer);
    }

    /// Handles a peer that reports the loss of acknowledged entries: it gets the entries after its
    /// log, or a snapshot if they are gone. Returns whether the message was such a report.
    pub(super) fn sends_lost_entries(&mut self, message: &Message) -> bool {
        message.request_snapshot != 0
            && self.is_leader()
            && message.term == self.node.term()
            && self.node.resend_after(message.from, message.reject_hint)
    }

    /// Requests from the leader the entries that this member acknowledged and then lost with its
    /// disk. The message is a snapshot request, but the leader sends entries if it still has them.
    pub(super) fn request_lost_tail(&mut self, message: &Message, commit: u64) {
        if message.term < self.node.term() {
            return;
        }
        self.effects.push(RaftEffect::Send(vec![Message {
            msg_type: MessageType::MsgAppendResponse,
            to: message.from,
            from: self.config.id.0,
            term: message.term,
            index: commit,
            reject: true,
            reject_hint: self.node.last_index(),
            request_snapshot: commit,
            commit: self.node.committed(),
            ..Message::default()
        }]));
    }
}
