//! RaftNode's state machine, built on the `raft` crate's `RawNode`.
//!
//! A turn is any number of inputs followed by [`RaftEngine::end_turn`], which takes one Ready. All
//! inputs of a turn therefore share one disk batch and one message per peer. Later turns proceed
//! while earlier batches are being synced.
//!
//! Time advances with [`RaftInput::Tick`]. To make runs reproducible, the crate's randomized
//! election timeout is overwritten after every call with a function of the seed, member and term.

mod acknowledgements;
mod backlog;
mod batches;
mod catch_up;
mod committing;
mod disk_health;
mod elections;
mod failover;
mod fingerprinting;
mod handover;
mod promotion;
mod proposing;
mod replicas;
mod startup_guard;
mod transfers;

use std::{collections::BTreeMap, mem, sync::Arc};

use raft::{
    Config, Error, GetEntriesContext, RawNode, ReadOnlyOption, StateRole, Storage as _,
    eraftpb::{Entry, Message},
};

pub use self::catch_up::RetentionLimits;
use self::{
    backlog::Backlog,
    batches::Batches,
    catch_up::{Followers, Retention},
    disk_health::DiskHealth,
    elections::ElectionLimits,
    failover::Failover,
    fingerprinting::FingerprintFinder,
    promotion::Promotions,
    replicas::Replicas,
    startup_guard::StartupGuard,
    transfers::SnapshotTransfers,
};
pub use super::contract::{
    DiskFault, Notice, RaftEffect, RaftInput, RaftStartState, ReadId, Transfer,
};
use super::{
    ReadError,
    conf_change::conf_state,
    log::LogStorage,
    proposals::{AbandonedProposal, ForwardDedup, Proposals},
    raft_core::{APPEND_BYTES_MAX, APPENDS_IN_FLIGHT_MAX, RaftCore},
    reads::PendingReads,
};
use crate::{
    actors::proposal::ProposeError,
    storage::mvcc::Membership,
    types::{Index, MemberId, Term, Version},
    wire::check::Verdict,
};

/// The Raft state machine of a member; see the module documentation.
pub struct RaftEngine {
    node: RaftCore,
    config: EngineConfig,
    /// The number of ticks since startup.
    now: u64,
    applied: Index,
    membership: Arc<Membership>,
    /// The version that each peer last advertised.
    peer_versions: BTreeMap<MemberId, Version>,
    effects: Vec<RaftEffect>,
    requests: Requests,
    batches: Batches,
    backlog: Backlog,
    disk: DiskHealth,
    elections: Elections,
    replication: Replication,
    fingerprints: FingerprintFinder,
}

/// The parts of [`RaftStartState`] that never change.
struct EngineConfig {
    id: MemberId,
    seed: u64,
    election_ticks: usize,
    proposal_ticks: u64,
    pending_bytes_max: u64,
}

/// The proposals and reads that have not finished.
struct Requests {
    proposals: Proposals,
    forwarded: ForwardDedup,
    reads: PendingReads,
    /// The first tick at which a proposal to remove this leader may start another transfer.
    next_removal_transfer: u64,
    /// Set while this leader is choosing its successor.
    successor_probe: Option<handover::SuccessorProbe>,
}

/// The extensions to the crate's election rules.
#[derive(Default)]
struct Elections {
    limits: ElectionLimits,
    guard: StartupGuard,
    failover: Failover,
}

/// The state of log replication, beyond the crate's.
struct Replication {
    followers: Followers,
    retention: Retention,
    transfers: SnapshotTransfers,
    promotions: Promotions,
    replicas: Replicas,
    /// Term and index of the last acknowledgement of entries to a leader.
    acknowledged: (u64, u64),
}

impl RaftEngine {
    /// Creates the engine at startup. A sole voter becomes the leader immediately.
    pub fn new(boot: RaftStartState, logger: &slog::Logger) -> Result<RaftEngine, Error> {
        let config = Config {
            id: boot.id.0,
            election_tick: boot.election_ticks,
            heartbeat_tick: 1,
            applied: boot.applied.0,
            max_size_per_msg: APPEND_BYTES_MAX,
            max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: boot.pre_vote,
            read_only_option: ReadOnlyOption::Safe,
            max_uncommitted_size: boot.uncommitted_bytes_max,
            max_committed_size_per_ready: 4 * 1024 * 1024,
            // The crate merges messages incorrectly: it adds entries to an empty message with a
            // later index, so the follower acknowledges entries it never received. Messages are
            // sent in batches anyway.
            batch_append: false,
            ..Config::default()
        };
        let conf_state = conf_state(&boot.membership);
        let alone = conf_state.voters == [boot.id.0];
        let (before, before_term) = boot.before;
        let mut log = LogStorage::new(before, before_term, boot.hard_state, conf_state);
        log.append(&boot.entries);
        let mut fingerprints = FingerprintFinder::default();
        fingerprints.appended(before_term.0, &boot.entries);
        let applied = boot.entries.partition_point(|entry| entry.index <= boot.applied.0);
        fingerprints.committed(&boot.entries[..applied]);
        let mut engine = RaftEngine {
            fingerprints,
            node: RaftCore::new(&config, log, logger)?,
            config: EngineConfig {
                id: boot.id,
                seed: boot.seed,
                election_ticks: boot.election_ticks,
                proposal_ticks: boot.proposal_ticks,
                pending_bytes_max: boot.uncommitted_bytes_max,
            },
            now: 0,
            applied: boot.applied,
            membership: boot.membership,
            peer_versions: BTreeMap::new(),
            effects: Vec::new(),
            requests: Requests {
                proposals: Proposals::default(),
                forwarded: ForwardDedup::default(),
                reads: PendingReads::new(boot.id, boot.seed),
                next_removal_transfer: 0,
                successor_probe: None,
            },
            batches: Batches::new(&boot.entries),
            backlog: Backlog::default(),
            disk: DiskHealth::default(),
            elections: Elections::default(),
            replication: Replication {
                followers: Followers::default(),
                retention: Retention::new(boot.catch_up_entries, boot.keeps_log),
                transfers: SnapshotTransfers::default(),
                promotions: Promotions::new(boot.promote_learners),
                replicas: Replicas::default(),
                acknowledged: (0, 0),
            },
        };
        engine.start_guard();
        engine.set_election_timeout();
        if alone {
            engine.node.campaign();
            engine.set_election_timeout();
        }
        Ok(engine)
    }

    /// Handles one input. Its effects are returned at the end of the turn.
    pub fn handle(&mut self, input: RaftInput) {
        let Some(input) = self.unless_held(input) else { return };
        match input {
            RaftInput::Propose { id, data, members } => {
                // The leader checks again, but one that cannot decode the command would not
                // respond.
                if let Some(version) = self.missing_version(&data) {
                    self.effects.push(RaftEffect::Reject(id, ProposeError::Unsupported(version)));
                } else if self.unwritable().is_some() {
                    self.effects.push(RaftEffect::Reject(id, ProposeError::Unwritable));
                } else if !self.requests.proposals.add(
                    id,
                    data,
                    members,
                    self.now,
                    self.config.pending_bytes_max,
                ) {
                    self.effects.push(RaftEffect::Reject(id, self.overload_error()));
                }
                return; // the node takes it at the end of the turn
            }
            // A follower's request for a read index would wait for its disk.
            RaftInput::Read { id } if !self.is_leader() && self.unwritable().is_some() => {
                self.effects.push(RaftEffect::ReadFailed(vec![id], ReadError::Unwritable));
            }
            RaftInput::Read { id } => return self.requests.reads.add(id, self.now),
            RaftInput::Step(message) => self.step(message),
            RaftInput::Snapshot { message, membership } => {
                if !self.has_snapshot_to_install() {
                    let index = Index(message.get_snapshot().get_metadata().index);
                    self.batches.received_membership = Some((index, membership));
                    self.step(message);
                }
            }
            RaftInput::Forwarded(checked) => self.forwarded(checked),
            RaftInput::Rejected(rejection) => self.rejected(&rejection),
            RaftInput::Unreachable(peer) => self.unreachable(peer),
            RaftInput::Link(peer, event) => self.link_changed(peer, event),
            RaftInput::SnapshotTaken(snapshot) => self.node.mut_store().offer(snapshot),
            RaftInput::SnapshotSent { to, outcome } => self.snapshot_sent(to, outcome),
            RaftInput::WalRead { peer, entries } => self.wal_read(peer, entries),
            RaftInput::PeerVersion(peer, version) => _ = self.peer_versions.insert(peer, version),
            RaftInput::Transfer(to) => self.transfer(to),
            RaftInput::HandOver { transfer, checkpoints } => self.hand_over(transfer, checkpoints),
            RaftInput::Tick => self.tick(),
            RaftInput::Persisted { number } => {
                self.disk.persisted();
                self.persisted(number);
            }
            RaftInput::Applied { index } => self.applied(index),
        }
        self.set_election_timeout();
    }

    /// Ends the turn: proposes or forwards queued proposals, starts a round for queued reads, and
    /// takes one Ready.
    ///
    /// Must be called repeatedly until it returns nothing. If `may_append` is false because
    /// WalWriter's queue is full, no Ready is taken, and only reads and a leader's messages
    /// make progress.
    pub fn end_turn(&mut self, may_append: bool) -> Vec<RaftEffect> {
        self.release_held();
        self.propose_waiting();
        self.check_successor_probe();
        self.start_read_round();
        self.end_read_rounds();
        self.send_without_ready(may_append);
        while may_append && self.node.has_ready() {
            if self.take_ready() {
                break; // only the caller knows whether there is room for another batch
            }
        }
        if may_append && mem::take(&mut self.batches.hard_state_due) {
            self.write_hard_state();
        }

        self.supply_followers();
        self.request_snapshot();
        self.set_election_timeout();
        mem::take(&mut self.effects)
    }

    /// Returns whether a batch is waiting for room in the WAL writer's mailbox.
    pub fn has_batch(&self) -> bool {
        self.node.has_ready()
    }

    pub fn term(&self) -> Term {
        Term(self.node.term())
    }

    /// Returns the highest index that is known to be committed.
    pub fn commit(&self) -> Index {
        Index(self.node.committed())
    }

    /// Returns the term of the log's last entry.
    pub fn last_term(&self) -> Term {
        Term(self.node.log_end().term)
    }

    /// Returns the last index of the log.
    pub fn last_index(&self) -> Index {
        Index(self.node.last_index())
    }

    /// Returns the leader, if one is known. One that is merely suspected to be down still counts.
    pub fn leader(&self) -> Option<MemberId> {
        self.node.leader().map(MemberId).or_else(|| self.suspected_leader())
    }

    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.node.role() == StateRole::Leader
    }

    /// Returns whether all proposals of this member are applied or have failed, and the messages
    /// that announce a membership change have been released.
    pub fn is_settled(&self) -> bool {
        self.requests.proposals.is_empty() && !self.batches.membership_due
    }

    /// Returns the size of the in-memory log, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.node.store().bytes()
    }

    /// Returns whether a received snapshot is awaiting its [`RaftEffect::Install`]. If so, another
    /// would be ignored.
    pub fn has_snapshot_to_install(&self) -> bool {
        self.node.has_snapshot_to_install()
    }

    /// Returns the membership as of the last committed entry.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Returns each peer's match index. Empty unless this member is the leader.
    pub fn matched(&self) -> impl Iterator<Item = (MemberId, Index)> {
        let peers = self.is_leader().then(|| self.node.peers()).into_iter().flatten();
        peers.map(|(id, progress)| (MemberId(id), Index(progress.matched)))
    }

    /// Returns the node, for tests that check invariants.
    pub fn node(&self) -> &RawNode<LogStorage> {
        self.node.raw()
    }

    fn tick(&mut self) {
        self.now += 1;
        if self.may_tick() && !self.is_awaiting_votes() {
            self.tick_node();
        }
        self.tick_failover();
        self.remind_successor();
        self.check_disk();
        self.check_store();
        self.check_commit();
        self.probe_voters();
        self.check_followers();
        self.release_transfers();
        self.tick_replicas();
        self.propose_refreshes();
        self.batches.hard_state_due = self.is_quiet();
        for abandoned in self.requests.proposals.expire(self.now, self.config.proposal_ticks) {
            self.effects.push(match abandoned {
                AbandonedProposal::NeverProposed(id) if self.is_backlog_full() => {
                    RaftEffect::Reject(id, ProposeError::StoreBehind)
                }
                AbandonedProposal::NeverProposed(id) => {
                    RaftEffect::Reject(id, ProposeError::NoLeader)
                }
                AbandonedProposal::Unknown(id) => RaftEffect::Reject(id, ProposeError::TimedOut),
            });
        }
        if !self.is_leader() {
            let timeout = (self.config.election_ticks as u64 / 2).max(2);
            self.requests.proposals.resend(self.term(), self.now, timeout);
        }
        self.promote_learner();
        let round_timeout = (self.config.election_ticks as u64 / 4).max(2);
        let late = self.requests.reads.expire(self.now, round_timeout, self.config.proposal_ticks);
        if !late.is_empty() {
            let error =
                if self.leader().is_some() { ReadError::TimedOut } else { ReadError::NoLeader };
            self.effects.push(RaftEffect::ReadFailed(late, error));
        }
    }

    /// Returns whether the crate may be ticked. During a snapshot install, an election would read
    /// replaced entries. A sole voter would win an election before its log is durable.
    fn may_tick(&self) -> bool {
        let wins_too_early = self.node.is_sole_voter() && !self.is_leader() && self.is_writing();
        !self.node.is_installing() && !wins_too_early
    }

    fn step(&mut self, mut message: Message) {
        self.note_peer_message(&message);
        if self.intercept_for_guard(&message) {
            return;
        }
        let verdict = self.node.check(&message, self.is_writing());
        if let Verdict::Drop(reason) = verdict {
            return self.message_dropped(&message, reason);
        }
        self.learn_committed(&message);
        self.note_response(&message);
        self.note_latency(&message);
        self.note_applied_index(&message);
        self.note_learner_response(&message);
        self.note_replica_response(&message);
        if let Verdict::LostTail { commit } = verdict {
            return self.request_lost_tail(&message, commit);
        }
        self.reject_outdated_vote_request(&mut message);
        if !self.sends_lost_entries(&message)
            && self.limit_vote(&mut message)
            && self.admit_vote_request(&message)
        {
            self.step_keeping_timer(message);
        }
        self.check_candidacy();
    }

    fn applied(&mut self, index: Index) {
        if index <= self.applied {
            return; // the driver has seen a later index in the published state
        }
        self.applied = index;
        self.backlog.applied(index);
        self.advance_applied();
        let served = self.requests.reads.applied(index);
        self.effects.extend(served.into_iter().map(|(ids, at)| RaftEffect::ReadReady(ids, at)));
    }

    /// Advances the crate's applied index and frees old entries. An installed snapshot counts only
    /// once it is durable.
    fn advance_applied(&mut self) {
        if self.batches.installing.is_some() {
            return;
        }
        self.node.advance_apply_to(self.applied.0);
        self.compact_log();
    }

    /// Returns committed entries for BackupWriter, up to `bytes_max` but at least one. Returns `None`
    /// if the first is no longer in memory. Entries before `from` may then be dropped from memory.
    pub fn read_log(&mut self, from: Index, to: Index, bytes_max: u64) -> Option<Vec<Entry>> {
        self.replication.retention.archive_from(from);
        let log = self.node.store();
        let context = GetEntriesContext::empty(false);
        // Store publishes a state before it reports the entries as applied, so `to` can be ahead.
        let end = to.min(self.commit()).min(Index(log.last_index().ok()?)).next();
        if from <= log.offset() || from >= end {
            return None;
        }
        log.entries(from.0, end.0, Some(bytes_max), context).ok()
    }

    /// Returns whether there are other members.
    fn has_peers(&self) -> bool {
        self.node.peers().next().is_some()
    }

    /// Starts one round for all queued reads. The crate silently drops a round that a new leader
    /// cannot serve yet, so a leader waits until it can. Rounds from other members may be lost in
    /// transit.
    fn start_read_round(&mut self) {
        if !self.requests.reads.wants_round(self.has_peers()) {
            return;
        }
        let can_start = match self.leader() {
            None => false,
            Some(leader) if leader == self.config.id => {
                self.is_leader() && self.node.has_committed_in_term()
            }
            Some(_) => true,
        };
        if can_start {
            let context = self.requests.reads.start_round(self.now);
            let queued = self.node.queue_len();
            self.node.read_index(context);
            self.spare_replicas_a_read(queued);
        }
    }

    /// Completes the rounds that have a read index. They bypass the Ready so that reads do not wait
    /// for the disk.
    fn end_read_rounds(&mut self) {
        for state in self.node.take_read_states() {
            let index = Index(state.index);
            let served = self.requests.reads.round_done(&state.request_ctx, index, self.applied);
            if !served.is_empty() {
                self.effects.push(RaftEffect::ReadReady(served, index));
            }
        }
    }

    /// Replaces the crate's random election timeout.
    fn set_election_timeout(&mut self) {
        let ticks = self.config.election_ticks;
        self.node.set_election_timeout(ticks + (self.draw() % ticks as u64) as usize);
    }

    /// Returns a number that is random, but the same throughout a term.
    fn draw(&self) -> u64 {
        mix(self.config.seed ^ mix(self.config.id.0) ^ mix(self.node.term().rotate_left(32)))
    }
}

/// Mixes the bits of a number with the SplitMix64 finalizer (Steele, Lea, Flood: "Fast splittable
/// pseudorandom number generators").
fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests;
