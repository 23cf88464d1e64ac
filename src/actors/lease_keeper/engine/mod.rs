//! Serves v3 lease requests locally if this member is the leader, and forwards them otherwise.
//!
//! Requests that arrive together form one batch. A follower forwards the batch to the leader. The
//! leader processes it in three steps and aborts at the first failure:
//!
//! 1. It obtains a read index and checks that its term has not changed. No member becomes leader
//!    twice in one term, so it was the leader throughout. Any later leader is elected after the
//!    batch started, and resets every lease to its full duration.
//! 2. It queries Store for the state of the leases, which also renews them.
//! 3. It commits checkpoints for renewed leases for which the log records less remaining time.
//!
//! The engine has no clock. When too many batches are waiting for the leader, it drops the oldest.

use std::{collections::BTreeMap, mem};

use super::LeaseRequestError;
use crate::{
    actors::store::engine::LocalLeaseResponse,
    command::{Command, V3Command, V3Op},
    types::{Leadership, LeaseId, MemberId, Term},
    wire::{
        LeaseRequest, LeaseRequestBatch, LeaseResponseBatch, LeaseState, lease::LEASE_REQUESTS_MAX,
    },
};

/// The maximum number of lease requests waiting for the next flush.
const WAITING_MAX: usize = 1 << 16;
/// The maximum number of lease requests that the leader processes concurrently. Further ones wait.
const IN_PROCESS_MAX: usize = 1 << 16;
/// The number of batches of any size that the leader processes concurrently. A further one needs this
/// fraction of the requests in process. That keeps the batches few while the Store is slow, without
/// making a request wait for the whole latency of earlier ones.
const SMALL_BATCHES_MAX: usize = 16;
/// The maximum number of batches awaiting the leader's response. It covers the renewals of several
/// seconds, because a busy leader responds that late.
const FORWARDED_BATCHES_MAX: usize = 1 << 14;
/// The maximum number of leases per checkpoint.
const CHECKPOINT_LEASES_MAX: usize = 1000;

/// Identifies an in-flight request from a local client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// An event that the engine handles.
#[derive(Debug)]
pub enum LeaseKeeperInput {
    /// Requests from a local client.
    Request {
        /// A fresh id.
        id: RequestId,
        requests: Vec<LeaseRequest>,
    },
    /// Requests from a peer that believes this member is the leader.
    PeerRequests {
        /// The peer.
        from: MemberId,
        batch: LeaseRequestBatch,
    },
    /// The leader's response to a [`LeaseKeeperEffect::Forward`].
    PeerResponses {
        /// The member that sent it.
        from: MemberId,
        batch: LeaseResponseBatch,
    },
    /// The outcome of a [`LeaseKeeperEffect::ReadIndex`].
    ReadIndexDone {
        batch: u64,
        /// Whether a read index was obtained.
        succeeded: bool,
    },
    /// Store's response to a [`LeaseKeeperEffect::AskStore`].
    StoreResponded {
        batch: u64,
        /// One per request; `None` if Store has not seen this member as the leader of that term.
        responses: Option<Vec<LocalLeaseResponse>>,
    },
    /// The outcome of a [`LeaseKeeperEffect::Propose`].
    Proposed {
        batch: u64,
        /// Whether the command was applied.
        succeeded: bool,
    },
    /// The mailbox is empty, so the whole burst of requests has been received.
    Flush,
}

/// An action for the actor to execute.
#[derive(Debug, PartialEq)]
pub enum LeaseKeeperEffect {
    /// Handle [`LeaseKeeperInput::Flush`] once the mailbox is empty.
    ScheduleFlush,
    /// Request a read index from RaftNode.
    ReadIndex {
        /// The batch that needs it.
        batch: u64,
    },
    /// Query Store for the state of leases.
    AskStore {
        /// The batch that needs it.
        batch: u64,
        /// The term in which this member is the leader.
        term: Term,
        requests: Vec<LeaseRequest>,
    },
    /// Commit a command.
    Propose {
        /// The batch that needs it.
        batch: u64,
        /// A lease checkpoint.
        command: Command,
    },
    /// Send requests to the leader.
    Forward {
        /// The leader.
        to: MemberId,
        batch: LeaseRequestBatch,
    },
    /// Send responses to a peer.
    RespondToPeer {
        /// The peer.
        to: MemberId,
        batch: LeaseResponseBatch,
    },
    /// Respond to a local client's request.
    Respond(RequestId, Result<Vec<LeaseState>, LeaseRequestError>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Requester {
    Client(RequestId),
    Peer { member: MemberId, number: u64 },
}

/// A batch's requesters in request order, each with its request count.
type Requesters = Vec<(Requester, usize)>;

/// A batch that this member serves as the leader.
#[derive(Debug)]
struct LocalBatch {
    /// The term in which it began.
    term: Term,
    requesters: Requesters,
    requests: Vec<LeaseRequest>,
    /// Known once Store has responded.
    states: Vec<LeaseState>,
    /// The leases whose checkpoint has yet to be proposed, with their TTLs.
    checkpoints: Vec<(LeaseId, u64)>,
}

/// LeaseKeeper's state machine; see the module documentation.
#[derive(Debug)]
pub struct LeaseKeeperEngine {
    member: MemberId,
    waiting: Vec<(Requester, Vec<LeaseRequest>)>,
    waiting_requests: usize,
    is_flush_scheduled: bool,
    /// The number of the last batch, of either kind.
    last_batch: u64,
    local: BTreeMap<u64, LocalBatch>,
    forwarded: BTreeMap<u64, (MemberId, Requesters)>,
}

impl LeaseKeeperEngine {
    /// Creates the engine for `member`. Batch numbers start after `last_batch`, which must differ
    /// across restarts because responses to an earlier process may still arrive.
    pub fn new(member: MemberId, last_batch: u64) -> LeaseKeeperEngine {
        LeaseKeeperEngine {
            member,
            waiting: Vec::new(),
            waiting_requests: 0,
            is_flush_scheduled: false,
            last_batch,
            local: BTreeMap::new(),
            forwarded: BTreeMap::new(),
        }
    }

    /// Handles one input; `now` is what RaftNode has published.
    pub fn handle(&mut self, input: LeaseKeeperInput, now: Leadership) -> Vec<LeaseKeeperEffect> {
        let mut effects = match input {
            LeaseKeeperInput::Request { id, requests } => {
                self.enqueue(Requester::Client(id), requests)
            }
            LeaseKeeperInput::PeerRequests { from, batch } => {
                let requester = Requester::Peer { member: from, number: batch.number };
                self.enqueue(requester, batch.requests)
            }
            LeaseKeeperInput::PeerResponses { from, batch } => self.leader_responded(from, batch),
            LeaseKeeperInput::ReadIndexDone { batch, succeeded } => {
                self.ask_store(batch, succeeded, now)
            }
            LeaseKeeperInput::StoreResponded { batch, responses } => {
                self.store_responded(batch, responses)
            }
            LeaseKeeperInput::Proposed { batch, succeeded } => {
                self.checkpoint_proposed(batch, succeeded, now)
            }
            LeaseKeeperInput::Flush => return self.flush(now),
        };
        if !self.waiting.is_empty() && !mem::replace(&mut self.is_flush_scheduled, true) {
            effects.push(LeaseKeeperEffect::ScheduleFlush);
        }
        effects
    }

    fn enqueue(
        &mut self,
        requester: Requester,
        requests: Vec<LeaseRequest>,
    ) -> Vec<LeaseKeeperEffect> {
        if requests.len() > LEASE_REQUESTS_MAX || self.waiting_requests > WAITING_MAX {
            return match requester {
                Requester::Client(id) => {
                    vec![LeaseKeeperEffect::Respond(id, Err(LeaseRequestError::TooMany))]
                }
                Requester::Peer { .. } => Vec::new(), // its client retries
            };
        }
        self.waiting_requests += requests.len();
        self.waiting.push((requester, requests));
        Vec::new()
    }

    fn flush(&mut self, now: Leadership) -> Vec<LeaseKeeperEffect> {
        self.is_flush_scheduled = false;
        if now.leader == Some(self.member) {
            return self.begin_local_batches(now.term);
        }
        let mut effects = Vec::new();
        let is_client = |requester: &Requester| matches!(requester, Requester::Client(_));
        if let Some(to) = now.leader {
            while let Some((number, requesters, requests)) = self.next_batch(is_client) {
                self.forwarded.insert(number, (to, requesters));
                let batch = LeaseRequestBatch { number, requests };
                effects.push(LeaseKeeperEffect::Forward { to, batch });
            }
        }
        while self.forwarded.len() > FORWARDED_BATCHES_MAX
            && let Some((_, (_, requesters))) = self.forwarded.pop_first()
        {
            effects.extend(respond(requesters, None));
        }
        // What remains are peers that believe this member is the leader and, if there is no leader,
        // local clients.
        self.waiting_requests = 0;
        let left = mem::take(&mut self.waiting);
        let left = left.into_iter().map(|(requester, _)| (requester, 0)).collect();
        effects.extend(respond(left, None));
        effects
    }

    fn begin_local_batches(&mut self, term: Term) -> Vec<LeaseKeeperEffect> {
        let mut effects = Vec::new();
        while self.may_begin_batch()
            && let Some((batch, requesters, requests)) = self.next_batch(|_| true)
        {
            let (states, checkpoints) = (Vec::new(), Vec::new());
            let local = LocalBatch { term, requesters, requests, states, checkpoints };
            self.local.insert(batch, local);
            effects.push(LeaseKeeperEffect::ReadIndex { batch });
        }
        effects
    }

    fn may_begin_batch(&self) -> bool {
        let in_process: usize = self.local.values().map(|local| local.requests.len()).sum();
        let is_large = self.waiting_requests * SMALL_BATCHES_MAX > in_process;
        in_process < IN_PROCESS_MAX && (self.local.len() < SMALL_BATCHES_MAX || is_large)
    }

    fn ask_store(
        &mut self,
        batch: u64,
        has_read_index: bool,
        now: Leadership,
    ) -> Vec<LeaseKeeperEffect> {
        let Some(local) = self.local.get(&batch) else { return Vec::new() };
        if !has_read_index || !self.is_leader_in(local.term, now) {
            return self.finish(batch, false);
        }
        let (term, requests) = (local.term, local.requests.clone());
        vec![LeaseKeeperEffect::AskStore { batch, term, requests }]
    }

    fn store_responded(
        &mut self,
        batch: u64,
        responses: Option<Vec<LocalLeaseResponse>>,
    ) -> Vec<LeaseKeeperEffect> {
        let Some(local) = self.local.get_mut(&batch) else { return Vec::new() };
        let Some(responses) = responses else { return self.finish(batch, false) };
        local.states = responses.iter().map(|response| response.state).collect();
        let renewed = local.requests.iter().zip(&responses).filter(|(_, r)| r.needs_checkpoint);
        let checkpoints = renewed.filter_map(|(request, response)| match (request, response) {
            (
                LeaseRequest::Renew(id),
                LocalLeaseResponse { state: LeaseState::Active { granted, .. }, .. },
            ) => Some((*id, *granted)),
            _ => None,
        });
        local.checkpoints = checkpoints.collect();
        if local.checkpoints.is_empty() {
            return self.finish(batch, true);
        }
        vec![local.propose_checkpoint(batch)]
    }

    fn checkpoint_proposed(
        &mut self,
        batch: u64,
        succeeded: bool,
        now: Leadership,
    ) -> Vec<LeaseKeeperEffect> {
        let Some(local) = self.local.get_mut(&batch) else { return Vec::new() };
        if succeeded && !local.checkpoints.is_empty() {
            return vec![local.propose_checkpoint(batch)];
        }
        // A checkpoint that is applied in another term has no effect.
        let term = local.term;
        self.finish(batch, succeeded && self.is_leader_in(term, now))
    }

    fn is_leader_in(&self, term: Term, now: Leadership) -> bool {
        now == Leadership { leader: Some(self.member), term }
    }

    /// Responds to the requesters of a local batch with the states from Store, or with an error if
    /// a step failed.
    fn finish(&mut self, batch: u64, succeeded: bool) -> Vec<LeaseKeeperEffect> {
        let Some(local) = self.local.remove(&batch) else { return Vec::new() };
        respond(local.requesters, succeeded.then_some(local.states))
    }

    fn leader_responded(
        &mut self,
        from: MemberId,
        LeaseResponseBatch { number, states }: LeaseResponseBatch,
    ) -> Vec<LeaseKeeperEffect> {
        if self.forwarded.get(&number).is_none_or(|(leader, _)| *leader != from) {
            return Vec::new(); // already dropped, or an unknown batch number
        }
        let requesters = self.forwarded.remove(&number).map_or(Vec::new(), |batch| batch.1);
        respond(requesters, Some(states))
    }

    /// Dequeues, in order, as many requests as fit in one batch from the requesters selected by
    /// `is_included`. Returns them with the batch number, or `None` if there are none.
    fn next_batch(
        &mut self,
        is_included: impl Fn(&Requester) -> bool,
    ) -> Option<(u64, Requesters, Vec<LeaseRequest>)> {
        let (mut requesters, mut batch) = (Requesters::new(), Vec::new());
        let mut is_full = false;
        let taken = self.waiting.extract_if(.., |(requester, requests)| {
            if is_full || !is_included(requester) {
                return false;
            }
            if batch.len() + requests.len() > LEASE_REQUESTS_MAX {
                is_full = true; // later requests must not overtake this one
                return false;
            }
            requesters.push((*requester, requests.len()));
            batch.append(requests);
            true
        });
        taken.for_each(drop);
        if requesters.is_empty() {
            return None;
        }
        self.waiting_requests -= batch.len();
        self.last_batch += 1;
        Some((self.last_batch, requesters, batch))
    }
}

impl LocalBatch {
    /// Proposes a checkpoint for the next leases that need one.
    fn propose_checkpoint(&mut self, batch: u64) -> LeaseKeeperEffect {
        let count = self.checkpoints.len().min(CHECKPOINT_LEASES_MAX);
        let leases = self.checkpoints.drain(..count).collect();
        let op = V3Op::LeaseCheckpoint { leases, term: self.term };
        let command = Command::V3(V3Command { caller: None, op });
        LeaseKeeperEffect::Propose { batch, command }
    }
}

/// Sends each requester its part of `states`, or an error if they are missing or their number does
/// not match the requests.
fn respond(requesters: Requesters, states: Option<Vec<LeaseState>>) -> Vec<LeaseKeeperEffect> {
    let requested: usize = requesters.iter().map(|(_, count)| count).sum();
    let states = states.filter(|states| states.len() == requested);
    let has_response = states.is_some();
    let mut states = states.unwrap_or_default().into_iter();
    let effects = requesters.into_iter().map(|(requester, count)| {
        let part: Vec<LeaseState> = states.by_ref().take(count).collect();
        match requester {
            Requester::Client(id) if has_response => LeaseKeeperEffect::Respond(id, Ok(part)),
            Requester::Client(id) => {
                LeaseKeeperEffect::Respond(id, Err(LeaseRequestError::NoLeader))
            }
            Requester::Peer { member, number } => {
                let batch = LeaseResponseBatch { number, states: part };
                LeaseKeeperEffect::RespondToPeer { to: member, batch }
            }
        }
    });
    effects.collect()
}

#[cfg(test)]
mod tests;
