//! Binds the sockets of `--listen-dns`, and starts the DNS actor on a dedicated thread.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use actix::{Actor as _, Arbiter};
use socket_pktinfo::PktInfoUdpSocket;
use tokio::sync::oneshot;

use super::{RunError, system};
use crate::{
    actors::{
        dns::{
            DnsStatus, DnsUser,
            actor::DnsServer,
            engine::{DnsEngine, ZoneOptions},
            hosts::HostResolver,
            transport::DnsTransport,
            udp::{self, DnsSocket},
        },
        mailbox::{Mailbox, MailboxLimiter},
    },
    config::Config,
    net,
    service::ApiContext,
};

/// The TCP and UDP sockets of one address.
type Sockets = (TcpListener, PktInfoUdpSocket);

/// A DNS server whose sockets are bound, but which does not answer yet.
pub(super) struct BoundDns {
    sockets: Vec<Sockets>,
    pub(super) status: Arc<DnsStatus>,
}

/// The running DNS server. It stops when this is dropped.
pub(super) struct DnsHandle(Arbiter);

impl BoundDns {
    /// Binds the sockets. Returns `None` if DNS is disabled.
    pub(super) fn bind(config: &Config) -> Result<Option<BoundDns>, RunError> {
        if config.listen_dns.is_empty() {
            return Ok(None);
        }
        let sockets = config.listen_dns.iter().map(|&address| {
            let url = address.to_string();
            bind(address).map_err(|error| RunError::Listen { setting: "listen-dns", url, error })
        });
        let (user, address_limit) = (DnsUser(config.dns_user.clone()), config.dns_address_limit);
        Ok(Some(BoundDns {
            sockets: sockets.collect::<Result<_, _>>()?,
            status: Arc::new(DnsStatus { user, address_limit, ..DnsStatus::default() }),
        }))
    }

    /// Starts answering queries.
    pub(super) async fn start(
        self,
        config: &Config,
        api: &ApiContext,
    ) -> Result<DnsHandle, RunError> {
        let BoundDns { sockets, status } = self;
        let keys = api.catalog.latest().span(None);
        if status.user.readable_part(api.published.state.load().auth(), &keys).is_empty() {
            tracing::warn!(
                "DNS refuses all queries: authentication is enabled, and dns-user is not set or may not read any service"
            );
        }
        let limiter = MailboxLimiter::new("dns", config.mailbox_dns);
        api.monitoring.metrics.register_mailbox(Arc::clone(&limiter));
        let options = ZoneOptions {
            domain: config.dns_domain.clone(),
            datacenter: config.dns_datacenter.clone(),
            ttl_seconds: config.dns_ttl.as_secs() as u32,
            address_limit: config.dns_address_limit,
            user: status.user.clone(),
        };
        let engine = DnsEngine::new(options, rand::random());
        let engine = engine.expect("the configuration has validated the domain");
        let (published, catalog) = (Arc::clone(&api.published), Arc::clone(&api.catalog));
        let (resolvers, max_stale) = (config.dns_resolvers.clone(), config.dns_max_stale);
        let start = move || {
            let hosts = HostResolver::new(&resolvers).map_err(io::Error::other)?;
            let server = DnsServer::new(engine, published, catalog, hosts, max_stale);
            let mailbox = Mailbox::new(server.start().recipient(), limiter);
            serve(sockets, &DnsTransport { mailbox, status })
        };
        let handle = DnsHandle(super::threads::named("dns-server"));
        let (started, result) = oneshot::channel();
        handle.0.spawn_fn(move || _ = started.send(start()));
        let result = result.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        result.map(|()| handle).map_err(system("serving DNS"))
    }
}

impl Drop for DnsHandle {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Spawns a task for each socket on the current thread.
fn serve(sockets: Vec<Sockets>, transport: &DnsTransport) -> io::Result<()> {
    for (tcp, udp) in sockets {
        let address = tcp.local_addr()?;
        actix::spawn(transport.clone().serve_tcp(tokio::net::TcpListener::from_std(tcp)?));
        actix::spawn(transport.clone().serve_udp(DnsSocket::new(udp)?));
        tracing::info!(%address, "serving DNS");
    }
    Ok(())
}

/// Binds non-blocking TCP and UDP sockets to the same address.
fn bind(address: SocketAddr) -> io::Result<Sockets> {
    let tcp = net::bind(address)?;
    tcp.set_nonblocking(true)?;
    let udp = udp::bind(tcp.local_addr()?)?; // port 0 and the wildcard address are now resolved
    Ok((tcp, udp))
}
