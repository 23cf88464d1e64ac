//! Runs the HTTP proxy: opens the listeners and accepts connections.
//!
//! On SIGTERM or SIGINT, it completes in-flight requests, ends watches, and returns.

use std::{io, net::TcpListener, rc::Rc, sync::Arc, time::Duration};

use actix_http::{HttpService, Request, error::DispatchError};
use actix_service::ServiceFactoryExt as _;
use actix_web::dev::{Server, fn_service};
use tokio::{
    net::TcpStream,
    signal::unix::{SignalKind, signal},
};
use tracing::{info, warn};

use super::{
    Proxy, Worker,
    handler::respond,
    refresh::{self, MemberSource},
};
use crate::{
    clock::unix_seconds,
    config::{Config, ProxyMode, Url},
    http::{
        cors::HasCertificate,
        direct_body::WRITE_BUFFER_BYTES,
        gateway,
        host_names::HostPolicy,
        server::{
            accept::{AcceptError, Security, Socket, SourceCheck, Tls, accept},
            files_max, fit_connections,
            rejections::Rejections,
            stream::ClientStream,
        },
    },
    memory::{PacedSocket, StallTimer},
    net::{BoundSocket, bind_all},
    tls::{
        CertificateReloader, Dialer, PortCertificates, TlsError, port_certificates, warn_of_expiry,
        watch_certificates,
    },
};

/// The ALPN protocols offered over TLS.
const PROTOCOLS: &[&[u8]] = &[b"http/1.1"];

/// How long a client may take to send the head of its first request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may take to close its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may be idle between two requests.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
/// How long in-flight requests may continue after shutdown begins.
const SHUTDOWN_SECONDS_MAX: u64 = 10;
/// Maximum number of client connections. Excess connections wait in the listen queue.
const CONNECTIONS_MAX: usize = 50_000;

/// Why a proxy failed or could not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A listener could not be opened.
    #[error("cannot listen on {url:?} (listen-client-urls): {error}")]
    Listen { url: String, error: io::Error },
    /// A certificate or key is missing or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Another system call failed.
    #[error("{what}: {error}")]
    System {
        /// The operation.
        what: &'static str,
        error: io::Error,
    },
}

fn system(what: &'static str) -> impl FnOnce(io::Error) -> RunError {
    move |error| RunError::System { what, error }
}

/// Runs a proxy until SIGTERM or SIGINT.
pub fn run(config: &Config, source: MemberSource) -> Result<(), RunError> {
    let system = actix::System::new();
    let result = system.block_on(serve(config, source));
    actix::System::current().stop();
    result
}

async fn serve(config: &Config, source: MemberSource) -> Result<(), RunError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(system("listening for signals"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(system("listening for signals"))?;
    let hangup = signal(SignalKind::hangup()).map_err(system("listening for signals"))?;
    let configured = match &source {
        MemberSource::Endpoints(endpoints) => endpoints.clone(),
        MemberSource::Peers { .. } => Vec::new(),
    };
    let proxy = Proxy::new(config, configured)?;
    actix::spawn(crate::memory::monitor_proxy(Arc::clone(&proxy.memory)));
    let port = certificates(config)?;
    let mut reloaders: Vec<Arc<dyn CertificateReloader>> =
        vec![Arc::<Dialer>::clone(&proxy.director.dialer), Arc::<Dialer>::clone(&proxy.peers_tls)];
    reloaders.extend(port.iter().flat_map(|port| port.reloaders.clone()));
    let tls = port.map(|port| port.certificates);
    actix::spawn(watch_certificates(reloaders, hangup));
    let client = tls.as_ref().map_or(&proxy.director.dialer.metrics, |tls| &tls.metrics);
    let ports = [("client", client), ("peer-calls", &proxy.peers_tls.metrics)];
    actix::spawn(warn_of_expiry(ports.map(|(of, metrics)| (of, Arc::clone(metrics))).to_vec()));
    let workers = config.http_workers.max(1);
    // A request needs up to two file descriptors: one for the client and one for the endpoint.
    let connections_max = fit_connections(CONNECTIONS_MAX, files_max() / 2);
    let mut server = Server::build()
        .workers(workers)
        .max_concurrent_connections(connections_max.div_ceil(workers))
        .shutdown_timeout(SHUTDOWN_SECONDS_MAX)
        .disable_signals();
    for (listener, security) in listen(&config.listen_client_urls, tls.as_ref())? {
        let address = listener.local_addr().map_err(system("listening"))?;
        let hosts = HostPolicy::for_proxy(config, security.is_plain().then_some(address));
        let address = address.to_string();
        info!(address, "serving HTTP as a proxy");
        let proxy = Arc::clone(&proxy);
        let service = move || connection_service(&proxy, &security, hosts.clone());
        server = server.listen(address, listener, service).map_err(system("serving HTTP"))?;
    }
    let server = server.run();
    let handle = server.handle();
    let server_task = actix::spawn(server);
    let refresh_task = actix::spawn(refresh::run(Arc::clone(&proxy), source));
    info!(readonly = config.proxy == ProxyMode::ReadOnly, "ready to serve client requests");
    // This fails if the process does not run under systemd, which is fine.
    crate::systemd::notify(crate::systemd::READY);
    let signal = tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    info!(signal, "shutting down: rejecting new requests and closing watches");
    crate::systemd::notify(crate::systemd::STOPPING);
    proxy.shutdown.trigger();
    refresh_task.abort();
    handle.stop(true).await;
    if let Ok(Err(error)) = server_task.await {
        warn!(%error, "the HTTP server has failed");
    }
    info!("stopped");
    Ok(())
}

/// Loads or generates the certificates of the listeners. `None` if there is no `https` URL.
fn certificates(config: &Config) -> Result<Option<PortCertificates>, RunError> {
    let urls: Vec<_> = config.listen_client_urls.iter().collect();
    if !urls.iter().any(|url| url.scheme().is_tls()) {
        return Ok(None);
    }
    let dir = config.data_dir.join("fixtures").join("client");
    let self_signed = config.client_tls.self_signed("auto-tls", dir, &urls, unix_seconds);
    Ok(Some(port_certificates(config.client_tls.serving.clone(), self_signed, PROTOCOLS)?))
}

/// Opens the listeners for `urls`.
fn listen(urls: &[Url], tls: Option<&Tls>) -> Result<Vec<(TcpListener, Security)>, RunError> {
    let listen_error = |url: &Url, error| RunError::Listen { url: url.as_str().to_owned(), error };
    if let Some(url) = urls.iter().find(|url| url.scheme().is_unix()) {
        let error = io::Error::other("a proxy cannot listen on Unix sockets");
        return Err(listen_error(url, error));
    }
    let hosts: Vec<_> =
        urls.iter().map(|url| (url.host(), url.port(), url.scheme().is_tls())).collect();
    let sockets = bind_all(&hosts).map_err(|(index, error)| listen_error(&urls[index], error))?;
    let listener = |BoundSocket { socket, plain, tls: secure }| {
        let security = Security::of(plain, secure, tls);
        let no_certificate =
            || listen_error(&urls[0], io::Error::other("no certificate is configured"));
        Ok((socket, security.ok_or_else(no_certificate)?))
    };
    sockets.into_iter().map(listener).collect()
}

/// Creates the service that handles client connections: TLS, HTTP/1.1 and the requests.
fn connection_service(
    proxy: &Arc<Proxy>,
    security: &Security,
    hosts: HostPolicy,
) -> impl actix_web::dev::ServiceFactory<TcpStream, Config = (), Response = (), InitError = ()> + use<>
{
    // Each of the closures below needs its own reference.
    let (for_shutdown, for_accept) = (Arc::clone(proxy), Arc::clone(proxy));
    let worker = Worker::start(Arc::clone(proxy));
    let requests = fn_service(move |request: Request| {
        // The proxy does not know whether the members require credentials.
        let is_own_host = hosts.allows(request.head(), || false);
        let response = respond(Rc::clone(&worker), request, is_own_host);
        async move { Ok::<_, !>(response.await) }
    });
    let body_bytes_max = gateway::body_bytes_max(proxy.settings.max_request_bytes);
    let http = HttpService::build()
        .on_connect_ext(|io: &ClientStream<PacedSocket>, data| {
            data.insert(Rc::clone(io.state()));
            if io.get_ref().get_ref().peer_certificates().is_some() {
                data.insert(HasCertificate);
            }
        })
        .keep_alive(IDLE_TIMEOUT)
        .client_request_timeout(HEAD_TIMEOUT)
        .client_disconnect_timeout(CLOSE_TIMEOUT)
        .h1_allow_half_closed(true)
        .h1_write_buffer_size(WRITE_BUFFER_BYTES)
        .graceful_shutdown_signal(move || {
            let proxy = Arc::clone(&for_shutdown);
            async move { proxy.shutdown.triggered().await }
        })
        .h1(requests);
    let security = security.clone();
    fn_service(move |tcp: TcpStream| {
        let (security, proxy) = (security.clone(), Arc::clone(&for_accept));
        async move {
            proxy.memory.count_connection();
            if proxy.memory.has_too_many_connections() {
                return Err(DispatchError::Io(io::ErrorKind::OutOfMemory.into()));
            }
            Socket::set_nodelay(&tcp);
            let peer = tcp.remote();
            let accepted = tokio::select! {
                // Boxed: the connection would otherwise keep the memory of its handshake.
                accepted = Box::pin(accept(tcp, &security, SourceCheck::Any)) => accepted,
                () = proxy.shutdown.triggered() => return Err(DispatchError::DisconnectTimeout),
            };
            match accepted {
                Ok(stream) => {
                    let stall_timer = StallTimer::new(&proxy.memory, Duration::ZERO, peer);
                    let socket = PacedSocket::new(stream, stall_timer, true);
                    if !socket.admit().await {
                        return Err(DispatchError::Io(io::ErrorKind::OutOfMemory.into()));
                    }
                    Ok((ClientStream::new(socket, body_bytes_max), peer))
                }
                Err(error) => {
                    if !matches!(error, AcceptError::Silent) {
                        Rejections::of_clients().client(peer, &error.to_string());
                    }
                    Err(DispatchError::Io(io::Error::other(error)))
                }
            }
        }
    })
    .and_then(http)
}
