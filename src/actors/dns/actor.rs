//! Connects the DNS engine to its mailbox, to the published state and to the host resolver.

use std::{rc::Rc, sync::Arc, time::Duration};

use actix::{Actor, ActorFutureExt as _, AsyncContext as _, Context, Handler, WrapFuture as _};
use tokio::time::timeout;

use super::{
    DnsQuery, DnsResponse,
    engine::{DnsEngine, is_srv_query, server_failure},
    hosts::HostResolver,
};
use crate::{
    actors::mailbox::{Envelope, ReplySender},
    clock::moment,
    published::{PublishedState, SharedCatalog, Unavailable},
};

/// How long a query waits for host names to be resolved. It is then answered without them.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of queries that wait for host names.
const WAITING_MAX: usize = 1024;

/// The actor that answers DNS queries.
pub struct DnsServer {
    engine: DnsEngine,
    published: Arc<PublishedState>,
    catalog: Arc<SharedCatalog>,
    hosts: Rc<HostResolver>,
    /// `dns-max-stale`.
    max_stale: Option<Duration>,
    /// The number of queries that wait for host names.
    waiting: usize,
}

impl DnsServer {
    /// Creates the actor. It updates the catalog on its thread, which it must not share with other
    /// actors.
    pub fn new(
        engine: DnsEngine,
        published: Arc<PublishedState>,
        catalog: Arc<SharedCatalog>,
        hosts: Rc<HostResolver>,
        max_stale: Option<Duration>,
    ) -> DnsServer {
        DnsServer { engine, published, catalog, hosts, max_stale, waiting: 0 }
    }

    /// Responds to a query, at once or when the host names that it needs have been resolved.
    fn handle_query(
        &mut self,
        query: DnsQuery,
        reply: ReplySender<Option<DnsResponse>>,
        context: &mut Context<Self>,
    ) {
        let mut pending = Vec::new();
        let response = self.respond(&query, &mut pending);
        // Sending fails if the client has disconnected.
        if pending.is_empty() || is_srv_query(&query.message) {
            _ = reply.send(response);
        } else if self.waiting == WAITING_MAX {
            _ = reply.send(server_failure(&query.message, query.protocol));
        } else {
            self.waiting += 1;
            let resolved = timeout(HOSTS_TIMEOUT, Rc::clone(&self.hosts).wait_for(pending));
            context.spawn(resolved.into_actor(self).map(move |_, server, _| {
                server.waiting -= 1;
                _ = reply.send(server.respond(&query, &mut Vec::new()));
            }));
        }
    }

    /// Answers a query, and adds the host names that are still being resolved to `pending`.
    fn respond(&mut self, query: &DnsQuery, pending: &mut Vec<String>) -> Option<DnsResponse> {
        let freshness = &self.published.freshness;
        let is_stale = self
            .max_stale
            .is_some_and(|limit| freshness.get().is_outage_longer_than(limit, moment()));
        let reasons = [Unavailable::NoData, Unavailable::Corrupt];
        if is_stale || self.published.availability().first_of(&reasons).is_some() {
            return server_failure(&query.message, query.protocol);
        }
        let state = self.published.state.load();
        let Ok(catalog) = self.catalog.update(&state) else {
            return server_failure(&query.message, query.protocol);
        };
        let mut resolve = |host: &str| self.hosts.addresses(host, pending);
        self.engine.respond(query, &catalog, state.auth(), &mut resolve)
    }
}

impl Actor for DnsServer {
    type Context = Context<Self>;
}

impl Handler<Envelope<DnsQuery>> for DnsServer {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<DnsQuery>, context: &mut Context<Self>) {
        for (query, reply) in envelope.into_requests() {
            self.handle_query(query, reply, context);
        }
    }
}
