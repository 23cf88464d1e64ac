//! The LeaseKeeper actor: tracks waiting callers and executes the engine's effects.

use std::sync::Arc;

use actix::{
    Actor, ActorFutureExt as _, AsyncContext, Context, Handler, Message, Recipient,
    fut::wrap_future,
};

use super::{
    LeaderLeaseRequest, LeaseRequestError, PeerLeaseMessage, PeerLeaseMessageReceived,
    engine::{LeaseKeeperEffect, LeaseKeeperEngine, LeaseKeeperInput, RequestId},
};
use crate::{
    actors::{
        ascending_map::AscendingMap,
        mailbox::{
            Envelope, Mailbox, MailboxError, ReplyReceiver, ReplySender, wake_batch::batch_wakes,
        },
        peer::OutboundMessage,
        raft_node::{Propose, ReadIndex, SendToPeer},
        store::LocalLeaseRequest,
    },
    published::PublishedState,
    types::{MemberId, Version},
    wire::{LeaseRequest, LeaseState},
};

/// The first release that checks a client's permission for the key of an alias before it forwards it.
const ALIAS_RELEASE: Version = Version(0, 10, 0);

/// The actors and the state that LeaseKeeper uses.
pub struct LeaseKeeperDeps {
    /// The current leader and term.
    pub published: Arc<PublishedState>,
    /// Confirms that this member is still the leader.
    pub read_index: Mailbox<ReadIndex>,
    /// Commits checkpoints of renewed leases.
    pub propose: Mailbox<Propose>,
    /// Tracks lease expiry.
    pub store: Mailbox<LocalLeaseRequest>,
    /// Sends messages to peers.
    pub to_peers: Recipient<SendToPeer>,
}

/// Serves v3 lease requests; see [`super`].
pub struct LeaseKeeper {
    engine: LeaseKeeperEngine,
    deps: LeaseKeeperDeps,
    callers: AscendingMap<RequestId, ReplySender<Result<Vec<LeaseState>, LeaseRequestError>>>,
    next_request: u64,
}

impl LeaseKeeper {
    /// Creates the actor without starting it.
    pub fn new(engine: LeaseKeeperEngine, deps: LeaseKeeperDeps) -> Self {
        LeaseKeeper { engine, deps, callers: AscendingMap::default(), next_request: 0 }
    }

    fn handle_input(&mut self, input: LeaseKeeperInput, ctx: &mut Context<Self>) {
        let now = self.deps.published.raft.leadership();
        batch_wakes(|| {
            for effect in self.engine.handle(input, now) {
                self.perform(effect, ctx);
            }
        });
    }

    /// Finds the leases of keys whose registration the peer may not have applied.
    fn resolve_aliases(&self, peer: MemberId, requests: &mut [LeaseRequest]) {
        let published = &self.deps.published;
        if published.peer_version(peer) < Some(ALIAS_RELEASE) {
            return;
        }
        let state = published.state.load();
        for request in requests {
            if let LeaseRequest::Renew(id) = request {
                *id = state.resolve_lease_alias(*id);
            }
        }
    }

    fn perform(&mut self, effect: LeaseKeeperEffect, ctx: &mut Context<Self>) {
        match effect {
            LeaseKeeperEffect::ScheduleFlush => ctx.notify(Flush),
            LeaseKeeperEffect::ReadIndex { batch } => {
                handle_response(
                    ctx,
                    self.deps.read_index.send_exempt(ReadIndex),
                    move |response| {
                        let succeeded = matches!(response, Some(Ok(_)));
                        LeaseKeeperInput::ReadIndexDone { batch, succeeded }
                    },
                );
            }
            LeaseKeeperEffect::AskStore { batch, term, requests } => {
                let request = LocalLeaseRequest { term, requests };
                handle_response(ctx, self.deps.store.send_exempt(request), move |response| {
                    LeaseKeeperInput::StoreResponded { batch, responses: response.flatten() }
                });
            }
            LeaseKeeperEffect::Propose { batch, command } => {
                handle_response(
                    ctx,
                    self.deps.propose.send_exempt(Propose(command)),
                    move |response| {
                        let succeeded = matches!(response, Some(Ok(_)));
                        LeaseKeeperInput::Proposed { batch, succeeded }
                    },
                );
            }
            LeaseKeeperEffect::Forward { to, batch } => {
                self.deps
                    .to_peers
                    .do_send(SendToPeer { to, message: OutboundMessage::LeaseRequests(batch) });
            }
            LeaseKeeperEffect::RespondToPeer { to, batch } => {
                self.deps
                    .to_peers
                    .do_send(SendToPeer { to, message: OutboundMessage::LeaseResponses(batch) });
            }
            LeaseKeeperEffect::Respond(id, response) => {
                if let Some(caller) = self.callers.remove(id) {
                    _ = caller.send(response); // the receiver may be dropped
                }
            }
        }
    }
}

/// Handles `input` when the response arrives, passing `None` if the request was rejected or lost.
fn handle_response<T: 'static>(
    ctx: &mut Context<LeaseKeeper>,
    sent: Result<ReplyReceiver<T>, MailboxError>,
    input: impl FnOnce(Option<T>) -> LeaseKeeperInput + 'static,
) {
    let response = wrap_future::<_, LeaseKeeper>(async move { sent.ok()?.await.ok() });
    ctx.spawn(response.map(|response, actor, ctx| actor.handle_input(input(response), ctx)));
}

impl Actor for LeaseKeeper {
    type Context = Context<Self>;
}

impl Handler<Envelope<LeaderLeaseRequest>> for LeaseKeeper {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<LeaderLeaseRequest>, ctx: &mut Self::Context) {
        for (LeaderLeaseRequest(requests), caller) in envelope.into_requests() {
            let id = RequestId(self.next_request);
            self.next_request += 1;
            self.callers.insert(id, caller);
            self.handle_input(LeaseKeeperInput::Request { id, requests }, ctx);
        }
    }
}

impl Handler<PeerLeaseMessageReceived> for LeaseKeeper {
    type Result = ();

    fn handle(&mut self, message: PeerLeaseMessageReceived, ctx: &mut Self::Context) {
        let PeerLeaseMessageReceived { from, message, permit } = message;
        drop(permit);
        let input = match message {
            PeerLeaseMessage::Requests(mut batch) => {
                self.resolve_aliases(from, &mut batch.requests);
                LeaseKeeperInput::PeerRequests { from, batch }
            }
            PeerLeaseMessage::Responses(batch) => LeaseKeeperInput::PeerResponses { from, batch },
        };
        self.handle_input(input, ctx);
    }
}

/// Flushes the waiting requests. The actor sends this to itself, and it arrives once the mailbox is
/// empty.
#[derive(Message)]
#[rtype(result = "()")]
struct Flush;

impl Handler<Flush> for LeaseKeeper {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.handle_input(LeaseKeeperInput::Flush, ctx);
    }
}
