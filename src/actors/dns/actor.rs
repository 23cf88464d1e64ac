//! Connects the DNS engine to its mailbox and to the published state.

use std::sync::Arc;

use actix::{Actor, Context, Handler};

use super::{
    DnsQuery,
    engine::{DnsEngine, server_failure},
};
use crate::{
    actors::mailbox::Envelope,
    command::AlarmKind,
    published::{PublishedState, SharedCatalog},
};

/// The actor that answers DNS queries.
pub struct DnsServer {
    engine: DnsEngine,
    published: Arc<PublishedState>,
    catalog: Arc<SharedCatalog>,
}

impl DnsServer {
    /// Creates the actor. It updates the catalog on its thread, which it must not share with other
    /// actors.
    pub fn new(
        engine: DnsEngine,
        published: Arc<PublishedState>,
        catalog: Arc<SharedCatalog>,
    ) -> DnsServer {
        DnsServer { engine, published, catalog }
    }
}

impl Actor for DnsServer {
    type Context = Context<Self>;
}

impl Handler<Envelope<DnsQuery>> for DnsServer {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<DnsQuery>, _: &mut Context<Self>) {
        let (query, reply) = envelope.take();
        let state = self.published.state.load();
        let response =
            if state.alarms().contains(&(self.published.identity.member_id, AlarmKind::Corrupt)) {
                server_failure(&query.message, query.protocol)
            } else {
                self.engine.respond(&query, &self.catalog.update(&state), state.auth())
            };
        _ = reply.send(response); // the client may have disconnected
    }
}
