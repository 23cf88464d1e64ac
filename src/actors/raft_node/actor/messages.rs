//! The messages that RaftNode handles, in addition to the API requests in
//! [`crate::actors::raft_node`].

use actix::{ActorContext as _, Context, Handler, Message};
use raft::eraftpb::{self, SnapshotMetadata};

use super::{
    super::{
        PeerMessageReceived, Propose, ReadIndex, TransferLeadership,
        driver::RaftOutput as _,
        engine::{RaftInput, Transfer},
        wal_entry::to_wal,
    },
    RaftNode,
};
use crate::{
    actors::{
        backup_writer::ReadLog,
        mailbox::{Envelope, ReplySender},
        peer::{LinkEvent, OutboundMessage, UploadOutcome},
        store::{AppliedUpTo, ProposeInternal, RemainingTtls},
    },
    storage::mvcc::State,
    types::{Index, MemberId, Version},
};

impl RaftNode {
    fn handle_input(&mut self, input: RaftInput, ctx: &mut Context<Self>) {
        let (driver, mut output) = self.parts(ctx);
        driver.handle(input, &mut output);
    }
}

impl Handler<Envelope<Propose>> for RaftNode {
    type Result = ();

    fn handle(&mut self, request: Envelope<Propose>, ctx: &mut Self::Context) {
        let (Propose(command), caller) = request.take();
        let (driver, mut output) = self.parts(ctx);
        driver.propose(command, Some(caller), &mut output);
    }
}

impl Handler<Envelope<ReadIndex>> for RaftNode {
    type Result = ();

    fn handle(&mut self, request: Envelope<ReadIndex>, ctx: &mut Self::Context) {
        let (ReadIndex, caller) = request.take();
        let (driver, mut output) = self.parts(ctx);
        driver.read_index(caller, &mut output);
    }
}

impl Handler<ProposeInternal> for RaftNode {
    type Result = ();

    fn handle(&mut self, ProposeInternal(command): ProposeInternal, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.propose(command, None, &mut output);
    }
}

/// A heartbeat interval has elapsed. Sent externally, because a flood of messages would starve the
/// actor's own timer.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Tick;

impl Handler<Tick> for RaftNode {
    type Result = ();

    fn handle(&mut self, _: Tick, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.tick(&mut output);
    }
}

/// WalWriter has persisted this batch and all earlier ones.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Persisted {
    /// The batch's number.
    pub number: u64,
}

impl Handler<Persisted> for RaftNode {
    type Result = ();

    fn handle(&mut self, Persisted { number }: Persisted, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::Persisted { number }, ctx);
    }
}

/// The maximum bytes of entries per response, so that other messages are not delayed for long.
const READ_BYTES_MAX: u64 = 2 << 20;

impl Handler<ReadLog> for RaftNode {
    type Result = ();

    fn handle(&mut self, request: ReadLog, _: &mut Self::Context) {
        let ReadLog { from, to, response } = request;
        let entries = self.driver.read_log(from, to, READ_BYTES_MAX);
        let entries = entries.map(|entries| entries.into_iter().map(to_wal).collect());
        _ = response.try_send(entries); // BackupWriter stops waiting during shutdown
    }
}

impl Handler<AppliedUpTo> for RaftNode {
    type Result = ();

    fn handle(&mut self, AppliedUpTo(index): AppliedUpTo, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::Applied { index }, ctx);
    }
}

/// Rejects further proposals and reads. Completes when all accepted proposals have been applied or
/// have failed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StopAccepting(pub ReplySender<()>);

impl Handler<StopAccepting> for RaftNode {
    type Result = ();

    fn handle(&mut self, StopAccepting(caller): StopAccepting, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.stop_accepting(caller, &mut output);
    }
}

/// Stops the actor; later messages are lost. Completes once no more batches will be sent to
/// WalWriter, which may then stop too.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Stop(pub ReplySender<()>);

impl Handler<Stop> for RaftNode {
    type Result = ();

    fn handle(&mut self, Stop(caller): Stop, ctx: &mut Self::Context) {
        self.stopping = Some(caller);
        ctx.stop();
    }
}

impl Handler<PeerMessageReceived> for RaftNode {
    type Result = ();

    fn handle(&mut self, message: PeerMessageReceived, ctx: &mut Self::Context) {
        let PeerMessageReceived { from, message, permit } = message;
        drop(permit);
        let (driver, mut output) = self.parts(ctx);
        driver.receive(from, message, &mut output);
    }
}

/// A peer could not be reached, or messages to it were dropped. Sent at most once for each such
/// event.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Unreachable(pub MemberId);

impl Handler<Unreachable> for RaftNode {
    type Result = ();

    fn handle(&mut self, Unreachable(peer): Unreachable, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::Unreachable(peer), ctx);
    }
}

/// A connection with a peer has opened, closed or been refused.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct LinkChanged(pub MemberId, pub LinkEvent);

impl Handler<LinkChanged> for RaftNode {
    type Result = ();

    fn handle(&mut self, LinkChanged(peer, event): LinkChanged, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::Link(peer, event), ctx);
    }
}

/// A snapshot upload has finished. Sent once for each [`OutboundMessage::Snapshot`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SnapshotSent {
    /// The peer.
    pub to: MemberId,
    /// Whether the peer has the snapshot.
    pub outcome: UploadOutcome,
}

impl Handler<SnapshotSent> for RaftNode {
    type Result = ();

    fn handle(&mut self, SnapshotSent { to, outcome }: SnapshotSent, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::SnapshotSent { to, outcome }, ctx);
    }
}

/// A snapshot from the leader has been persisted and loaded.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SnapshotArrived {
    /// The leader's message, which contains only metadata.
    pub message: eraftpb::Message,
    /// The state in the file. Its index and term are those of the metadata.
    pub state: State,
}

impl Handler<SnapshotArrived> for RaftNode {
    type Result = ();

    fn handle(&mut self, arrived: SnapshotArrived, ctx: &mut Self::Context) {
        let SnapshotArrived { message, state } = arrived;
        let (driver, mut output) = self.parts(ctx);
        driver.receive_snapshot(message, state, &mut output);
    }
}

/// Snapshotter has a snapshot on disk that may be sent to peers.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SnapshotTaken(pub SnapshotMetadata);

impl Handler<SnapshotTaken> for RaftNode {
    type Result = ();

    fn handle(&mut self, SnapshotTaken(snapshot): SnapshotTaken, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::SnapshotTaken(snapshot), ctx);
    }
}

/// Sends a LeaseKeeper message to a peer through RaftNode, which owns the network. The message may
/// be lost.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SendToPeer {
    /// The peer.
    pub to: MemberId,
    /// The message.
    pub message: OutboundMessage,
}

impl Handler<SendToPeer> for RaftNode {
    type Result = ();

    fn handle(&mut self, SendToPeer { to, message }: SendToPeer, ctx: &mut Self::Context) {
        self.parts(ctx).1.send(to, message);
    }
}

impl Handler<TransferLeadership> for RaftNode {
    type Result = ();

    fn handle(&mut self, TransferLeadership(to): TransferLeadership, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::Transfer(to), ctx);
    }
}

/// The Store has reported the remaining TTLs for a leadership transfer.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct HandOver {
    pub transfer: Transfer,
    pub ttls: RemainingTtls,
}

impl Handler<HandOver> for RaftNode {
    type Result = ();

    fn handle(&mut self, HandOver { transfer, ttls }: HandOver, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.hand_over(transfer, ttls, &mut output);
    }
}

/// This member's state hash at `index` is ready. The leader compares it; other members send it to
/// the leader.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StateHashed {
    /// The last entry that the state includes.
    pub index: Index,
    /// The hash.
    pub hash: u64,
}

impl Handler<StateHashed> for RaftNode {
    type Result = ();

    fn handle(&mut self, StateHashed { index, hash }: StateHashed, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.state_hashed(index, hash, &mut output);
    }
}

/// An unknown member has connected; see [`crate::actors::peer::Network::contact`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct UnknownPeerConnected {
    /// The member.
    pub id: MemberId,
    /// Its peer URLs.
    pub urls: Vec<String>,
}

impl Handler<UnknownPeerConnected> for RaftNode {
    type Result = ();

    fn handle(&mut self, peer: UnknownPeerConnected, _ctx: &mut Self::Context) {
        let UnknownPeerConnected { id, urls } = peer;
        if !self.driver.engine().membership().removed().contains(&id) {
            self.deps.network.contact(id, urls);
        }
    }
}

/// A peer has advertised its version, now or before this member started.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PeerVersion(pub MemberId, pub Version);

impl Handler<PeerVersion> for RaftNode {
    type Result = ();

    fn handle(&mut self, PeerVersion(peer, version): PeerVersion, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::PeerVersion(peer, version), ctx);
    }
}
