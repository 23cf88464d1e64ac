//! The RaftNode actor: wraps the driver and owns the mailbox and the handles to WalWriter, the
//! Store and the peers.

mod handlers;

use std::collections::BTreeMap;

use actix::{Actor, ActorFutureExt as _, Addr, AsyncContext, Context, Handler, Message};

use handlers::HandOver;

use super::{
    driver::{RaftDriver, RaftOutput},
    engine::{Notice, RaftInput, Transfer},
    wal_entry::to_raft,
};
use crate::{
    actors::{
        background,
        mailbox::{ReplySender, busy_poll, thread_waker::WakingSender},
        peer::{Network, OutboundMessage},
        proposal::ProposeError,
        snapshotter::{SnapshotterCommand, SnapshotterHandle},
        store::{ApplyBatch, CheckpointLeases, FailWaiting, Install, actor::Store},
        wal_writer::Append,
    },
    clock::{steady_clock, wall_clock},
    command::ProposalId,
    storage::{
        mvcc::{Membership, State},
        wal::{EntryRange, WalReader},
    },
    types::{Index, MemberId, UnixNanos},
};

/// The size of a chunk of entries that is read back from the WAL.
const WAL_CHUNK_BYTES: usize = 4 << 20;

/// RaftNode's handles to the other parts of the member.
pub struct RaftNodeDeps {
    /// Applies committed entries.
    pub store: Addr<Store>,
    /// Writes the log. Only RaftNode sends batches.
    pub wal_writer: WakingSender<Append>,
    /// Sends messages to the peers.
    pub network: Box<dyn Network>,
    /// Takes and verifies snapshots for peers.
    pub snapshotter: SnapshotterHandle,
    /// Reads entries back from the WAL.
    pub wal_reader: WalReader,
    /// Stops the process, because this member was removed from the cluster.
    pub removed: Box<dyn Fn() + Send>,
}

/// Runs the Raft protocol for this member; see [`super`].
pub struct RaftNode {
    driver: RaftDriver,
    deps: RaftNodeDeps,
    /// The WAL read position of each follower that has been served from the WAL.
    wal_readers: BTreeMap<MemberId, WalReader>,
    /// Completed when the actor has stopped.
    stopping: Option<ReplySender<()>>,
}

impl RaftNode {
    /// Creates the actor without starting it.
    pub fn new(driver: RaftDriver, deps: RaftNodeDeps) -> Self {
        RaftNode { driver, deps, wal_readers: BTreeMap::new(), stopping: None }
    }

    /// Returns the driver, and the output that its methods need.
    fn parts<'a>(
        &'a mut self,
        ctx: &'a mut Context<Self>,
    ) -> (&'a mut RaftDriver, ActorOutput<'a>) {
        (
            &mut self.driver,
            ActorOutput { deps: &mut self.deps, wal_readers: &mut self.wal_readers, ctx },
        )
    }
}

struct ActorOutput<'a> {
    deps: &'a mut RaftNodeDeps,
    wal_readers: &'a mut BTreeMap<MemberId, WalReader>,
    ctx: &'a mut Context<RaftNode>,
}

impl RaftOutput for ActorOutput<'_> {
    fn wall_clock(&self) -> UnixNanos {
        wall_clock()
    }

    fn steady_clock(&self) -> UnixNanos {
        steady_clock()
    }

    fn schedule_end_turn(&mut self) {
        self.ctx.notify(EndTurn); // arrives once the mailbox is empty
    }

    fn append(&mut self, batch: Append) {
        busy_poll::record_step(batch.entries.len());
        // The channel has a slot for every permit, and WalWriter outlives this actor unless it has
        // failed, in which case the process is exiting.
        if self.deps.wal_writer.try_send(batch).is_err() {
            tracing::error!("the WAL writer has stopped; aborting");
            crate::telemetry::flush();
            std::process::abort();
        }
    }

    fn apply(&mut self, batch: ApplyBatch) {
        busy_poll::record_step(batch.entries.len());
        self.deps.store.do_send(batch);
    }

    fn fail_proposal(&mut self, id: ProposalId, error: ProposeError) {
        self.deps.store.do_send(FailWaiting { id, error });
    }

    fn install(&mut self, state: State) {
        self.deps.store.do_send(Install(state));
    }

    fn discard(&mut self, state: State) {
        tokio::task::spawn_blocking(move || drop(state));
    }

    fn checkpoint_leases(&mut self, transfer: Transfer) {
        let raft_node = self.ctx.address();
        let done = Box::new(move |ttls| raft_node.do_send(HandOver { transfer, ttls }));
        self.deps.store.do_send(CheckpointLeases { term: transfer.term, done });
    }

    fn send(&mut self, to: MemberId, message: OutboundMessage) {
        self.deps.network.send(to, message);
    }

    fn set_members(&mut self, membership: &Membership) {
        self.wal_readers.retain(|&id, _| membership.member(id).is_some());
        self.deps.network.members(membership);
    }

    fn request_snapshot(&mut self, index: Index) {
        self.deps.snapshotter.request_for_peer(index);
    }

    fn verify_snapshot(&mut self, index: Index) {
        self.deps.snapshotter.try_send(SnapshotterCommand::Verify(index));
    }

    fn read_wal(&mut self, peer: MemberId, range: EntryRange) {
        let reader = self.wal_readers.remove(&peer);
        let mut reader = reader.unwrap_or_else(|| self.deps.wal_reader.clone());
        let reading = background::spawn_blocking(move || {
            let entries = reader.read(range, WAL_CHUNK_BYTES).unwrap_or_else(|error| {
                let peer = format!("{peer:x}");
                tracing::warn!(%error, peer, "cannot read the WAL for a peer; it needs a snapshot");
                Vec::new()
            });
            (reader, entries.into_iter().map(to_raft).collect())
        });
        let reading = actix::fut::wrap_future(reading);
        self.ctx.spawn(reading.map(move |result, node: &mut RaftNode, ctx| {
            let Ok((reader, entries)) = result else { return }; // the runtime is shutting down
            node.wal_readers.insert(peer, reader);
            let (driver, mut output) = node.parts(ctx);
            driver.handle(RaftInput::WalRead { peer, entries }, &mut output);
        }));
    }

    fn stopped_waiting_for(&mut self, voter: MemberId) {
        tracing::info!(
            peer = format!("{voter:x}"),
            "no longer waiting for this voter's log; taking part in elections without it"
        );
    }

    fn notice(&mut self, notice: Notice) {
        match notice {
            Notice::LeaderDown(leader) => tracing::warn!(
                leader = format!("{leader:x}"),
                "the leader appears to have exited; not waiting for the election timeout"
            ),
            Notice::SteppingAside { to, fault } => tracing::warn!(
                peer = format!("{to:x}"), reason = %fault,
                "transferring leadership to a member with a healthy disk"
            ),
            Notice::StoreStalled { to } => tracing::warn!(
                peer = format!("{to:x}"),
                "this member is not applying entries; transferring leadership to one that is ahead"
            ),
        }
    }

    fn removed(&mut self) {
        (self.deps.removed)();
    }

    fn lacks_committed(&mut self, last: Index, committed: Index) {
        tracing::error!(
            %last, %committed,
            "no leader: entries were committed that this member lacks, and no member that has them \
             is responding. Start the member with the newest data. If data directories were \
             restored from older copies, only that member has the writes acknowledged since then"
        );
    }

    fn contradicts(&mut self, leader: MemberId, committed: Index) {
        tracing::error!(
            leader = format!("{leader:x}"), %committed,
            "the leader's log contradicts entries that this member has committed: one of the two \
             started from an older copy of its data and continued without the rest. Remove the \
             member whose data should be discarded, and add it again with an empty directory"
        );
    }
}

impl Actor for RaftNode {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.start(&mut output);
    }

    fn stopped(&mut self, _ctx: &mut Self::Context) {
        _ = self.stopping.take().map(|reply| reply.send(())); // the receiver may be dropped
    }
}

/// Ends a turn. The actor sends this to itself, and it arrives once the mailbox is empty.
#[derive(Message)]
#[rtype(result = "()")]
struct EndTurn;

impl Handler<EndTurn> for RaftNode {
    type Result = ();

    fn handle(&mut self, _: EndTurn, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.scheduled_end_turn(&mut output);
    }
}

#[cfg(test)]
mod tests;
