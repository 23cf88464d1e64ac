//! Drives RaftNode's engine: ends turns, encodes proposals, tracks waiting callers and executes
//! effects.
//!
//! The actor and the simulator share this driver, so all decision logic belongs here or in the
//! engine. They differ only in [`RaftOutput`], which provides the log, the Store, the peers and the
//! clocks.

mod freshness;
mod handover;
mod status;

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use raft::eraftpb::{
    self,
    EntryType::{EntryConfChange, EntryConfChangeV2, EntryNormal},
    MessageType::{MsgAppend, MsgSnapshot},
};

pub use super::output::RaftOutput;
use super::{
    ReadError,
    engine::{DiskFault, Notice, RaftEffect, RaftEngine, RaftInput, ReadId, RetentionLimits},
    wal_entry::{hard_state_to_wal, to_wal},
};
use crate::{
    actors::{
        ascending_map::AscendingMap,
        corruption_check::engine::CorruptionChecker,
        mailbox::{MailboxLimiter, ReplySender, wake_batch},
        peer::{InboundMessage, OutboundMessage},
        proposal::{ProposeError, ProposeReply},
        store::{ApplyBatch, engine::Committed},
        wal_writer::{Append, WalStatus},
    },
    command::{AlarmKind, Command, MemberChange, Proposal, ProposalId},
    freshness::{FreshnessEngine, FreshnessInput},
    metrics::MailboxMetrics as _,
    published::PublishedState,
    storage::mvcc::State,
    types::{Index, MemberId, Term, UnixNanos},
    wire::StateHash,
};

/// A turn ends early after this many inputs, so that a flood cannot delay callers for long.
const TURN_INPUTS_MAX: usize = 512;
/// A turn ends early after this many bytes of proposals.
const TURN_BYTES_MAX: usize = 1024 * 1024;
/// The limit on WAL retained for followers, as a multiple of the state's size.
const WAL_RETENTION_PER_STATE: u64 = 4;
/// The maximum retained size of the proposal encoding buffer.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// What a driver shares with other parts of the member, and its limits.
pub struct RaftDriverConfig {
    /// Where term, commit index and leader are published.
    pub published: Arc<PublishedState>,
    /// Limits the batches queued for WalWriter.
    pub wal_limiter: Arc<MailboxLimiter>,
    /// Limits the entries that are committed but not applied.
    pub apply_limiter: Arc<MailboxLimiter>,
    /// Reports whether the disk is full.
    pub wal_status: Arc<WalStatus>,
    /// Compares the members' states while this member is the leader.
    pub corruption_checker: CorruptionChecker,
    /// Decides how current the published state is.
    pub freshness: FreshnessEngine,
    /// The maximum size of an encoded proposal.
    pub proposal_bytes_max: usize,
    /// The first proposal ID. No earlier run of this member may have used this or any later ID.
    pub first_proposal: ProposalId,
}

/// The mailbox-independent part of RaftNode; see the module documentation.
pub struct RaftDriver {
    engine: RaftEngine,
    config: RaftDriverConfig,
    next_proposal: u64,
    next_read: u64,
    /// Callers whose proposals are in the log, but were not sent to the Store yet.
    proposing: AscendingMap<ProposalId, ProposeReply>,
    reading: AscendingMap<ReadId, ReplySender<Result<Index, ReadError>>>,
    /// The read that is in flight for the freshness engine.
    probe: Option<ReadId>,
    turn_inputs: usize,
    turn_bytes: usize,
    /// The timestamp shared by all proposals of the turn, set by the first one.
    turn_time: Option<UnixNanos>,
    is_turn_scheduled: bool,
    /// False once the member is stopping.
    is_accepting: bool,
    /// Completed when all accepted proposals have been applied.
    stopping: Option<ReplySender<()>>,
    /// Proposals are encoded here and then copied, because a fresh buffer would be reallocated
    /// several times.
    buffer: Vec<u8>,
    /// Raft messages of this turn.
    outbox: BTreeMap<MemberId, Vec<eraftpb::Message>>,
    /// The state of the last received snapshot until it is installed.
    received_state: Option<State>,
}

impl RaftDriver {
    /// Creates a driver; [`Self::start`] must follow.
    pub fn new(engine: RaftEngine, config: RaftDriverConfig) -> RaftDriver {
        let mut driver = RaftDriver {
            engine,
            next_proposal: config.first_proposal.0,
            config,
            next_read: 0,
            proposing: AscendingMap::default(),
            reading: AscendingMap::default(),
            probe: None,
            turn_inputs: 0,
            turn_bytes: 0,
            turn_time: None,
            is_turn_scheduled: false,
            is_accepting: true,
            stopping: None,
            buffer: Vec::new(),
            outbox: BTreeMap::new(),
            received_state: None,
        };
        driver.publish_fingerprints(); // before the first handshake
        driver
    }

    pub fn engine(&self) -> &RaftEngine {
        &self.engine
    }

    /// See [`RaftEngine::read_log`].
    pub fn read_log(
        &mut self,
        from: Index,
        to: Index,
        bytes_max: u64,
    ) -> Option<Vec<eraftpb::Entry>> {
        self.engine.read_log(from, to, bytes_max)
    }

    /// Connects to the peers and executes the engine's startup effects.
    pub fn start(&mut self, output: &mut impl RaftOutput) {
        output.set_members(self.engine.membership());
        self.end_turn(output);
    }

    /// Handles one input of the engine within the turn.
    pub fn handle(&mut self, input: RaftInput, output: &mut impl RaftOutput) {
        if self.turn_inputs == 0 {
            self.check_applied();
        }
        self.engine.handle(input);
        self.turn_inputs += 1;
        if self.turn_inputs >= TURN_INPUTS_MAX || self.turn_bytes >= TURN_BYTES_MAX {
            self.end_turn(output);
        } else if !mem::replace(&mut self.is_turn_scheduled, true) {
            output.schedule_end_turn();
        }
    }

    /// Tells the engine how far the Store is. The Store sends a message only on request, because that
    /// costs a wake-up. Returns whether it has made progress.
    fn check_applied(&mut self) -> bool {
        self.engine.set_backlog_limit(self.config.apply_limiter.capacity());
        let index = self.config.published.raft.applied();
        let is_new = index > self.engine.applied_index();
        if is_new {
            self.engine.handle(RaftInput::Applied { index });
        }
        is_new
    }

    /// Ends the turn scheduled by [`RaftOutput::schedule_end_turn`].
    pub fn scheduled_end_turn(&mut self, output: &mut impl RaftOutput) {
        self.is_turn_scheduled = false;
        self.end_turn(output);
    }

    fn end_turn(&mut self, output: &mut impl RaftOutput) {
        (self.turn_inputs, self.turn_bytes, self.turn_time) = (0, 0, None);
        self.update_disk_fault();
        self.carry_out(output);
        if let Some(change) = self.publish(output) {
            self.update_freshness(change, output);
            self.carry_out(output);
        }
        self.publish_fingerprints();
        self.publish_disk();
        if self.stopping.is_some() {
            // Without a quorum, the proposals never settle, and the commit index matters most.
            let is_settled = self.engine.is_settled();
            self.engine.flush();
            self.carry_out(output);
            if let Some(reply) = self.stopping.take_if(|_| is_settled) {
                _ = reply.send(()); // the receiver may be dropped
            }
        }
    }

    /// Executes effects until the engine has none left or WalWriter's queue is full.
    fn carry_out(&mut self, output: &mut impl RaftOutput) {
        loop {
            let is_full = self.config.wal_limiter.is_full();
            let effects = self.engine.end_turn(!is_full);
            if effects.is_empty() {
                if is_full && self.engine.has_batch() {
                    self.config.wal_limiter.count_delay();
                }
                if self.engine.awaits_store() {
                    self.config.published.raft.await_applied();
                    if self.check_applied() {
                        continue;
                    }
                }
                if self.engine.is_holding_back() {
                    self.config.apply_limiter.count_delay();
                }
                break;
            }
            wake_batch::batch_wakes(|| {
                for effect in effects {
                    self.perform(effect, output);
                }
            });
            self.send_raft_messages(output);
        }
    }

    fn perform(&mut self, effect: RaftEffect, output: &mut impl RaftOutput) {
        let status = &self.config.published.raft;
        match effect {
            RaftEffect::Send(messages) => {
                for message in messages {
                    self.outbox.entry(MemberId(message.to)).or_default().push(message);
                }
            }
            RaftEffect::Forward { to, forward } => {
                output.send(to, OutboundMessage::Forward(forward));
            }
            RaftEffect::RejectForward { to, rejection } => {
                output.send(to, OutboundMessage::Rejection(rejection));
            }
            RaftEffect::Install(snapshot) => {
                let received = self.received_state.take().filter(|state| {
                    state.applied_index.0 == snapshot.index && state.applied_term.0 == snapshot.term
                });
                output
                    .install(received.expect("the state came with the message that is installed"));
            }
            RaftEffect::Append { number, installed, entries, hard_state, must_sync } => {
                let permit = self.config.wal_limiter.force_acquire();
                output.append(Append {
                    number,
                    installed,
                    entries: entries.into_iter().map(to_wal).collect(),
                    hard_state: hard_state.as_ref().map(hard_state_to_wal),
                    must_sync,
                    permit,
                });
            }
            RaftEffect::Apply(entries) => {
                // The applied index must never be seen ahead of the commit index.
                status.commit.store(self.engine.commit().0, Ordering::Release);
                let permit = self.config.apply_limiter.force_acquire_many(entries.len());
                let entries = entries.into_iter().map(|entry| Committed {
                    index: Index(entry.index),
                    term: Term(entry.term),
                    data: match entry.get_entry_type() {
                        EntryNormal => entry.data,
                        EntryConfChange | EntryConfChangeV2 => entry.context,
                    },
                });
                let (entries, waiting) = (entries.collect(), mem::take(&mut self.proposing));
                output.apply(ApplyBatch { entries, waiting, permit });
            }
            RaftEffect::Reject(id, error) => {
                status.failed.fetch_add(1, Ordering::Relaxed);
                if error == ProposeError::StoreBehind {
                    self.config.apply_limiter.count_rejection();
                }
                match self.proposing.remove(id) {
                    Some(caller) => _ = caller.send(Err(error)), // the receiver may be dropped
                    None => output.fail_proposal(id, error),
                }
            }
            RaftEffect::ReadReady(ids, index) => {
                self.end_probe(&ids, Some(index), output);
                for caller in ids.into_iter().filter_map(|id| self.reading.remove(id)) {
                    _ = caller.send(Ok(index)); // the receiver may be dropped
                }
            }
            RaftEffect::ReadFailed(ids, error) => {
                let of_clients = ids.iter().filter(|&&id| Some(id) != self.probe).count();
                status.reads_failed.fetch_add(of_clients as u64, Ordering::Relaxed);
                self.end_probe(&ids, None, output);
                for caller in ids.into_iter().filter_map(|id| self.reading.remove(id)) {
                    _ = caller.send(Err(error)); // the receiver may be dropped
                }
            }
            RaftEffect::TakeSnapshot(index) => output.request_snapshot(index),
            RaftEffect::VerifySnapshot(index) => output.verify_snapshot(index),
            RaftEffect::ReadWal { peer, range } => output.read_wal(peer, range),
            RaftEffect::StoppedWaitingFor(voter) => output.stopped_waiting_for(voter),
            RaftEffect::Membership(membership) => output.set_members(&membership),
            RaftEffect::Promote(id) => {
                tracing::info!(
                    member = format!("{id:x}"),
                    "promoting a learner that has caught up"
                );
                let promote = Command::Members(MemberChange::Promote { id });
                self.propose_within_turn(promote, output.wall_clock());
            }
            RaftEffect::LacksCommitted { last, committed } => {
                output.lacks_committed(last, committed);
            }
            RaftEffect::Contradicts { leader, committed } => output.contradicts(leader, committed),
            RaftEffect::Notice(notice) => {
                let counter = match notice {
                    Notice::LeaderDown(_) => &status.leaders_suspected,
                    Notice::SteppingAside { .. } => &status.disk_transfers,
                    Notice::StoreStalled { .. } => &status.store_transfers,
                };
                counter.fetch_add(1, Ordering::Relaxed);
                output.notice(notice);
            }
            RaftEffect::CheckpointLeases(transfer) => output.checkpoint_leases(transfer),
            RaftEffect::Removed => output.removed(),
        }
    }

    /// Sends this turn's Raft messages, batched by peer. Snapshots are sent separately.
    fn send_raft_messages(&mut self, output: &mut impl RaftOutput) {
        for (to, mut messages) in mem::take(&mut self.outbox) {
            let is_snapshot = |m: &mut eraftpb::Message| m.get_msg_type() == MsgSnapshot;
            for snapshot in messages.extract_if(.., is_snapshot) {
                output.send(to, OutboundMessage::Snapshot(snapshot));
            }
            let appends = messages.iter().filter(|m| m.get_msg_type() == MsgAppend).count();
            let status = &self.config.published.raft;
            status.appends_sent.fetch_add(appends as u64, Ordering::Relaxed);
            if !messages.is_empty() {
                output.send(to, OutboundMessage::Raft(messages));
            }
        }
    }

    /// Tells the engine about the state of the disk. Returns whether it is full.
    fn update_disk_fault(&mut self) -> bool {
        let published = &self.config.published;
        // A follower that needs a snapshot appends nothing, so its WAL does not notice.
        let is_full = self.config.wal_status.no_space.load(Ordering::Acquire)
            || published.obstacles.lacks_space_to_catch_up(self.engine.commit());
        let detached = published.disk.is_detached().then_some(DiskFault::Detached);
        self.engine.set_disk_fault(detached.or(is_full.then_some(DiskFault::Full)));
        is_full
    }

    /// Proposes a command and returns the proposal ID. `caller` gets a response when it is applied
    /// or fails.
    pub fn propose(
        &mut self,
        command: Command,
        caller: Option<ProposeReply>,
        output: &mut impl RaftOutput,
    ) -> ProposalId {
        let id = ProposalId(self.next_proposal);
        let time = *self.turn_time.get_or_insert_with(|| output.wall_clock());
        match self.encode(command, time) {
            Ok((data, input)) => {
                self.turn_bytes += data;
                if let Some(caller) = caller {
                    self.proposing.insert(id, caller);
                }
                self.handle(input, output);
            }
            Err(error) => {
                _ = caller.map(|caller| caller.send(Err(error))); // the receiver may be dropped
            }
        }
        id
    }

    /// Proposes an internal command that has no caller.
    fn propose_within_turn(&mut self, command: Command, now: UnixNanos) {
        if let Ok((_, input)) = self.encode(command, now) {
            self.engine.handle(input);
        }
    }

    /// Encodes a command as a proposal with the next ID.
    fn next_proposal(&mut self, command: Command, time: UnixNanos) -> (ProposalId, Bytes) {
        let id = ProposalId(self.next_proposal);
        self.next_proposal += 1;
        let member = self.config.published.identity.member_id;
        let proposal = Proposal { id, member, time, command };
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        rmp_serde::encode::write(&mut self.buffer, &proposal)
            .expect("plain data is encoded into memory");
        (id, Bytes::copy_from_slice(&self.buffer))
    }

    /// Returns the size of a command's proposal and the engine's input, unless it is rejected.
    fn encode(
        &mut self,
        command: Command,
        time: UnixNanos,
    ) -> Result<(usize, RaftInput), ProposeError> {
        let members = matches!(command, Command::Members(_));
        let (id, data) = self.next_proposal(command, time);
        if !self.is_accepting {
            return Err(ProposeError::Stopping);
        }
        if data.len() > self.config.proposal_bytes_max {
            return Err(ProposeError::TooLarge);
        }
        if self.update_disk_fault() && self.engine.unwritable().is_none() {
            return Err(ProposeError::NoSpace);
        }
        Ok((data.len(), RaftInput::Propose { id, data, members }))
    }

    /// Obtains a read index for `caller`.
    pub fn read_index(
        &mut self,
        caller: ReplySender<Result<Index, ReadError>>,
        output: &mut impl RaftOutput,
    ) {
        if !self.is_accepting {
            _ = caller.send(Err(ReadError::Stopping)); // the receiver may be dropped
            return;
        }
        let id = ReadId(self.next_read);
        self.next_read += 1;
        self.reading.insert(id, caller);
        self.handle(RaftInput::Read { id }, output);
    }

    /// Handles a heartbeat tick.
    pub fn tick(&mut self, output: &mut impl RaftOutput) {
        self.check_for_corruption(output.wall_clock());
        self.track_catch_up();
        self.update_disk_fault();
        self.update_freshness(FreshnessInput::Tick, output);
        self.handle(RaftInput::Tick, output);
        let obstacles = &self.config.published.obstacles;
        obstacles.set_raft(self.engine.obstacle());
        obstacles.lacks_write_quorum.store(self.engine.lacks_write_quorum(), Ordering::Relaxed);
    }

    /// Scales the WAL that is retained for followers with the state, because a larger snapshot
    /// takes longer to transfer. Publishes the peers' snapshots and lag.
    fn track_catch_up(&mut self) {
        let published = &self.config.published;
        let state = published.state.load();
        let scaled = WAL_RETENTION_PER_STATE * state.data_bytes();
        self.engine.retention_mut().wal_bytes = scaled.max(RetentionLimits::default().wal_bytes);
        if let bytes @ 1.. = published.memory.raft_log_bytes.load(Ordering::Relaxed) {
            self.engine.retention_mut().reduced_memory_bytes = bytes;
        }
        self.publish_progress();
    }

    /// Proposes a checkpoint when a state comparison is due, and an alarm for each diverging
    /// member. An alarm stops all writes, so a diverging replica is removed instead.
    fn check_for_corruption(&mut self, now: UnixNanos) {
        let is_alone = self.engine.membership().members().len() < 2;
        if self.config.corruption_checker.tick(self.engine.is_leader() && !is_alone) {
            self.propose_within_turn(Command::Checkpoint, now);
        }
        let differing = self.config.corruption_checker.differing(self.engine.membership());
        for (index, member) in differing {
            if self.engine.membership().is_replica(member) {
                tracing::error!(
                    member = format!("{member:x}"), %index,
                    "a replica's state differs from the majority; removing it from the cluster"
                );
                let remove = Command::Members(MemberChange::Remove { id: member });
                self.propose_within_turn(remove, now);
                continue;
            }
            tracing::error!(
                member = format!("{member:x}"), %index,
                "this member's state differs from the majority; raising the CORRUPT alarm"
            );
            let kind = AlarmKind::Corrupt;
            self.propose_within_turn(Command::Alarm { member, kind, raised: true }, now);
            if member == self.config.published.identity.member_id {
                self.engine.handle(RaftInput::Transfer(None));
            }
        }
    }

    /// Handles a message from a peer.
    pub fn receive(
        &mut self,
        from: MemberId,
        message: InboundMessage,
        output: &mut impl RaftOutput,
    ) {
        match message {
            InboundMessage::Raft(messages) => {
                for message in messages {
                    if message.get_msg_type() == MsgAppend {
                        let status = &self.config.published.raft;
                        status.appends_received.fetch_add(1, Ordering::Relaxed);
                    }
                    self.handle(RaftInput::Step(message), output);
                }
            }
            InboundMessage::Forward(checked) => {
                let proposals = checked.forward().proposals.iter();
                self.turn_bytes += proposals.map(|p| p.data.len()).sum::<usize>();
                self.handle(RaftInput::Forwarded(checked), output);
            }
            InboundMessage::Rejection(rejection) => {
                self.handle(RaftInput::Rejected(rejection), output);
            }
            InboundMessage::StateHash(StateHash { index, hash }) => {
                self.config.corruption_checker.digested(from, index, hash);
            }
        }
    }

    /// Handles a snapshot from the leader. The file is already durable, and `state` was loaded from
    /// it.
    pub fn receive_snapshot(
        &mut self,
        message: eraftpb::Message,
        state: State,
        output: &mut impl RaftOutput,
    ) {
        if self.engine.has_snapshot_to_install() {
            // The previous one is not installed yet. The leader resends this one if needed.
            return output.discard(state);
        }
        let membership = Arc::clone(state.membership());
        self.received_state = Some(state);
        self.handle(RaftInput::Snapshot { message, membership }, output);
        if let Some(rejected) =
            self.received_state.take_if(|_| !self.engine.has_snapshot_to_install())
        {
            output.discard(rejected);
        }
    }

    /// Handles this member's state hash at `index`, which the leader compares with those of the
    /// other members.
    pub fn state_hashed(&mut self, index: Index, hash: u64, output: &mut impl RaftOutput) {
        let own = self.config.published.identity.member_id;
        match self.engine.leader() {
            Some(leader) if leader == own => {
                self.config.corruption_checker.digested(own, index, hash);
            }
            Some(leader) => {
                output.send(leader, OutboundMessage::StateHash(StateHash { index, hash }));
            }
            None => {} // the next checkpoint is compared
        }
    }

    /// Rejects further proposals and reads. `caller` gets a response when all accepted proposals
    /// are settled.
    pub fn stop_accepting(&mut self, caller: ReplySender<()>, output: &mut impl RaftOutput) {
        self.is_accepting = false;
        self.stopping = Some(caller);
        self.end_turn(output);
    }
}
