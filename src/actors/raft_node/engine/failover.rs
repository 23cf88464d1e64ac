//! Elects a new leader immediately when the old one's process has exited.
//!
//! A follower *suspects* the leader when the leader's stream has closed and its port refuses
//! connections. For half an election timeout, it then answers vote requests although the leader's
//! lease has not expired, and may start a pre-vote. Winning still takes a quorum of voters that
//! suspect the leader or have timed out, so a member that is wrong cannot depose it.
//!
//! Safety does not depend on the lease: reads and lease renewals are confirmed by a quorum.
//!
//! All followers notice at the same moment, so they avoid a split vote as follows:
//!
//! - The connected voter with the lowest ID campaigns first. The others follow one tick apart, or
//!   as soon as they see a candidate with a shorter log.
//! - A member supports only one pre-candidate per tick, which may be itself. It withdraws in favor
//!   of one with a longer log, or with the same log and a lower ID.

use std::{cmp::Reverse, collections::BTreeMap};

use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};

use super::{super::raft_core::LogEnd, Notice, RaftEffect, RaftEngine};
use crate::{actors::peer::LinkEvent, types::MemberId};

/// The recent failures of the connections with one peer.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    /// The tick at which its stream closed, if nothing has arrived since.
    closed_at: Option<u64>,
    /// The tick at which it last refused a connection.
    refused_at: Option<u64>,
}

/// The belief that the leader of a term is down.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    leader: MemberId,
    term: u64,
    /// The tick at which it began.
    since: u64,
    /// The tick of the leader's last message.
    heard_at: u64,
    /// The pre-candidate that this member has supported since the last tick.
    supported: Option<u64>,
    /// Another member got a pre-vote, so its vote request may follow.
    has_granted: bool,
}

/// The state of fast failover.
#[derive(Debug, Default)]
pub(super) struct Failover {
    links: BTreeMap<MemberId, Link>,
    suspicion: Option<Suspicion>,
    /// The last pre-vote request that arrived without a suspicion, and its tick. Its sender may
    /// merely have noticed first.
    early_request: Option<(Message, u64)>,
}

impl RaftEngine {
    /// Returns the leader that this member suspects to be down.
    pub(super) fn suspected_leader(&self) -> Option<MemberId> {
        self.suspicion().map(|suspicion| suspicion.leader)
    }

    /// Returns the suspicion, unless an election has superseded it.
    fn suspicion(&self) -> Option<Suspicion> {
        self.elections.failover.suspicion.filter(|suspicion| suspicion.term == self.node.term())
    }

    /// Returns whether an event at this tick is recent enough to act on.
    fn is_recent(&self, tick: u64) -> bool {
        self.now - tick < (self.config.election_ticks as u64 / 2).max(3)
    }

    /// Handles a change of the connections with a peer.
    pub(super) fn link_changed(&mut self, peer: MemberId, event: LinkEvent) {
        if event == LinkEvent::Opened {
            self.probe_early(peer.0);
        }
        let is_leader = self.leader() == Some(peer);
        let link = self.elections.failover.links.entry(peer).or_default();
        match event {
            LinkEvent::Opened => *link = Link::default(),
            LinkEvent::Closed => link.closed_at = Some(self.now),
            LinkEvent::Refused => link.refused_at = Some(self.now),
            LinkEvent::Receiving if is_leader => return self.node.set_election_elapsed(0),
            LinkEvent::Receiving => return,
            LinkEvent::Delivering => return self.node.mark_active(peer.0),
        }
        let failures = [link.closed_at, link.refused_at];
        let is_down = failures.iter().all(|at| at.is_some_and(|at| self.is_recent(at)));
        match self.suspected_leader() {
            None if is_down && self.leader() == Some(peer) => self.suspect(peer),
            Some(leader) if self.rank(leader).is_none() => self.end_suspicion(),
            _ => {}
        }
    }

    /// Records that a peer is running. A message that only a leader sends refutes the suspicion.
    pub(super) fn note_peer_message(&mut self, message: &Message) {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot};
        if let Some(link) = self.elections.failover.links.get_mut(&MemberId(message.from)) {
            link.closed_at = None;
        }
        if matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgSnapshot)
            && message.term >= self.node.term()
        {
            self.elections.failover.suspicion = None;
        }
    }

    /// Returns this member's position among the connected voters that could succeed `leader`.
    /// Returns `None` if it is not a voter, or if they are not a quorum, which suggests that the
    /// network has failed rather than the leader.
    fn rank(&self, leader: MemberId) -> Option<u64> {
        let is_closed =
            |id| self.elections.failover.links.get(&id).is_some_and(|it| it.closed_at.is_some());
        let successors = || self.membership.voters().filter(|&id| id != leader && !is_closed(id));
        let is_quorum = successors().count() > (self.membership.voters().count() / 2).max(1);
        successors()
            .position(|id| id == self.config.id)
            .filter(|_| is_quorum)
            .map(|rank| rank as u64)
    }

    fn suspect(&mut self, leader: MemberId) {
        // Without pre-vote, a campaign raises the term and deposes even a healthy leader.
        let Some(rank) = self.rank(leader).filter(|_| self.node.has_pre_vote()) else { return };
        self.elections.failover.suspicion = Some(Suspicion {
            leader,
            term: self.node.term(),
            since: self.now,
            heard_at: self.now.saturating_sub(self.node.election_elapsed() as u64),
            supported: None,
            has_granted: false,
        });
        self.elections.failover.links.entry(leader).or_default().refused_at = None;
        self.effects.push(RaftEffect::Notice(Notice::LeaderDown(leader)));
        if let Some((request, tick)) = self.elections.failover.early_request.take()
            && self.is_recent(tick)
        {
            self.step(request);
        }
        if rank == 0 {
            self.campaign_early();
        }
    }

    /// Campaigns if this member is the next candidate, and ends a suspicion that has led nowhere.
    /// Called on every tick.
    pub(super) fn tick_failover(&mut self) {
        self.elections.failover.links.retain(|&id, _| self.membership.member(id).is_some());
        let Some(suspicion) = self.suspicion() else { return };
        let rank = self.rank(suspicion.leader).filter(|_| self.is_recent(suspicion.since));
        let Some(rank) = rank else { return self.end_suspicion() };
        self.elections.failover.suspicion = Some(Suspicion { supported: None, ..suspicion });
        let is_waiting_for_other = suspicion.supported.is_some_and(|id| id != self.config.id.0);
        let has_begun = self.node.role() == StateRole::PreCandidate;
        if !is_waiting_for_other && (has_begun || self.now - suspicion.since > rank) {
            self.campaign_early();
        }
    }

    /// Starts a pre-vote, unless this member already supports a pre-candidate or may not campaign.
    fn campaign_early(&mut self) {
        let Some(suspicion) = self.suspicion().filter(|it| it.supported.is_none()) else { return };
        if self.node.is_voter() && self.may_tick() && self.may_campaign() {
            self.node.campaign();
            if self.node.role() == StateRole::PreCandidate {
                let supported = Some(self.config.id.0);
                self.elections.failover.suspicion = Some(Suspicion { supported, ..suspicion });
            }
        }
    }

    /// Returns whether the crate may handle a message. For a vote request that this member should
    /// consider, lifts the suspected leader's lease first.
    pub(super) fn admit_vote_request(&mut self, request: &Message) -> bool {
        let is_pre_vote = match request.get_msg_type() {
            MessageType::MsgRequestPreVote => true,
            MessageType::MsgRequestVote => false,
            _ => return true,
        };
        if request.term <= self.node.term() {
            return true;
        }
        let Some(suspicion) = self.suspicion() else {
            if is_pre_vote {
                self.elections.failover.early_request = Some((request.clone(), self.now));
            }
            return true;
        };
        let (own, other) =
            (self.node.log_end(), LogEnd { term: request.log_term, index: request.index });
        if is_pre_vote && other < own {
            self.campaign_early();
            return true; // the crate does not grant it
        }
        if is_pre_vote {
            let is_acceptable = match suspicion.supported {
                Some(id) if id == self.config.id.0 => {
                    (other, Reverse(request.from)) > (own, Reverse(id))
                }
                supported => supported.is_none_or(|id| id == request.from),
            };
            if !is_acceptable {
                return false;
            }
            let supported = Some(request.from);
            self.elections.failover.suspicion =
                Some(Suspicion { supported, has_granted: true, ..suspicion });
        }
        self.follow(None, suspicion);
        true
    }

    /// Gives the leader the rest of its lease back, unless an election may be in progress.
    fn end_suspicion(&mut self) {
        let suspicion = self.suspicion();
        self.elections.failover.suspicion = None;
        if let Some(suspicion) = suspicion
            && !suspicion.has_granted
            && self.now - suspicion.heard_at < self.config.election_ticks as u64
        {
            self.follow(Some(suspicion.leader.0), suspicion);
        }
    }

    /// Becomes a follower without postponing the regular election timeout.
    fn follow(&mut self, leader: Option<u64>, suspicion: Suspicion) {
        self.node.become_follower(suspicion.term, leader);
        self.node.set_election_elapsed((self.now - suspicion.heard_at) as usize);
    }
}
