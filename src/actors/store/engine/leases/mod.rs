//! Lease handling in the Store's engine: assigns leases to clocks and serves v3 lease requests on
//! the leader.

use super::{LeaseEvent, StatEvent, StoreEffect, StoreEngine};
use crate::{
    actors::store::{
        RemainingTtls, TICKS_PER_SECOND,
        lessor::Lessor,
        v3_lessor::{DueLeases, V3Lessor},
    },
    command::{Command, Proposal, V3Command, V3Op},
    storage::{
        apply::ApplyOutcome,
        mvcc::{LeaseChange, State, record::LeaseRecord},
    },
    types::{LeaseId, Term},
    wire::{LeaseRequest, LeaseState},
};

/// The leader's response to a lease request; see [`StoreEngine::handle_lease_requests`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalLeaseResponse {
    pub state: LeaseState,
    /// Whether the renewal takes effect only once a [`V3Op::LeaseCheckpoint`] with the full TTL is
    /// applied in this term, because the log records, or is about to record, a shorter remaining
    /// TTL.
    pub needs_checkpoint: bool,
}

impl StoreEngine {
    /// Responds to lease requests as the leader of `term`.
    ///
    /// The caller must have verified that this member was the leader of `term` when the requests
    /// arrived, and that all entries committed by then are applied. Returns `None` if no entry of
    /// that term has been applied.
    pub fn handle_lease_requests(
        &mut self,
        term: Term,
        requests: &[LeaseRequest],
    ) -> Option<Vec<LocalLeaseResponse>> {
        if self.state.applied_term != term {
            return None;
        }
        self.lead_leases(term);
        Some(requests.iter().map(|&request| self.handle_lease_request(request)).collect())
    }

    fn handle_lease_request(&mut self, request: LeaseRequest) -> LocalLeaseResponse {
        let respond = |state| LocalLeaseResponse { state, needs_checkpoint: false };
        match request {
            LeaseRequest::TimeToLive(id) => {
                let left = self.v3_lessor.left(id).or_else(|| {
                    // v2 leases use a separate clock.
                    let granted = self.state.lease(id)?.ttl;
                    Some((granted, (self.lessor.left(id)? / TICKS_PER_SECOND).min(granted)))
                });
                respond(match left {
                    Some((granted, left)) => LeaseState::Active { granted, left },
                    None => LeaseState::NotFound,
                })
            }
            LeaseRequest::Renew(id) => match self.v3_lessor.renew(id) {
                Some(renewed) => LocalLeaseResponse {
                    state: LeaseState::Active { granted: renewed.ttl, left: renewed.ttl },
                    needs_checkpoint: renewed.needs_checkpoint,
                },
                None => respond(LeaseState::NotFound),
            },
        }
    }

    /// Returns the checkpoints with which the leader of `term` hands its leases to a successor.
    /// Until they are applied, each renewal needs a checkpoint too.
    pub fn checkpoint_leases(&mut self, term: Term) -> RemainingTtls {
        RemainingTtls {
            applied: self.state.applied_index,
            leases: self.v3_lessor.checkpoint_all(term),
        }
    }

    /// Returns all v3 leases with their expiry ticks. Only the leader's clock is authoritative.
    pub fn lease_expiries(&self) -> Vec<(u64, LeaseId)> {
        self.v3_lessor.expiries().collect()
    }

    /// Records for how many whole intervals the next tick has waited in the mailbox.
    pub fn set_tick_wait(&mut self, intervals: u64) {
        self.tick_wait = intervals;
    }

    /// Handles a tick for leases. The v3 clock stops while the leader of `term` cannot act as one,
    /// because most clients then cannot renew.
    pub(super) fn tick_leases(
        &mut self,
        is_leader: bool,
        term: Term,
        effects: &mut Vec<StoreEffect>,
    ) {
        if is_leader {
            self.lead_leases(term);
        } else {
            self.v3_lessor.follow();
        }
        let waited = std::mem::take(&mut self.tick_wait);
        if is_leader || self.v3_lessor.term() != term {
            propose_v3(self.v3_lessor.tick(waited), effects);
        }
        propose_v2(self.lessor.tick(is_leader, waited), effects);
    }

    /// Starts the leader's clock once all entries of earlier terms are applied. At that point the
    /// previous leader's checkpoints are known, and any later one has no effect.
    fn lead_leases(&mut self, term: Term) {
        if self.state.applied_term == term {
            let is_new_term = self.v3_lessor.term() != term;
            self.v3_lessor.lead(term, v3_leases(&self.state));
            // Older checkpoints were not handed over to this process. The whole cluster may have
            // restarted since, and its clients need time to reconnect.
            if is_new_term && !self.has_new_checkpoint {
                self.v3_lessor.renew_short_leases();
            }
        }
    }

    /// Updates the clocks with the leases that an entry granted or revoked.
    pub(super) fn update_clocks(
        &mut self,
        changes: &[LeaseChange],
        effects: &mut Vec<StoreEffect>,
    ) {
        for change in changes {
            match *change {
                LeaseChange::Granted(id, ttl) => {
                    if self.state.lease(id).is_some_and(|lease| lease.is_v3()) {
                        self.v3_lessor.granted(id, ttl);
                        effects
                            .push(StoreEffect::Count(StatEvent::Lease(LeaseEvent::Granted(ttl))));
                    } else {
                        self.lessor.granted(id, ttl.saturating_mul(TICKS_PER_SECOND));
                    }
                }
                LeaseChange::Revoked(id) => {
                    if self.v3_lessor.revoked(id) {
                        effects.push(StoreEffect::Count(StatEvent::Lease(LeaseEvent::Revoked)));
                    } else {
                        self.lessor.revoked(id);
                    }
                }
            }
        }
    }

    /// Handles the leader's internal lease commands: checkpoints and revocations of expired leases.
    /// An applied revocation makes room for the next batch.
    pub(super) fn handle_leader_command(
        &mut self,
        proposal: &Proposal,
        term: Term,
        outcome: &ApplyOutcome,
        effects: &mut Vec<StoreEffect>,
    ) {
        match &proposal.command {
            Command::V3(V3Command {
                op: V3Op::LeaseCheckpoint { leases, term: leader_term },
                ..
            }) if *leader_term == term => {
                self.has_new_checkpoint |= proposal.time >= self.started;
                for &(id, left) in leases {
                    self.v3_lessor.checkpointed(id, left);
                }
            }
            Command::V3(V3Command { op: V3Op::LeaseExpire { .. }, .. }) => {
                let keys = outcome.records.iter().map(|record| record.changes.len()).sum();
                effects.push(StoreEffect::Count(StatEvent::Expired(keys)));
                if proposal.member == self.member {
                    let expired = LeaseEvent::Expired(outcome.leases.len());
                    effects.push(StoreEffect::Count(StatEvent::Lease(expired)));
                    propose_v3(self.v3_lessor.next_batch(), effects);
                }
            }
            Command::Expire { .. } if proposal.member == self.member => {
                propose_v2(self.lessor.next_batch(), effects);
            }
            _ => {}
        }
    }
}

fn propose_v2(leases: Vec<LeaseId>, effects: &mut Vec<StoreEffect>) {
    if !leases.is_empty() {
        effects.push(StoreEffect::Propose(Command::Expire { leases }));
    }
}

fn propose_v3(due: DueLeases, effects: &mut Vec<StoreEffect>) {
    let DueLeases { term, ended, checkpoints } = due;
    let mut propose = |op| {
        effects.push(StoreEffect::Propose(Command::V3(V3Command { caller: None, op })));
    };
    if !ended.is_empty() {
        propose(V3Op::LeaseExpire { leases: ended, term });
    }
    if !checkpoints.is_empty() {
        propose(V3Op::LeaseCheckpoint { leases: checkpoints, term });
    }
}

/// Adds the v3 leases of `state` to an empty clock. Their timers are reset when this member becomes
/// the leader.
pub(super) fn v3_lessor_of(state: &State, mut lessor: V3Lessor) -> V3Lessor {
    for (id, ttl, _) in v3_leases(state) {
        lessor.granted(id, ttl);
    }
    lessor
}

/// Returns the v3 leases with their TTL and the remaining seconds recorded in the log.
fn v3_leases(state: &State) -> impl Iterator<Item = (LeaseId, u64, u64)> {
    let v3 = state.leases().filter(|lease| lease.is_v3());
    v3.map(|lease| (lease.id, lease.ttl, lease.remaining.unwrap_or(lease.ttl)))
}

/// Returns a clock for the v2 leases of `state`, with the remaining time given by `ticks_left`.
pub(super) fn lessor_of(state: &State, ticks_left: impl Fn(&LeaseRecord) -> u64) -> Lessor {
    let mut lessor = Lessor::default();
    for lease in state.leases().filter(|lease| !lease.is_v3()) {
        lessor.granted(lease.id, ticks_left(lease));
    }
    lessor
}

#[cfg(test)]
mod tests;
