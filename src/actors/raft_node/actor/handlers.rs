//! Passes RaftNode's messages to its driver.

use actix::{ActorContext as _, Context, Handler, Message};

use super::{
    super::{
        LinkChanged, PeerMessageReceived, PeerVersion, Propose, ReadIndex, SendToPeer,
        SnapshotSent, StateHashed, Stop, StopAccepting, Tick, TransferLeadership,
        UnknownPeerConnected, Unreachable,
        driver::RaftOutput as _,
        engine::{RaftInput, Transfer},
        wal_entry::to_wal,
    },
    RaftNode,
};
use crate::actors::{
    backup_writer::ReadLog,
    mailbox::{Envelope, busy_poll},
    snapshotter::{SnapshotArrived, SnapshotTaken},
    store::{AppliedUpTo, ProposeInternal, RemainingTtls},
    wal_writer::Persisted,
};

impl RaftNode {
    fn handle_input(&mut self, input: RaftInput, ctx: &mut Context<Self>) {
        let (driver, mut output) = self.parts(ctx);
        driver.handle(input, &mut output);
    }
}

impl Handler<Envelope<Propose>> for RaftNode {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<Propose>, ctx: &mut Self::Context) {
        for (Propose(command), caller) in envelope.into_requests() {
            let (driver, mut output) = self.parts(ctx);
            driver.propose(command, Some(caller), &mut output);
        }
    }
}

impl Handler<Envelope<ReadIndex>> for RaftNode {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<ReadIndex>, ctx: &mut Self::Context) {
        for (ReadIndex, caller) in envelope.into_requests() {
            let (driver, mut output) = self.parts(ctx);
            driver.read_index(caller, &mut output);
        }
    }
}

impl Handler<ProposeInternal> for RaftNode {
    type Result = ();

    fn handle(&mut self, ProposeInternal(command): ProposeInternal, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.propose(command, None, &mut output);
    }
}

impl Handler<Tick> for RaftNode {
    type Result = ();

    fn handle(&mut self, _: Tick, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.tick(&mut output);
    }
}

impl Handler<Persisted> for RaftNode {
    type Result = ();

    fn handle(&mut self, Persisted { number }: Persisted, ctx: &mut Self::Context) {
        busy_poll::record_step(1); // the batches on either side of it report concurrent writes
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

impl Handler<StopAccepting> for RaftNode {
    type Result = ();

    fn handle(&mut self, StopAccepting(caller): StopAccepting, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.stop_accepting(caller, &mut output);
    }
}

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

impl Handler<Unreachable> for RaftNode {
    type Result = ();

    fn handle(&mut self, Unreachable(peer): Unreachable, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::Unreachable(peer), ctx);
    }
}

impl Handler<LinkChanged> for RaftNode {
    type Result = ();

    fn handle(&mut self, LinkChanged(peer, event): LinkChanged, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::Link(peer, event), ctx);
    }
}

impl Handler<SnapshotSent> for RaftNode {
    type Result = ();

    fn handle(&mut self, SnapshotSent { to, outcome }: SnapshotSent, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::SnapshotSent { to, outcome }, ctx);
    }
}

impl Handler<SnapshotArrived> for RaftNode {
    type Result = ();

    fn handle(&mut self, arrived: SnapshotArrived, ctx: &mut Self::Context) {
        let SnapshotArrived { message, state } = arrived;
        let (driver, mut output) = self.parts(ctx);
        driver.receive_snapshot(message, state, &mut output);
    }
}

impl Handler<SnapshotTaken> for RaftNode {
    type Result = ();

    fn handle(&mut self, SnapshotTaken(snapshot): SnapshotTaken, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::SnapshotTaken(snapshot), ctx);
    }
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

impl Handler<StateHashed> for RaftNode {
    type Result = ();

    fn handle(&mut self, StateHashed { index, hash }: StateHashed, ctx: &mut Self::Context) {
        let (driver, mut output) = self.parts(ctx);
        driver.state_hashed(index, hash, &mut output);
    }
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

impl Handler<PeerVersion> for RaftNode {
    type Result = ();

    fn handle(&mut self, PeerVersion(peer, version): PeerVersion, ctx: &mut Self::Context) {
        self.handle_input(RaftInput::PeerVersion(peer, version), ctx);
    }
}
