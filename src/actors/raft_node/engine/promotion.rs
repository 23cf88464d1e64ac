//! Promotes learners automatically once they keep up with the leader.
//!
//! A new voter raises the quorum, so one that is still loading a snapshot or working off a backlog
//! can stall the cluster. A learner therefore reports its applied index in each heartbeat response,
//! and the leader waits until that has stayed close to its own for [`STEADY_TIMEOUTS`] election
//! timeouts.

use std::collections::BTreeMap;

use raft::{ProgressState, eraftpb::Message};

use super::{RaftEffect, RaftEngine};
use crate::{
    identity::replaces_voter,
    storage::mvcc::Member,
    types::{Index, MemberId},
    wire::heartbeat::LearnerProgress,
};

/// The maximum number of entries by which a learner may lag.
const LAG_ENTRIES_MAX: u64 = 1000;
/// The number of election timeouts for which a learner must keep up.
const STEADY_TIMEOUTS: u64 = 3;

/// What the leader knows about a learner.
#[derive(Debug, Default)]
struct Learner {
    /// The applied index in its last heartbeat response.
    applied: u64,
    /// The tick of that response.
    responded_at: u64,
    /// The number of consecutive ticks at which it was keeping up.
    steady_ticks: u64,
}

/// The state of automatic promotion.
#[derive(Debug, Default)]
pub(super) struct Promotions {
    /// `--promote-learners`. A learner that replaces a voter is promoted regardless.
    promotes_all: bool,
    learners: BTreeMap<MemberId, Learner>,
    /// This member's applied index at the previous tick, when it sent the last heartbeat. Under
    /// load, the current index would always be far ahead of the response to that heartbeat.
    applied_before: Index,
    /// The tick of the last [`RaftEffect::Promote`].
    proposed_at: Option<u64>,
}

impl Promotions {
    /// Creates the state. `promotes_all` is `--promote-learners`.
    pub(super) fn new(promotes_all: bool) -> Promotions {
        Promotions { promotes_all, ..Promotions::default() }
    }
}

impl RaftEngine {
    /// Adds this member's progress to the heartbeat responses that follow the first `queued`
    /// messages.
    pub(super) fn report_applied(&mut self, queued: usize) {
        let applied = if self.node.is_installing() { Index(0) } else { self.applied };
        let is_replica = self.membership.is_replica(self.config.id);
        for message in self.node.queued_from(queued) {
            LearnerProgress { applied, is_replica }.encode(message);
        }
    }

    /// Records the progress in a learner's heartbeat response, unless its disk cannot keep up.
    pub(super) fn note_learner_response(&mut self, message: &Message) {
        let from = MemberId(message.from);
        if let Some(progress) = LearnerProgress::decode(message, false)
            && self.is_leader()
            && message.term == self.node.term()
            && self.membership.member(from).is_some_and(Member::is_ordinary_learner)
            && !self.has_slow_disk(from)
        {
            let learner = self.replication.promotions.learners.entry(from).or_default();
            learner.applied = progress.applied.0;
            learner.responded_at = self.now;
        }
    }

    /// Proposes to promote a learner that has kept up for long enough. Called on every tick.
    pub(super) fn promote_learner(&mut self) {
        self.track_learners();
        let (promotions, timeout) =
            (&self.replication.promotions, self.config.election_ticks as u64);
        if promotions.proposed_at.is_some_and(|at| self.now - at < timeout) {
            return;
        }
        let ready = promotions.learners.iter().find(|&(id, learner)| {
            (promotions.promotes_all || replaces_voter(*id, self.membership.removed()))
                && learner.steady_ticks >= STEADY_TIMEOUTS * timeout
                && self.has_most_of_log(*id)
        });
        if let Some((&id, _)) = ready {
            self.replication.promotions.proposed_at = Some(self.now);
            self.effects.push(RaftEffect::Promote(id));
        }
    }

    /// Counts for how long each learner has kept up, and forgets members that are no longer
    /// learners.
    fn track_learners(&mut self) {
        let (is_leader, now) = (self.is_leader(), self.now);
        let silence_max = (self.config.election_ticks as u64 / 2).max(2);
        let Promotions { learners, applied_before, .. } = &mut self.replication.promotions;
        let membership = &self.membership;
        let is_learner = |id: MemberId| membership.member(id).map(|member| member.learner);
        learners.retain(|&id, _| is_leader && is_learner(id) == Some(true));
        for (id, learner) in learners {
            let is_replicating =
                self.node.progress(id.0).is_some_and(|it| it.state == ProgressState::Replicate);
            let keeps_up = is_replicating
                && learner.applied > 0
                && learner.applied + LAG_ENTRIES_MAX >= applied_before.0
                && now - learner.responded_at <= silence_max;
            learner.steady_ticks = if keeps_up { learner.steady_ticks + 1 } else { 0 };
        }
        *applied_before = self.applied;
    }

    /// Returns whether a peer has 90% of the log, which etcd requires for any promotion.
    pub(super) fn has_most_of_log(&self, peer: MemberId) -> bool {
        let last = self.last_index().0;
        self.node.progress(peer.0).map_or(0, |progress| progress.matched) >= last - last / 10
    }
}
