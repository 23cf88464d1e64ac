//! The Store actor: wraps the driver and owns the mailbox and the handles to RaftNode.

use actix::{Actor, Context, Handler};

use super::{
    AppliedUpTo, ApplyBatch, Cancel, CheckpointLeases, ConnectRaftNode, FailWaiting, Install,
    ListLeaseExpiries, LocalLeaseRequest, ProposeInternal, RelocateKeys, RequestProgress,
    ReturnFreedMemory, Subscribe, Tick,
    driver::{StoreDriver, StoreOutput},
};
use crate::{
    actors::mailbox::Envelope,
    command::{Command, UnsupportedCommand},
    memory::return_freed_memory,
    storage::mvcc::State,
    types::Index,
};

/// Before RaftNode is connected, nothing is applied.
impl StoreOutput for Option<ConnectRaftNode> {
    fn applied(&mut self, index: Index) {
        if let Some(raft_node) = self {
            raft_node.applied.do_send(AppliedUpTo(index));
        }
    }

    fn propose(&mut self, command: Command) {
        if let Some(raft_node) = self {
            raft_node.propose.do_send(ProposeInternal(command));
        }
    }

    fn hash_state(&mut self, state: State) {
        if let Some(raft_node) = self {
            raft_node.digester.digest(state);
        }
    }

    fn halt(&mut self, error: &UnsupportedCommand) -> ! {
        tracing::error!(%error, "cannot apply a committed entry; exiting");
        crate::telemetry::exit_with_failure()
    }
}

/// Owns the keyspace and its watchers; see [`super`].
pub struct Store {
    driver: StoreDriver,
    raft_node: Option<ConnectRaftNode>,
}

impl Store {
    /// Creates the actor without starting it.
    pub fn new(driver: StoreDriver) -> Self {
        Store { driver, raft_node: None }
    }
}

impl Actor for Store {
    type Context = Context<Self>;
}

impl Handler<ConnectRaftNode> for Store {
    type Result = ();

    fn handle(&mut self, raft_node: ConnectRaftNode, _ctx: &mut Self::Context) {
        self.raft_node = Some(raft_node);
    }
}

impl Handler<ApplyBatch> for Store {
    type Result = ();

    fn handle(&mut self, batch: ApplyBatch, _ctx: &mut Self::Context) {
        self.driver.apply(batch, &mut self.raft_node);
    }
}

impl Handler<FailWaiting> for Store {
    type Result = ();

    fn handle(&mut self, FailWaiting { id, error }: FailWaiting, _ctx: &mut Self::Context) {
        self.driver.fail_proposal(id, error);
    }
}

impl Handler<Install> for Store {
    type Result = ();

    fn handle(&mut self, Install(state): Install, _ctx: &mut Self::Context) {
        self.driver.install(state, &mut self.raft_node);
    }
}

impl Handler<CheckpointLeases> for Store {
    type Result = ();

    fn handle(&mut self, request: CheckpointLeases, _ctx: &mut Self::Context) {
        (request.done)(self.driver.checkpoint_leases(request.term));
    }
}

impl Handler<Envelope<Subscribe>> for Store {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<Subscribe>, _ctx: &mut Self::Context) {
        for (request, caller) in envelope.into_requests() {
            self.driver.subscribe(request, caller, &mut self.raft_node);
        }
    }
}

impl Handler<RequestProgress> for Store {
    type Result = ();

    fn handle(&mut self, RequestProgress(channel): RequestProgress, _ctx: &mut Self::Context) {
        self.driver.report_progress(&channel);
    }
}

impl Handler<RelocateKeys> for Store {
    type Result = Option<bytes::Bytes>;

    fn handle(&mut self, step: RelocateKeys, _ctx: &mut Self::Context) -> Self::Result {
        self.driver.relocate_keys(step.0)
    }
}

impl Handler<ReturnFreedMemory> for Store {
    type Result = ();

    fn handle(&mut self, request: ReturnFreedMemory, _ctx: &mut Self::Context) {
        return_freed_memory(request.is_urgent);
    }
}

impl Handler<Cancel> for Store {
    type Result = ();

    fn handle(&mut self, Cancel(id): Cancel, _ctx: &mut Self::Context) {
        self.driver.cancel(id);
    }
}

impl Handler<Envelope<LocalLeaseRequest>> for Store {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<LocalLeaseRequest>, _ctx: &mut Self::Context) {
        for (request, caller) in envelope.into_requests() {
            _ = caller.send(self.driver.handle_lease_requests(request)); // the receiver may be dropped
        }
    }
}

impl Handler<Envelope<ListLeaseExpiries>> for Store {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<ListLeaseExpiries>, _ctx: &mut Self::Context) {
        for (ListLeaseExpiries, caller) in envelope.into_requests() {
            _ = caller.send(self.driver.lease_expiries()); // the receiver may be dropped
        }
    }
}

impl Handler<Tick> for Store {
    type Result = ();

    fn handle(&mut self, Tick { sent, skipped }: Tick, _ctx: &mut Self::Context) {
        self.driver.skip_ticks(skipped);
        self.driver.tick(sent.elapsed(), &mut self.raft_node);
    }
}

#[cfg(test)]
mod tests;
