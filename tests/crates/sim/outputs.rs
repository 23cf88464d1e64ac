//! Carries the messages of RaftNode, the Store and LeaseKeeper to each other, to the disk and to
//! the network.
//!
//! On the way they are compared with the ledger, and planted bugs change them.

use callboard::actors::mailbox::{MailboxError, ReplyReceiver, ReplySender};
use callboard::actors::peer::OutboundMessage;
use callboard::actors::raft_node::driver::RaftOutput;
use callboard::actors::raft_node::engine::{Notice, RaftInput, Transfer};
use callboard::actors::snapshotter::SnapshotterCommand;
use callboard::actors::store::driver::StoreOutput;
use callboard::actors::store::{ApplyBatch, LocalLeaseRequest, engine::Committed};
use callboard::actors::wal_writer::Append;
use callboard::actors::{
    lease_keeper::engine::{LeaseKeeperEffect, LeaseKeeperInput, RequestId},
    proposal::ProposeError,
};
use callboard::command::{Command, Proposal, ProposalId, UnsupportedCommand};
use callboard::storage::mvcc::{Membership, State, codec};
use callboard::storage::wal::EntryRange;
use callboard::types::{Index, MemberId, UnixNanos};
use callboard::wire::LeaseRequest;

use super::invariants::Invariant;
use super::member::LeaseCaller;
use super::settings::Planted;
use super::world::{Event, World};

/// The outputs of the actors of member `m`.
pub struct Outputs<'a> {
    pub world: &'a mut World,
    pub m: usize,
}

impl RaftOutput for Outputs<'_> {
    fn wall_clock(&self) -> UnixNanos {
        self.world.members[self.m].wall_clock(self.world.now)
    }

    fn steady_clock(&self) -> UnixNanos {
        self.world.members[self.m].moment(self.world.now).steady
    }

    fn schedule_end_turn(&mut self) {} // each turn of the simulator ends when the mailbox is empty

    fn append(&mut self, mut batch: Append) {
        let number = batch.number;
        self.world.appended(self.m, &batch);
        if self.world.options.planted == Some(Planted::UnsavedVote)
            && let Some(hard_state) = &mut batch.hard_state
        {
            hard_state.vote = MemberId(0);
        }
        if let Some(mailboxes) = &mut self.world.members[self.m].mailboxes {
            mailboxes.wal_bytes +=
                batch.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
            assert!(mailboxes.wal.try_send(batch).is_ok(), "there is room for each permit");
        }
        if self.world.options.planted == Some(Planted::AcknowledgedBeforeSync) {
            self.world.tell_persisted(self.m, number);
        }
        self.world.wal_soon(self.m);
    }

    fn apply(&mut self, mut batch: ApplyBatch) {
        let entries = &mut batch.entries;
        let member = &mut self.world.members[self.m];
        member.commits.extend(entries.iter().map(|entry| (entry.index.0, entry.term.0)));
        member.given_to_store = entries.last().map_or(member.given_to_store, |last| last.index);
        match self.world.options.planted {
            Some(Planted::LostMemberChange) => {
                let is_change = |entry: &&mut Committed| {
                    let proposal = Proposal::decode(&entry.data);
                    proposal.is_ok_and(|proposal| matches!(proposal.command, Command::Members(_)))
                };
                entries.iter_mut().filter(is_change).for_each(|entry| entry.data.clear());
            }
            Some(Planted::SkippedWrite) if self.m == 0 => {
                let last = entries.last_mut().filter(|entry| entry.index.0.is_multiple_of(50));
                _ = last.map(|last| last.data.clear());
            }
            _ => {}
        }
        self.world.tell_store(self.m, |store, outputs| store.apply(batch, outputs));
    }

    fn fail_proposal(&mut self, id: ProposalId, error: ProposeError) {
        self.world.tell_store(self.m, move |store, _| store.fail_proposal(id, error));
    }

    fn install(&mut self, state: State) {
        let (m, index) = (self.m, state.applied_index);
        self.world.members[m].given_to_store = index;
        self.world.stats.installs += 1;
        self.world.trace.line(self.world.now, || format!("{} installs {index}", m + 1));
        self.world.tell_store(m, |store, outputs| store.install(state, outputs));
    }

    fn discard(&mut self, _: State) {}

    fn checkpoint_leases(&mut self, transfer: Transfer) {
        self.world.tell_store(self.m, move |store, Outputs { world, m }| {
            let ttls = store.checkpoint_leases(transfer.term);
            world.stats.handed_over += ttls.leases.len() as u64;
            world.tell_raft(*m, move |raft, outputs| raft.hand_over(transfer, ttls, outputs));
        });
    }

    fn send(&mut self, to: MemberId, message: OutboundMessage) {
        self.world.send(self.m, to, message);
    }

    fn set_members(&mut self, _: &Membership) {}

    fn request_snapshot(&mut self, index: Index) {
        self.world.tell_snapshotter(self.m, SnapshotterCommand::TakeForPeer(index));
    }

    fn verify_snapshot(&mut self, index: Index) {
        self.world.tell_snapshotter(self.m, SnapshotterCommand::Verify(index));
    }

    fn read_wal(&mut self, peer: MemberId, range: EntryRange) {
        let (m, member) = (self.m, &mut self.world.members[self.m]);
        let (life, delay) = (member.life, member.random.below(member.latency));
        self.world.after(delay, Event::ReadWal { m, life, peer, range });
    }

    fn stopped_waiting_for(&mut self, voter: MemberId) {
        let m = self.m;
        self.world.trace.line(self.world.now, || format!("{} stops waiting for {voter}", m + 1));
        self.world.note_unheard_voter(m, voter);
    }

    fn notice(&mut self, notice: Notice) {
        let kind = match notice {
            Notice::LeaderDown(_) => "leader suspected",
            Notice::SteppingAside { .. } => "leader stepped aside",
            Notice::StoreStalled { .. } => "leader left its stalled store",
        };
        *self.world.stats.notices.entry(kind).or_default() += 1;
        let m = self.m + 1;
        self.world.trace.line(self.world.now, || format!("{m} reports {notice:?}"));
    }

    fn removed(&mut self) {
        self.world.members[self.m].is_removed = true;
    }

    fn lacks_committed(&mut self, last: Index, committed: Index) {
        let m = self.m + 1;
        self.world.trace.line(self.world.now, || {
            format!("{m} cannot be elected: it has {last}, and {committed} is committed")
        });
    }

    fn contradicts(&mut self, leader: MemberId, committed: Index) {
        let what = format!("{leader} contradicts what member {} has up to {committed}", self.m + 1);
        self.world.check(Err(Invariant::StateMachineSafety.broken(what)));
    }
}

impl StoreOutput for Outputs<'_> {
    fn applied(&mut self, index: Index) {
        self.world.tell_raft_input(self.m, RaftInput::Applied { index });
    }

    fn propose(&mut self, command: Command) {
        self.world.tell_raft(self.m, |raft, outputs| _ = raft.propose(command, None, outputs));
    }

    fn hash_state(&mut self, state: State) {
        let (index, hash) = (state.applied_index, u64::from(codec::digest(&state)));
        self.world.tell_raft(self.m, move |raft, outputs| raft.state_hashed(index, hash, outputs));
    }

    fn halt(&mut self, error: &UnsupportedCommand) -> ! {
        panic!("{error}")
    }
}

impl World {
    /// Puts an input into LeaseKeeper's mailbox.
    pub fn tell_lease_keeper(&mut self, m: usize, input: LeaseKeeperInput) {
        let life = self.members[m].life;
        let delay = self.members[m].random.below(self.settings.scheduling_delay);
        self.after(delay, Event::LeaseKeeper { m, life, input });
    }

    /// Sends a client's request to LeaseKeeper.
    pub fn ask_lease_keeper(&mut self, m: usize, request: LeaseRequest, caller: LeaseCaller) {
        let Some(run) = &mut self.members[m].run else { return };
        let id = RequestId(run.next_lease_request);
        run.next_lease_request += 1;
        run.lease_callers.insert(id, caller);
        self.tell_lease_keeper(m, LeaseKeeperInput::Request { id, requests: vec![request] });
    }

    pub fn lease_keeper(&mut self, m: usize, input: LeaseKeeperInput) {
        let Some(run) = &mut self.members[m].run else { return };
        let now = run.published.raft.leadership();
        for effect in run.lease_keeper.handle(input, now) {
            self.lease_keeper_effect(m, effect);
        }
    }

    fn lease_keeper_effect(&mut self, m: usize, effect: LeaseKeeperEffect) {
        match effect {
            LeaseKeeperEffect::ScheduleFlush => {
                self.tell_lease_keeper(m, LeaseKeeperInput::Flush);
            }
            LeaseKeeperEffect::ReadIndex { batch }
                if self.options.planted == Some(Planted::LeasesWithoutReadIndex) =>
            {
                let input = LeaseKeeperInput::ReadIndexDone { batch, succeeded: true };
                self.tell_lease_keeper(m, input);
            }
            LeaseKeeperEffect::ReadIndex { batch } => {
                let (caller, reply) = ReplySender::channel();
                self.tell_raft(m, |raft, outputs| raft.read_index(caller, outputs));
                self.on_lease_reply(m, reply, move |reply| {
                    let succeeded = matches!(reply, Ok(Ok(_)));
                    LeaseKeeperInput::ReadIndexDone { batch, succeeded }
                });
            }
            LeaseKeeperEffect::AskStore { batch, term, requests } => {
                let (caller, reply) = ReplySender::channel();
                let request = LocalLeaseRequest { term, requests };
                self.tell_store(m, |store, _| {
                    _ = caller.send(store.handle_lease_requests(request));
                });
                self.on_lease_reply(m, reply, move |reply| {
                    let responses = reply.ok().flatten();
                    LeaseKeeperInput::StoreResponded { batch, responses }
                });
            }
            LeaseKeeperEffect::Propose { batch, command } => {
                self.stats.checkpointed += 1;
                let (caller, reply) = ReplySender::channel();
                self.tell_raft(m, |raft, outputs| {
                    raft.propose(command, Some(caller), outputs);
                });
                self.on_lease_reply(m, reply, move |reply| {
                    let succeeded = matches!(reply, Ok(Ok(_)));
                    LeaseKeeperInput::Proposed { batch, succeeded }
                });
            }
            LeaseKeeperEffect::Forward { to, batch } => {
                self.send(m, to, OutboundMessage::LeaseRequests(batch));
            }
            LeaseKeeperEffect::RespondToPeer { to, batch } => {
                self.send(m, to, OutboundMessage::LeaseResponses(batch));
            }
            LeaseKeeperEffect::Respond(id, response) => {
                let run = self.members[m].run.as_mut();
                let caller = run.and_then(|run| run.lease_callers.remove(&id));
                _ = caller.map(|caller| caller.send(response)); // the client may have given up
            }
        }
    }

    fn on_lease_reply<T: 'static>(
        &mut self,
        m: usize,
        reply: ReplyReceiver<T>,
        input: impl FnOnce(Result<T, MailboxError>) -> LeaseKeeperInput + 'static,
    ) {
        let (life, delay) = (self.members[m].life, self.settings.scheduling_delay);
        self.on_reply(reply, delay, move |reply| {
            let input = input(reply);
            Event::LeaseKeeper { m, life, input }
        });
    }
}
