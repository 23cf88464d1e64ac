//! Keeps a member that has just started from acting on a log that may be an older copy.
//!
//! A data directory that was rolled back lacks entries that its member acknowledged and votes that
//! it cast, and the member cannot tell. Another voter has each such entry or term, so after every
//! startup the member probes the other voters for their term and the end of their log:
//!
//! - Until all have responded, it does not vote, campaign or acknowledge a leader.
//! - It never votes in a term that it learns this way, because it may have voted in it before.
//! - Until its own log has caught up with theirs, it votes only for candidates whose log has.
//!
//! Waiting indefinitely would make every restart depend on every voter. So the member stops waiting
//! for a voter that is silent for an election timeout, and for all voters once there has been no
//! leader for [`LEADERLESS_TIMEOUTS_MAX`] election timeouts.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    mem,
};

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use super::{super::raft_core::LogEnd, RaftEffect, RaftEngine};
use crate::types::MemberId;

/// The number of election timeouts without a leader after which longer logs no longer count.
const LEADERLESS_TIMEOUTS_MAX: u64 = 5;
/// The context prefix of probes and their responses.
const PROBE_PREFIX: &[u8] = b"probe";

/// A voter that has not responded yet, or whose log is ahead of this member's.
#[derive(Debug, Default)]
struct ProbedVoter {
    /// The lowest end that it has reported. Later entries were not acknowledged before startup.
    log_end: Option<LogEnd>,
    /// The tick of its last response.
    responded_at: u64,
}

/// What a member has learned from the other voters since startup.
#[derive(Debug, Default)]
pub(super) struct StartupGuard {
    voters: BTreeMap<u64, ProbedVoter>,
    /// The context of this process's probes. Responses to an earlier process's probes are stale.
    context: Bytes,
    /// True while a voter has neither responded nor timed out.
    is_waiting: bool,
    /// This member votes only in later terms.
    voted_until: u64,
    leaderless_ticks: u64,
    /// The voters that have not probed this member. If there are none, all have just started.
    not_restarted: BTreeSet<u64>,
    /// The number of voters with a longer log, or with the same log and a lower ID.
    rank: usize,
}

impl StartupGuard {
    /// Returns whether a voter has neither responded nor timed out.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Returns whether this member may have voted in `term` before startup.
    pub(super) fn may_have_voted_in(&self, term: u64) -> bool {
        term <= self.voted_until
    }

    /// Returns whether a candidate with this log may become the leader.
    pub(super) fn allows(&self, candidate: LogEnd) -> bool {
        self.voters.values().all(|voter| voter.log_end.is_some_and(|end| end <= candidate))
    }
}

impl RaftEngine {
    /// Starts probing the other voters. A member that has just joined knows of none.
    pub(super) fn start_guard(&mut self) {
        let others = self.membership.voters().filter(|&id| id != self.config.id);
        let voters: BTreeMap<_, _> = others.map(|id| (id.0, ProbedVoter::default())).collect();
        self.elections.guard = StartupGuard {
            is_waiting: !voters.is_empty(),
            not_restarted: voters.keys().copied().collect(),
            voters,
            context: [PROBE_PREFIX, &self.config.seed.to_le_bytes()].concat().into(),
            ..StartupGuard::default()
        };
    }

    /// Probes the voters that still matter, and gives up on those that have timed out. Called with
    /// each tick.
    pub(super) fn probe_voters(&mut self) {
        if self.elections.guard.voters.is_empty() {
            return;
        }
        let (own, now, timeout) =
            (self.node.log_end(), self.now, self.config.election_ticks as u64);
        let has_leader = self.leader().is_some();
        let guard = &mut self.elections.guard;
        guard.leaderless_ticks = if has_leader { 0 } else { guard.leaderless_ticks + 1 };
        let is_stuck = guard.leaderless_ticks >= LEADERLESS_TIMEOUTS_MAX * timeout;
        guard.voters.retain(|&id, voter| {
            if voter.log_end.is_some_and(|end| end <= own) {
                return false;
            }
            // One tick early, so that this never delays the first election.
            let has_timed_out = is_stuck || now + 1 >= voter.responded_at + timeout;
            if has_timed_out {
                self.effects.push(RaftEffect::StoppedWaitingFor(MemberId(id)));
            }
            !has_timed_out
        });
        self.check_responses();
        let probes: Vec<Message> =
            self.elections.guard.voters.keys().map(|&to| self.probe(to)).collect();
        if !probes.is_empty() {
            self.effects.push(RaftEffect::Send(probes));
        }
    }

    /// Probes a peer that has just become reachable, if its response is awaited.
    pub(super) fn probe_early(&mut self, peer: u64) {
        if self.elections.guard.voters.get(&peer).is_some_and(|voter| voter.log_end.is_none()) {
            self.effects.push(RaftEffect::Send(vec![self.probe(peer)]));
        }
    }

    /// Returns a pre-vote request with an empty log.
    fn probe(&self, to: u64) -> Message {
        let (commit, commit_term) = self.node.commit_info();
        Message {
            msg_type: MessageType::MsgRequestPreVote,
            to,
            from: self.config.id.0,
            term: self.node.term() + 1,
            commit,
            commit_term,
            context: self.elections.guard.context.clone(),
            ..Message::default()
        }
    }

    /// Handles probes and their responses, and drops a leader's messages while voters are awaited.
    /// Returns whether the message was consumed.
    pub(super) fn intercept_for_guard(&mut self, message: &Message) -> bool {
        let is_probe = message.context.starts_with(PROBE_PREFIX);
        match message.get_msg_type() {
            MessageType::MsgRequestPreVote if is_probe => self.respond_to_probe(message),
            MessageType::MsgRequestPreVoteResponse if is_probe => {
                if message.context == self.elections.guard.context {
                    self.record_response(message);
                }
            }
            // The sender may be a deposed leader that this member has forgotten voting against.
            MessageType::MsgAppend | MessageType::MsgHeartbeat
                if self.elections.guard.is_waiting => {}
            _ => return false,
        }
        self.learn_committed(message);
        self.check_candidacy();
        true
    }

    /// Responds immediately. The crate would stay silent while it follows a leader, and the prober
    /// may be that leader.
    fn respond_to_probe(&mut self, probe: &Message) {
        let end = self.node.log_end();
        let (commit, commit_term) = self.node.commit_info();
        self.effects.push(RaftEffect::Send(vec![Message {
            msg_type: MessageType::MsgRequestPreVoteResponse,
            to: probe.from,
            from: self.config.id.0,
            term: self.node.term().max(1),
            reject: true,
            index: end.index,
            log_term: end.term,
            commit,
            commit_term,
            context: probe.context.clone(),
            ..Message::default()
        }]));
        if self.elections.guard.not_restarted.remove(&probe.from) {
            self.probe_early(probe.from);
            self.campaign_after_restart();
        }
    }

    fn record_response(&mut self, response: &Message) {
        let log_end = LogEnd { term: response.log_term, index: response.index };
        let Some(voter) = self.elections.guard.voters.get_mut(&response.from) else { return };
        let is_first = voter.log_end.is_none();
        voter.log_end = Some(voter.log_end.map_or(log_end, |known| known.min(log_end)));
        voter.responded_at = self.now;
        let own = (self.node.log_end(), Reverse(self.config.id.0));
        if is_first && (log_end, Reverse(response.from)) > own {
            self.elections.guard.rank += 1;
        }
        if is_first && response.term > self.node.term() {
            self.node.become_follower(response.term, None);
        }
        let was_waiting = self.elections.guard.is_waiting;
        self.check_responses();
        // All voters are running, so a leader would be heard within a tick or two. Otherwise the
        // whole cluster has restarted. A pre-vote cannot disturb a leader that is merely late.
        let is_complete = was_waiting && !self.elections.guard.is_waiting;
        if is_complete && self.node.has_pre_vote() && self.node.leader().is_none() {
            // A fifth to a half of the timeout, so that members with a longer one still go last.
            let fifth = self.config.election_ticks.div_ceil(5);
            self.node.campaign_within(fifth + (self.draw() % (fifth as u64 * 3 / 2)) as usize);
            self.campaign_after_restart();
        }
    }

    /// Shortens the wait for a leader if all voters have just started, so that there is none. They
    /// know each other's logs, and campaign one tick apart, which also avoids a split vote.
    fn campaign_after_restart(&mut self) {
        let guard = &self.elections.guard;
        let is_starting = self.now < self.config.election_ticks as u64;
        let is_known = !guard.is_waiting && guard.not_restarted.is_empty();
        if is_starting && is_known && self.node.has_pre_vote() && self.node.leader().is_none() {
            let first = (self.config.election_ticks.div_ceil(5) - 1).max(1);
            self.node.campaign_within(first + guard.rank);
        }
    }

    fn check_responses(&mut self) {
        let guard = &mut self.elections.guard;
        let have_all_responded = guard.voters.values().all(|voter| voter.log_end.is_some());
        if have_all_responded && mem::take(&mut guard.is_waiting) {
            guard.voted_until = self.node.term();
        }
    }
}
