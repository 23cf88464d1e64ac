//! Binds the sockets of `--listen-dns`, and starts the DNS actor on a dedicated thread.

use std::{
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
    sync::Arc,
};

use actix::{Actor as _, Arbiter};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use tokio::sync::oneshot;

use super::{RunError, system};
use crate::{
    actors::{
        dns::{DnsStatus, DnsUser, actor::DnsServer, engine::DnsEngine, transport::DnsTransport},
        mailbox::{Mailbox, MailboxLimiter},
    },
    config::Config,
    net,
    service::{ApiContext, limits::connections::ConnectionLimiter},
};

/// The limits on TCP connections: in total, and from one address.
const CONNECTIONS_MAX: usize = 256;
const CONNECTIONS_PER_ADDRESS_MAX: usize = 64;
/// The requested size of a UDP receive buffer. The kernel caps it at `net.core.rmem_max`.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

/// A DNS server whose sockets are bound, but which does not answer yet.
pub(super) struct BoundDns {
    sockets: Vec<(TcpListener, UdpSocket)>,
    engine: DnsEngine,
    pub(super) status: Arc<DnsStatus>,
}

/// The running DNS server. It stops when this is dropped.
pub(super) struct DnsHandle(Arbiter);

impl BoundDns {
    /// Binds the sockets. Returns `None` if DNS is disabled.
    pub(super) fn bind(config: &Config) -> Result<Option<BoundDns>, RunError> {
        let Some(settings) = &config.dns else { return Ok(None) };
        let sockets = settings.addresses.iter().map(|&address| {
            let url = address.to_string();
            bind(address).map_err(|error| RunError::Listen { setting: "listen-dns", url, error })
        });
        let user = DnsUser(settings.user.clone());
        let engine =
            DnsEngine::new(&settings.domain, settings.ttl_seconds, user.clone(), rand::random());
        Ok(Some(BoundDns {
            sockets: sockets.collect::<Result<_, _>>()?,
            engine: engine.expect("the configuration has validated the domain"),
            status: Arc::new(DnsStatus { user, ..DnsStatus::default() }),
        }))
    }

    /// Starts answering queries.
    pub(super) async fn start(
        self,
        config: &Config,
        api: &ApiContext,
    ) -> Result<DnsHandle, RunError> {
        let BoundDns { sockets, engine, status } = self;
        let keys = api.catalog.latest().span(None);
        if status.user.readable_part(api.published.state.load().auth(), &keys).is_empty() {
            tracing::warn!(
                "DNS refuses all queries: authentication is enabled, and dns-user is not set or may not read any service"
            );
        }
        let limiter = MailboxLimiter::new("dns", config.mailbox.dns);
        api.metrics.register_mailbox(Arc::clone(&limiter));
        let server = DnsServer::new(engine, Arc::clone(&api.published), Arc::clone(&api.catalog));
        let handle = DnsHandle(Arbiter::new());
        let (started, result) = oneshot::channel();
        handle.0.spawn_fn(move || {
            let mailbox = Mailbox::new(server.start().recipient(), limiter);
            _ = started.send(serve(sockets, &DnsTransport { mailbox, status }));
        });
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
fn serve(sockets: Vec<(TcpListener, UdpSocket)>, transport: &DnsTransport) -> io::Result<()> {
    let connections =
        ConnectionLimiter::new(CONNECTIONS_MAX, Some(CONNECTIONS_PER_ADDRESS_MAX), Arc::default());
    for (tcp, udp) in sockets {
        let address = tcp.local_addr()?;
        let connections = Arc::clone(&connections);
        let admit = move |client| connections.acquire(client);
        actix::spawn(transport.clone().serve_tcp(tokio::net::TcpListener::from_std(tcp)?, admit));
        actix::spawn(transport.clone().serve_udp(tokio::net::UdpSocket::from_std(udp)?));
        tracing::info!(%address, "serving DNS");
    }
    Ok(())
}

/// Binds non-blocking TCP and UDP sockets to the same address.
fn bind(address: SocketAddr) -> io::Result<(TcpListener, UdpSocket)> {
    let tcp = net::bind(address)?;
    tcp.set_nonblocking(true)?;
    let address = tcp.local_addr()?; // port 0 and the wildcard address are now resolved
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let udp =
        socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&udp, !address.ip().is_unspecified())?;
    }
    sockopt::set_socket_recv_buffer_size(&udp, RECEIVE_BUFFER_BYTES)?;
    rustix::net::bind(&udp, &address)?;
    Ok((tcp, udp.into()))
}
