//! Runs the HTTP proxy: opens the listeners and handles requests.
//!
//! On SIGTERM or SIGINT, it completes in-flight requests, ends watches, and returns.

use std::{future::pending, io, net::TcpListener, rc::Rc, sync::Arc, time::Duration};

use actix_http::{
    ConnectionType, HttpMessage as _, HttpService, Method, Payload, Request, Response, StatusCode,
    Version,
    body::{BodySize, BoxBody, MessageBody as _},
    error::DispatchError,
};
use actix_service::ServiceFactoryExt as _;
use actix_web::dev::{Server, fn_service};
use bytes::Bytes;
use hyper::{Method as UpstreamMethod, Uri};
use tokio::{
    net::TcpStream,
    signal::unix::{SignalKind, signal},
    sync::OwnedSemaphorePermit,
};
use tracing::{info, warn};

use super::{
    Proxy,
    body::{ProxyBody, WatchEnd},
    director::client_number,
    forward::{ForwardError, forward},
    headers,
    local::{self, ProxyResponse},
    refresh::{self, MemberSource},
    share::{self, JoinedWatch, WatchTarget},
    upstream::{BodyInterrupted, UpstreamRequest, UpstreamResponse},
    waiting::awaits_event,
};
use crate::{
    clock::unix_seconds,
    config::{Config, ProxyMode, Url},
    http::{
        body::{self, BodyError},
        connection::{ConnectionState, NO_EVENT, end_with_connection, needs_clean_end},
        cors::{HasCertificate, is_from_browser},
        direct_body::{WRITE_BUFFER_BYTES, direct_body},
        gateway,
        host_names::{self, HostPolicy},
        server::{
            accept::{AcceptError, Security, Socket, SourceCheck, Tls, accept},
            files_max, fit_connections,
            rejections::Rejections,
            stream::ClientStream,
        },
        v2,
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
    let proxy = Proxy::new(config)?;
    actix::spawn(crate::memory::monitor_proxy(Arc::clone(&proxy.memory)));
    let port = certificates(config)?;
    let mut reloaders: Vec<Arc<dyn CertificateReloader>> =
        vec![Arc::<Dialer>::clone(&proxy.endpoints_tls), Arc::<Dialer>::clone(&proxy.peers_tls)];
    reloaders.extend(port.iter().flat_map(|port| port.reloaders.clone()));
    let tls = port.map(|port| port.certificates);
    actix::spawn(watch_certificates(reloaders, hangup));
    let client = tls.as_ref().map_or(&proxy.endpoints_tls.metrics, |tls| &tls.metrics);
    let ports = [("client", client), ("peer-calls", &proxy.peers_tls.metrics)];
    actix::spawn(warn_of_expiry(ports.map(|(of, metrics)| (of, Arc::clone(metrics))).to_vec()));
    if let MemberSource::Endpoints(urls) = &source {
        proxy.director.replace(urls); // before the first request arrives
    }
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
        let hosts = HostPolicy::new(config, security.is_plain().then_some(address));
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
    let (for_shutdown, for_accept, proxy) =
        (Arc::clone(proxy), Arc::clone(proxy), Arc::clone(proxy));
    let requests = fn_service(move |request: Request| {
        // The proxy does not know whether the members require credentials.
        let is_own_host = hosts.allows(request.head(), || false);
        let response = respond(Arc::clone(&proxy), request, is_own_host);
        async move { Ok::<_, !>(response.await) }
    });
    let body_bytes_max = for_accept.body_bytes_max;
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
                accepted = accept(tcp, &security, SourceCheck::Any) => accepted,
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

/// Handles a request, and adapts the response to the HTTP version of the client.
async fn respond(proxy: Arc<Proxy>, request: Request, is_own_host: bool) -> Response<BoxBody> {
    let method = request.method().clone();
    let connection = request.conn_data::<Rc<ConnectionState>>().cloned();
    let is_http10 = request.version() == Version::HTTP_10;
    let watch_connection = connection.clone().filter(|_| awaits_event(request.head()));
    let handling = Box::pin(handle(proxy, request, is_own_host)); // otherwise part of every connection
    let mut response = match watch_connection {
        None => handling.await,
        // A client that half-closes the connection stops waiting for an event.
        Some(connection) => connection
            .until_half_closed(handling)
            .await
            .unwrap_or_else(|| local::message(StatusCode::REQUEST_TIMEOUT, NO_EVENT)),
    };
    if is_http10 && response.body().size() == BodySize::Stream {
        end_with_connection(response.head_mut());
    }
    let Some(connection) = connection else { return response.map_into_boxed_body() };
    connection.count_response(true);
    response.map_body(|head, body| direct_body(&connection, &method, head, body))
}

async fn handle(proxy: Arc<Proxy>, mut request: Request, is_own_host: bool) -> ProxyResponse {
    let method = request.method().clone();
    proxy.metrics.request(&method);
    let payload = request.take_payload();
    // The payload of a WebSocket request never ends, so it can be neither read nor discarded.
    if gateway::websocket::is_wanted(request.head()) {
        proxy.metrics.dropped(&method, "bad_request");
        let text = "WebSocket is not supported; connect to a member or use `callboard gateway`";
        let mut response = local::message(StatusCode::NOT_IMPLEMENTED, text);
        response.head_mut().set_connection_type(ConnectionType::Close);
        return response;
    }
    let has_certificate = || request.conn_data::<HasCertificate>().is_some();
    let local_response = if let Err(error) = proxy.cors.check_http(request.head(), has_certificate)
    {
        proxy.metrics.dropped(&method, "cross_origin");
        Some(local::message(StatusCode::FORBIDDEN, &error.to_string()))
    } else if !is_own_host {
        // The members cannot check this, because they get their own names.
        proxy.metrics.dropped(&method, "host_name");
        Some(local::message(StatusCode::MISDIRECTED_REQUEST, host_names::NOT_ALLOWED))
    } else if proxy.settings.proxy == ProxyMode::ReadOnly && method != Method::GET {
        proxy.metrics.dropped(&method, "readonly");
        Some(local::empty(StatusCode::NOT_IMPLEMENTED))
    } else {
        local::handle(&proxy, &method, request.path())
    };
    if let Some(response) = local_response {
        // Discard the body so that the connection can be reused.
        body::discard(payload, body::declared_len(request.head())).await;
        return response;
    }
    match read_request(&proxy, &request, payload).await {
        Ok((upstream_request, _permit)) => {
            forward_request(&proxy, &request, upstream_request).await
        }
        Err((response, reason)) => {
            proxy.metrics.dropped(&method, reason);
            response
        }
    }
}

/// Reads the entire request for forwarding. The permit accounts for the body's memory. On error,
/// returns a response and a reason for the metrics.
#[expect(clippy::result_large_err, reason = "the error is a response")]
async fn read_request(
    proxy: &Arc<Proxy>,
    request: &Request,
    payload: Payload,
) -> Result<(UpstreamRequest, Option<OwnedSemaphorePermit>), (ProxyResponse, &'static str)> {
    let bad = || (local::message(StatusCode::BAD_REQUEST, "malformed request"), "bad_request");
    let method =
        UpstreamMethod::from_bytes(request.method().as_str().as_bytes()).map_err(|_| bad())?;
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let target: Uri = target.parse().map_err(|_| bad())?;
    if method == UpstreamMethod::CONNECT || !target.path().starts_with('/') {
        return Err(bad());
    }
    let headers = headers::to_endpoint(request.headers(), request.peer_addr().map(|it| it.ip()));
    let (mut bytes, mut permit) = (Bytes::new(), None);
    if !matches!(payload, Payload::None) {
        let declared = body::declared_len(request.head());
        let mut limit = proxy.body_bytes_max;
        if gateway::is_gateway(target.path().as_bytes()) {
            limit = gateway::body_bytes_max(limit);
        }
        let len_max = declared.map_or(limit, |len| len as usize);
        let kib = u32::try_from(len_max.min(limit).div_ceil(1024)).unwrap_or(u32::MAX);
        let busy = "the proxy has too many request bodies in memory; try again";
        permit = Some(
            Arc::clone(&proxy.body_permits)
                .try_acquire_many_owned(kib)
                .map_err(|_| (local::message(StatusCode::SERVICE_UNAVAILABLE, busy), "busy"))?,
        );
        bytes = body::read(payload, declared, limit, None).await.map_err(|error| {
            let status = match error {
                BodyError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
                BodyError::Broken => StatusCode::BAD_REQUEST,
                BodyError::Slow => StatusCode::REQUEST_TIMEOUT,
                BodyError::NoPermit(_) => StatusCode::TOO_MANY_REQUESTS,
            };
            (local::message(status, &error.to_string()), "body")
        })?;
    }
    Ok((UpstreamRequest { method, target, headers, body: bytes }, permit))
}

/// Forwards a request to an endpoint, or joins it to a shared watch.
async fn forward_request(
    proxy: &Arc<Proxy>,
    request: &Request,
    upstream_request: UpstreamRequest,
) -> ProxyResponse {
    let method = request.method();
    let watch = WatchTarget::from_uri(&upstream_request.target);
    // An endpoint's response to a browser depends on the page's origin, so it cannot be shared.
    if let Some(target) = watch
        && !is_from_browser(request.head())
        && *method == Method::GET
        && upstream_request.body.is_empty()
        && let Some(JoinedWatch { headers, event }) =
            share::join(proxy, target, &upstream_request).await
    {
        proxy.metrics.handled(method, StatusCode::OK);
        let body = ProxyBody::SharedEvent { event, end: watch_end(proxy, request) };
        return with_headers(Response::with_body(StatusCode::OK, body), &headers);
    }
    let client = request.peer_addr().map_or(0, |peer| client_number(&peer));
    match forward(proxy, &upstream_request, client).await {
        Ok(response) => to_client(proxy, request, response),
        Err(error) => {
            let (status, reason) = match error {
                ForwardError::NoEndpoint => (StatusCode::SERVICE_UNAVAILABLE, "zero_endpoints"),
                ForwardError::AllFailed(_) => (StatusCode::BAD_GATEWAY, "failed_getting_response"),
                ForwardError::OutcomeUnknown => (StatusCode::BAD_GATEWAY, "unknown_outcome"),
            };
            proxy.metrics.dropped(method, reason);
            if upstream_request.target.path() == "/health" {
                let body = r#"{"health":"false","reason":"NO ENDPOINT"}"#;
                return local::with_body(StatusCode::SERVICE_UNAVAILABLE, "application/json", body);
            }
            local::message(status, &error.to_string())
        }
    }
}

/// Converts the response of an endpoint. Its body is forwarded as it arrives.
fn to_client(proxy: &Arc<Proxy>, request: &Request, response: UpstreamResponse) -> ProxyResponse {
    let UpstreamResponse { head, body } = response;
    let status = StatusCode::from_u16(head.status.as_u16()).unwrap_or(StatusCode::BAD_GATEWAY);
    proxy.metrics.handled(request.method(), status);
    let size = match headers::number(&head.headers, "content-length") {
        _ if matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) => BodySize::None,
        Some(len) => BodySize::Sized(len),
        None => BodySize::Stream,
    };
    let end = awaits_event(request.head()).then(|| watch_end(proxy, request));
    let body = ProxyBody::Streamed { body, size, end };
    with_headers(Response::with_body(status, body), &head.headers)
}

fn with_headers(mut response: ProxyResponse, headers: &hyper::HeaderMap) -> ProxyResponse {
    response.head_mut().set_camel_case_headers(true);
    for (name, value) in headers::to_client(headers) {
        response.headers_mut().append(name, value);
    }
    response
}

/// Returns a future that completes when a watch must end without an event: on proxy shutdown, or
/// when the client has half-closed the connection.
fn watch_end(proxy: &Arc<Proxy>, request: &Request) -> WatchEnd {
    let (proxy, connection) =
        (Arc::clone(proxy), request.conn_data::<Rc<ConnectionState>>().cloned());
    // Most v2 clients take a complete response for an event, and fail over only if the connection breaks.
    let must_break =
        request.path().starts_with(v2::keys::SCOPE) && !needs_clean_end(request.head());
    Box::pin(async move {
        let half_closed = async {
            match connection {
                Some(connection) => connection.until_half_closed(pending::<()>()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = proxy.shutdown.triggered() => {
                must_break.then(|| BodyInterrupted("the proxy is shutting down".to_owned()))
            }
            _ = half_closed => None,
        }
    })
}
