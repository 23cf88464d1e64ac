//! The `HttpServer` actor, which owns the client listeners and their worker threads.
//!
//! The node sends it [`Start`] and [`Shutdown`]. Its workers send proposals, reads and watch
//! subscriptions to the other actors.
//!
//! Limits: 30 seconds and 128 KiB for a request head, an idle connection timeout, and a maximum
//! number of connections per listener and per client address, above which new connections are
//! closed.

use std::{
    fmt::Display,
    io,
    net::{SocketAddr, TcpListener},
    os::unix::net::UnixListener,
    path::PathBuf,
    pin::pin,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use actix::{Actor, Context, Handler, Message, ResponseFuture};
use actix_http::HttpService;
use actix_service::{fn_factory, map_config};
use actix_web::dev::{AppConfig, Server, ServerHandle, Service, ServiceFactory, fn_service};
use tracing::{debug, info, warn};

pub use self::accept::{Security, Tls};
use self::connection_limits::ListenerLimiters;
use super::grpc::{self, GrpcContext};
use crate::{
    actors::mailbox::{busy_poll, send_batch, wake_batch},
    http::{
        api_set::ApiSet,
        app::{app, handshake_rejected},
        context::WorkerContext,
        cors::HasCertificate,
        direct_body::WRITE_BUFFER_BYTES,
        gateway,
        host_names::HostPolicy,
        server::{
            accept::{AcceptError, Socket, SourceCheck, TLS_HANDSHAKE, accept},
            protocol::{PeekedStream, Protocol},
            rejections::Rejections,
            stream::ClientStream,
            unix::Connection,
        },
    },
    memory::PacedSocket,
    service::{
        ApiContext,
        auth::certificate::{ClientInfo, CommonName},
        limits::connections::{ConnectionLimiter, PROBES_MAX, connections_per_listener},
    },
    tls::MaybeTlsStream,
};

pub mod accept;
mod connection_limits;
pub mod framing;
mod handshake_queue;
mod head;
pub mod protocol;
pub(crate) mod rejections;
pub mod stream;
pub(crate) mod unix;

/// How long a client may take to send the head of its first request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The highest valid value of `max-connections`.
const CONNECTIONS_MAX: usize = 1_000_000;
/// How long closing a connection may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long in-flight requests may continue after [`Shutdown`].
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often [`Shutdown`] checks for open connections. actix-server does so only once a second.
const CLOSED_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The length of a listener's accept queue.
const BACKLOG: i32 = 4096;

/// Owns the client listeners and their workers.
pub struct HttpServer {
    api: Arc<ApiContext>,
    running: Option<ServerHandle>,
    limiters: ListenerLimiters,
}

impl HttpServer {
    /// Creates the actor. It does not serve until it receives [`Start`].
    pub fn new(api: Arc<ApiContext>) -> HttpServer {
        HttpServer { api, running: None, limiters: ListenerLimiters::default() }
    }
}

impl Actor for HttpServer {
    type Context = Context<Self>;
}

/// Starts serving these listeners. The node sends this once, when the member is ready. The reply is
/// sent once connections are being accepted.
#[derive(Debug, Message)]
#[rtype(result = "io::Result<()>")]
pub struct Start {
    /// The listeners of `--listen-client-urls`.
    pub clients: Vec<BoundListener>,
    /// The listeners of `--listen-client-http-urls`. If there are any, they serve all HTTP APIs,
    /// and `clients` serves only gRPC.
    pub http: Vec<BoundListener>,
    /// The listeners of `--listen-metrics-urls`, which serve only metrics and health checks.
    pub probes: Vec<BoundListener>,
    /// The Unix socket listeners, each with the option that configured it.
    pub local: Vec<(ListenerKind, BoundUnixListener)>,
}

/// A listening Unix socket.
#[derive(Debug)]
pub struct BoundUnixListener {
    pub socket: UnixListener,
    /// The path of the socket file.
    pub path: PathBuf,
    /// Plaintext, TLS or both.
    pub security: Security,
}

/// The option that configured a listener, which determines the APIs it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// `--listen-client-urls`
    Clients,
    /// `--listen-client-http-urls`
    Http,
    /// `--listen-metrics-urls`
    Probes,
}

/// A listening TCP socket.
#[derive(Debug)]
pub struct BoundListener {
    pub socket: TcpListener,
    /// Plaintext, TLS or both.
    pub security: Security,
}

impl BoundListener {
    /// Creates a plaintext listener.
    pub fn plain(socket: TcpListener) -> BoundListener {
        BoundListener { socket, security: Security::Plain }
    }
}

/// Shuts the server down gracefully: stops accepting connections, completes in-flight requests, and
/// ends long polls and streams. The reply is sent when all connections are closed, or after
/// [`SHUTDOWN_TIMEOUT`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Shutdown;

/// Changes the connection limits of all listeners. Open connections stay open.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct SetConnectionLimits {
    /// Maximum connections per listener.
    pub max: usize,
    /// Maximum connections per listener from one address. `None` means no per-address limit.
    pub per_address: Option<usize>,
}

impl Handler<Start> for HttpServer {
    type Result = io::Result<()>;

    fn handle(&mut self, start: Start, _ctx: &mut Context<Self>) -> Self::Result {
        let (workers, idle_timeout) =
            (self.api.settings.http_workers, self.api.settings.http_idle_timeout);
        let count_unix = |of| start.local.iter().filter(|(port, _)| *port == of).count();
        let probes_count = start.probes.len() + count_unix(ListenerKind::Probes);
        let http_count = start.http.len() + count_unix(ListenerKind::Http);
        let clients_count = start.clients.len() + count_unix(ListenerKind::Clients) + http_count;
        let open_files = files_max();
        let files = fit_connections(usize::MAX, open_files);
        // A reload may raise the limits, so the workers are sized for the highest possible ones.
        let ceiling = connections_per_listener(CONNECTIONS_MAX, files, clients_count, probes_count);
        self.limiters = ListenerLimiters::new(ceiling);
        let total = ceiling * clients_count + PROBES_MAX * probes_count;
        // Connections above the limits are accepted, then closed.
        let total = total.saturating_add(PROBES_MAX);
        let apis = |port| match port {
            ListenerKind::Clients if http_count > 0 => ApiSet::Grpc,
            ListenerKind::Clients => ApiSet::Everything,
            ListenerKind::Http => ApiSet::Http,
            ListenerKind::Probes => ApiSet::Probes,
        };
        let mut listener_config = |apis, security: Security, address: Option<SocketAddr>| {
            let is_tcp = address.is_some();
            let hosts =
                HostPolicy::for_member(&self.api.settings, address.filter(|_| security.is_plain()));
            let metrics = Arc::clone(&self.api.limits.connections);
            let limiter = self.limiters.add(matches!(apis, ApiSet::Probes), is_tcp, metrics);
            ListenerConfig { apis, hosts, idle_timeout, tls: security, limiter }
        };
        let clients =
            start.clients.into_iter().map(|listener| (listener, apis(ListenerKind::Clients)));
        let http = start.http.into_iter().map(|listener| (listener, apis(ListenerKind::Http)));
        let probes =
            start.probes.into_iter().map(|listener| (listener, apis(ListenerKind::Probes)));
        let mut listeners = Vec::new();
        let log = |address: &dyn Display, security: &Security| {
            let (tls, plain) = (security.is_tls(), security.is_plain());
            info!(%address, tls, plain, "serving HTTP");
        };
        for (BoundListener { socket, security }, apis) in clients.chain(http).chain(probes) {
            rustix::net::listen(&socket, BACKLOG)?;
            let address = socket.local_addr()?;
            log(&address, &security);
            listeners.push((socket, listener_config(apis, security, Some(address))));
        }
        let mut unix_listeners = Vec::new();
        for (of, BoundUnixListener { socket, path, security }) in start.local {
            rustix::net::listen(&socket, BACKLOG)?;
            log(&path.display(), &security);
            socket.set_nonblocking(true)?;
            unix_listeners.push((socket, path, listener_config(apis(of), security, None)));
        }
        let (max, per_address) =
            (self.api.settings.max_connections, self.api.settings.max_connections_per_address);
        self.limiters.start(SetConnectionLimits { max, per_address }, open_files);
        let mut server = Server::build()
            .workers(workers)
            .max_concurrent_connections(total.div_ceil(workers))
            .shutdown_timeout(SHUTDOWN_TIMEOUT.as_secs())
            .disable_signals();
        for (listener, config) in listeners {
            let (name, api) = (listener.local_addr()?.to_string(), Arc::clone(&self.api));
            server = server.listen(name, listener, move || connections(&api, &config))?;
        }
        for (listener, path, config) in unix_listeners {
            let (name, api) = (path.display().to_string(), Arc::clone(&self.api));
            server = server.listen_uds(name, listener, move || connections(&api, &config))?;
        }
        let server = server.run();
        self.running = Some(server.handle());
        actix::spawn(async move {
            if let Err(error) = server.await {
                warn!(%error, "HTTP server failed");
            }
        });
        Ok(())
    }
}

impl Handler<SetConnectionLimits> for HttpServer {
    type Result = ();

    fn handle(&mut self, limits: SetConnectionLimits, _ctx: &mut Context<Self>) {
        self.limiters.reload(limits);
    }
}

/// Raises the open file limit as far as permitted, and returns it.
pub fn files_max() -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }); // on error the old limit stays
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Lowers `connections_max` to reserve file descriptors for the member itself. The member fails if
/// it cannot open the next WAL segment, so clients must not be able to exhaust them.
pub fn fit_connections(connections_max: usize, files_max: u64) -> usize {
    // Reserved for storage, peer connections, and connections that are about to be closed.
    const OWN_FILES: u64 = 256 + 1024 + PROBES_MAX as u64;
    let for_clients = files_max.saturating_sub(OWN_FILES.min(files_max / 2)).max(1);
    connections_max.min(usize::try_from(for_clients).unwrap_or(usize::MAX))
}

/// Listener configuration shared by its connections.
#[derive(Clone)]
pub(super) struct ListenerConfig {
    apis: ApiSet,
    hosts: HostPolicy,
    idle_timeout: Duration,
    tls: Security,
    limiter: Arc<ConnectionLimiter>,
}

/// Creates the service that handles each connection of a listener.
fn connections<C: Connection>(
    api: &Arc<ApiContext>,
    config: &ListenerConfig,
) -> impl ServiceFactory<C, Config = (), Response = (), InitError = ()> + use<C> {
    let (api, config) = (Arc::clone(api), config.clone());
    fn_factory(move || {
        let (api, ListenerConfig { apis, hosts, idle_timeout, tls, limiter }) =
            (Arc::clone(&api), config.clone());
        async move {
            // This runs on the worker's own thread.
            callboard_common::platform::set_thread_name("http-worker");
            let published = Arc::clone(&api.published);
            send_batch::start(move || !published.peers.load().is_empty());
            wake_batch::start();
            busy_poll::start(api.settings.busy_poll_time);
            let worker = WorkerContext::new(Arc::clone(&api));
            let app = || map_config(app(&worker, apis, hosts.clone()), |()| AppConfig::default());
            let (is_user, stopping) = (api.settings.client_cert_auth, Arc::clone(&api));
            let needs_name = is_user || api.monitoring.audit.is_some();
            let http1 = HttpService::build()
                .on_connect_ext(move |io: &ClientStream<PeekedStream<PacedSocket>>, data| {
                    data.insert(Rc::clone(io.state()));
                    let stream = io.get_ref().get_ref().get_ref();
                    if stream.peer_certificates().is_some() {
                        data.insert(HasCertificate);
                    }
                    if needs_name && let Some(name) = CommonName::of_connection(stream, is_user) {
                        data.insert(name);
                    }
                })
                .keep_alive(idle_timeout)
                .client_request_timeout(HEAD_TIMEOUT)
                .client_disconnect_timeout(CLOSE_TIMEOUT)
                .h1_allow_half_closed(true)
                .h1_write_buffer_size(WRITE_BUFFER_BYTES)
                .graceful_shutdown_signal(move || {
                    let api = Arc::clone(&stopping);
                    async move { api.shutdown.triggered().await }
                })
                .h1(app());
            let http = Rc::new(http1.new_service(()).await?);
            let http2 = actix_service::boxed::service(app().new_service(()).await?);
            let grpc = Rc::new(GrpcContext::new(worker, http2, apis));
            Ok::<_, ()>(fn_service(move |connection: C| {
                api.published.memory.count_connection();
                let permit = connection.address().and_then(|from| {
                    let permit = limiter.acquire_up_to(from, api.published.memory.clients_max());
                    if permit.is_none() {
                        grpc.clients().reject_connection(from);
                    }
                    permit
                });
                let (tls, http, grpc) = (tls.clone(), Rc::clone(&http), Rc::clone(&grpc));
                async move {
                    let Some(_permit) = permit else { return Ok(()) }; // above a limit: closed, and counted there
                    connection.serve(tls, http, grpc).await;
                    Ok::<(), !>(())
                }
            }))
        }
    })
}

/// The input of the HTTP/1.1 service: a connection and its client's address.
pub(super) type Parsed = (ClientStream<PeekedStream<PacedSocket>>, Option<SocketAddr>);

/// Accepts one connection, with a handshake if it uses TLS, and serves it until it is closed.
pub(super) async fn accept_and_serve<C, S>(
    socket: C,
    security: Security,
    http: Rc<S>,
    grpc: Rc<GrpcContext>,
) -> Result<(), !>
where
    C: Socket,
    S: Service<Parsed>,
{
    let peer = socket.remote();
    let accepted = tokio::select! {
        // Boxed: the connection would otherwise keep the memory of its handshake.
        accepted = Box::pin(accept(socket, &security, SourceCheck::Any)) => accepted,
        () = grpc.stopping() => return Ok(()),
    };
    match accepted {
        Ok(stream) => serve(stream, peer, http, grpc).await,
        Err(error) => {
            log_rejection(&error, peer, &grpc);
            Ok(())
        }
    }
}

/// Logs a rejected connection, and records it in the audit log if it was rejected because of its
/// certificate.
fn log_rejection(error: &AcceptError, peer: Option<SocketAddr>, grpc: &GrpcContext) {
    if let (Some(log), AcceptError::Handshake(error)) = (grpc.audit(), error) {
        handshake_rejected(log, peer, error);
    }
    match error {
        AcceptError::Silent => debug!(?peer, "closed a connection that sent no data"),
        error => Rejections::of_clients().client(peer, &error.to_string()),
    }
}

/// Detects HTTP/2 or HTTP/1.1 and serves the connection until it is closed.
pub(super) async fn serve<S>(
    io: MaybeTlsStream,
    peer: Option<SocketAddr>,
    http: Rc<S>,
    grpc: Rc<GrpcContext>,
) -> Result<(), !>
where
    S: Service<Parsed>,
{
    let tracked = grpc.worker.open(peer).tracked;
    let detected = tokio::select! {
        detected = tokio::time::timeout(HEAD_TIMEOUT, protocol::read(io)) => detected,
        () = grpc.stopping() => return Ok(()),
    };
    let Ok(Ok((protocol, io))) = detected else { return Ok(()) }; // nothing was sent
    if io.first_byte() == Some(TLS_HANDSHAKE) {
        log_rejection(&AcceptError::UnexpectedTls, peer, &grpc); // the parser then responds with status 400
    }
    let io = io.map(|io| PacedSocket::new(io, grpc.stall_timer(peer), protocol == Protocol::Http1));
    if !grpc.is_for_probes() && !io.get_ref().admit().await {
        grpc.reject_for_memory(peer);
        return Ok(());
    }
    // Connection errors are ignored: they affect only the client. Both protocols are boxed, so that
    // a connection takes memory only for the one that it uses.
    match protocol {
        Protocol::Http2 => {
            let stream = io.get_ref().get_ref();
            let is_user = grpc.has_client_cert_auth();
            let needs_name = is_user || grpc.audit().is_some();
            let certificate = needs_name.then(|| CommonName::of_connection(stream, is_user));
            let certificate = certificate.flatten();
            let has_certificate = stream.peer_certificates().is_some();
            let from = ClientInfo { address: peer, has_certificate, certificate, watches: None };
            Box::pin(grpc::server::serve(io, from, tracked, grpc)).await;
        }
        Protocol::Http1 if !grpc.has_http() => {} // closed without a response, as in etcd
        Protocol::Http1 => {
            let io = ClientStream::new(io, gateway::body_bytes_max(grpc.max_request_bytes()));
            let state = Rc::clone(io.state());
            _ = state.tracked.set(tracked);
            let mut connection = Box::pin(http.call((io, peer)));
            _ = state.drive(connection.as_mut()).await;
        }
    }
    Ok(())
}

impl Handler<Shutdown> for HttpServer {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Shutdown, _ctx: &mut Context<Self>) -> Self::Result {
        self.api.published.obstacles.is_stopping.store(true, Ordering::Release);
        self.api.shutdown.trigger();
        let (running, connections) =
            (self.running.take(), Arc::clone(&self.api.limits.connections));
        Box::pin(async move {
            let Some(server) = running else { return };
            let mut stopped = pin!(server.stop(true));
            let has_connections = || connections.open.load(Ordering::Relaxed) > 0;
            while tokio::time::timeout(CLOSED_CHECK_INTERVAL, &mut stopped).await.is_err()
                && has_connections()
            {}
            if has_connections() {
                warn!("closing connections that are still open after the shutdown timeout");
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::fit_connections;

    #[test]
    fn file_descriptors_are_reserved_for_the_member() {
        for (connections, files, expected) in [
            (50_000, u64::MAX, 50_000),
            (50_000, 65_536, 50_000),
            (50_000, 4096, 4096 - 1344),
            (50_000, 1024, 512),
            (50_000, 256, 128),
            (50_000, 0, 1),
            (100, 1024, 100),
        ] {
            assert_eq!(
                fit_connections(connections, files),
                expected,
                "{connections}, {files} files"
            );
        }
    }
}
