//! Accepts connections on the peer port and routes their requests. Everything runs on the thread
//! that calls [`serve`].

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use hyper::{
    Method, Request, Response, StatusCode, Uri,
    body::Incoming,
    header::{self, HeaderMap, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::{
    PeerApiContext, PeerResponse, add_introduction,
    admit::accepted,
    handshakes::{HandshakePermit, PendingHandshakes},
    pages, rejoin, snapshot, stream, text,
};
use crate::{
    actors::peer::dial::Connected,
    http::{
        activity::{
            members::{CLIENTS_PATH, WATCHERS_PATH},
            names::NAMES_PATH,
        },
        server::{
            BoundListener, BoundUnixListener,
            accept::{AcceptError, Security, Socket, TLS_HANDSHAKE, accept},
            unix::Listener,
        },
    },
    service::{limits::connections::ConnectionLimiter, token_exchange::TOKENS_PATH},
    tls::MaybeTlsStream,
    types::MemberId,
    wire::{
        HelloError,
        hello::{PROBE_QUERY, PROOF, RECORDED, REVERSE_STREAM_PATH, STREAM_PATH, UPGRADE},
        rejoin::REJOIN_PATH,
        report::REPORT_PATH,
    },
};

/// Timeout for receiving a request head, including subsequent requests on a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum connections per listener and per address. Excess connections are closed.
const CONNECTIONS_MAX: usize = 1024;
const PER_ADDRESS_MAX: usize = 512;
/// Limits the connections of one listener, during and after their handshakes.
#[derive(Clone)]
struct PeerConnectionLimits {
    handshakes: Rc<PendingHandshakes>,
    connections: Arc<ConnectionLimiter>,
}

/// Maximum size of a request head.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Serves a TCP listener until the member shuts down. Must be called inside a `LocalSet`.
pub fn serve(api: &Arc<PeerApiContext>, listening: BoundListener) -> io::Result<()> {
    let BoundListener { socket, security } = listening;
    socket.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(socket)?;
    let (tls, plain) = (security.is_tls(), security.is_plain());
    info!(address = %listener.local_addr()?, tls, plain, "serving peers");
    accept_until_shutdown(api, listener, security);
    Ok(())
}

/// Serves a Unix socket like [`serve`].
pub fn serve_local(api: &Arc<PeerApiContext>, listener: BoundUnixListener) -> io::Result<()> {
    let BoundUnixListener { socket, path, security } = listener;
    socket.set_nonblocking(true)?;
    let listener = tokio::net::UnixListener::from_std(socket)?;
    let (tls, plain) = (security.is_tls(), security.is_plain());
    info!(address = %path.display(), tls, plain, "serving peers");
    accept_until_shutdown(api, listener, security);
    Ok(())
}

fn accept_until_shutdown<L: Listener + 'static>(
    api: &Arc<PeerApiContext>,
    listener: L,
    security: Security,
) {
    let api = Arc::clone(api);
    actix::spawn(async move {
        tokio::select! {
            () = accept_all(&listener, &security, &api) => {}
            () = api.shutdown.triggered() => {}
        }
    });
}

async fn accept_all<L: Listener>(listener: &L, security: &Security, api: &Arc<PeerApiContext>) {
    /// Delay after an accept error, which most likely means that file descriptors are exhausted
    /// until a connection closes.
    const RETRY_DELAY: Duration = Duration::from_millis(100);
    let limits = PeerConnectionLimits {
        handshakes: Rc::default(),
        connections: ConnectionLimiter::new(CONNECTIONS_MAX, Some(PER_ADDRESS_MAX), Arc::default()),
    };
    loop {
        match listener.next().await {
            Ok(socket) => {
                // Register before accepting the next connection, so that handshakes are evicted in
                // order.
                let handshake_permit = limits.handshakes.begin();
                let (api, security, limits) = (Arc::clone(api), security.clone(), limits.clone());
                actix::spawn(async move {
                    tokio::select! {
                        () = serve_connection(socket, &security, &api, (handshake_permit, &limits)) => {}
                        () = api.shutdown.triggered() => {}
                    }
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a peer connection; retrying shortly");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Runs a connection from handshake to close.
async fn serve_connection<S: Socket>(
    socket: S,
    security: &Security,
    api: &Arc<PeerApiContext>,
    (handshake_permit, limits): (HandshakePermit, &PeerConnectionLimits),
) {
    let address = socket.remote();
    let metrics = &api.published.peer_port;
    let reject = |counter: &AtomicU64, reason: &str| {
        counter.fetch_add(1, Ordering::Relaxed);
        api.rejections.peer(address, reason);
    };
    let accepted = tokio::select! {
        biased;
        accepted = accept(socket, security, api.source_check) => accepted,
        () = handshake_permit.evicted() => {
            return reject(&metrics.evicted_handshakes, "too many pending handshakes");
        }
    };
    drop(handshake_permit);
    let stream = match accepted {
        Ok(stream) => stream,
        Err(AcceptError::Silent) => return,
        Err(error) => return api.rejections.peer(address, &error.to_string()),
    };
    let ip = address.map_or(IpAddr::from(Ipv4Addr::LOCALHOST), |address| address.ip());
    let Some(_permit) = limits.connections.acquire(ip) else {
        return reject(&metrics.rejected_connections, "too many connections");
    };
    connection(stream, address, api).await;
}

/// Serves HTTP on an accepted connection, and then the stream if a request has upgraded it.
async fn connection(
    stream: MaybeTlsStream,
    address: Option<SocketAddr>,
    api: &Arc<PeerApiContext>,
) {
    let started = Instant::now();
    if let MaybeTlsStream::Plain(tcp) = &stream {
        match timeout(HEAD_TIMEOUT, tcp.first_byte()).await {
            Ok(Ok(Some(TLS_HANDSHAKE))) => {
                // The HTTP server responds with status 400.
                api.rejections.peer(address, &AcceptError::UnexpectedTls.to_string());
            }
            Ok(Ok(Some(_))) => {}
            _ => return, // closed or timed out
        }
    }
    let time_left = HEAD_TIMEOUT.saturating_sub(started.elapsed()).max(HEAD_TIMEOUT / 10);
    // `route` stores an accepted upgrade here. The stream then runs below, in this task.
    let accepted_upgrade = std::cell::RefCell::new(None);
    let handler = async |request| Ok::<_, !>(route(api, address, request, &accepted_upgrade).await);
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(time_left)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service_fn(&handler))
        .with_upgrades()
        .await;
    let Some(Upgrade { peer, roster_size, socket }) = accepted_upgrade.take() else { return };
    if served.is_err() {
        return; // disconnected before the response was sent
    }
    let Ok(upgraded) = socket.await else { return };
    let Ok(parts) = upgraded.downcast::<TokioIo<MaybeTlsStream>>() else { return };
    let (io, read_already) = (parts.io.into_inner(), parts.read_buf);
    match roster_size {
        None => stream::read(api, (peer, address), io, read_already).await,
        Some(roster_size) => {
            api.reverse_streams.offer(peer, Connected { io, read_already, roster_size });
        }
    }
}

/// A stream that has been accepted.
struct Upgrade {
    peer: MemberId,
    /// For a reverse stream, the size of the roster in the response.
    roster_size: Option<usize>,
    socket: hyper::upgrade::OnUpgrade,
}

async fn route(
    api: &PeerApiContext,
    address: Option<SocketAddr>,
    request: Request<Incoming>,
    accepted_upgrade: &std::cell::RefCell<Option<Upgrade>>,
) -> PeerResponse {
    if is_ambiguous(request.headers()) {
        let mut response = text(StatusCode::BAD_REQUEST, "the length of the body is ambiguous\n");
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }
    // Browsers add this header to every request that can change something.
    if request.headers().contains_key(header::ORIGIN) {
        return text(StatusCode::FORBIDDEN, "web pages cannot use the peer port\n");
    }
    if let Some(response) = respond_to_probe(request.uri(), request.headers()) {
        return response;
    }
    match request.uri().path() {
        STREAM_PATH | REVERSE_STREAM_PATH | REPORT_PATH | TOKENS_PATH
            if request.method() != Method::GET =>
        {
            pages::method_not_allowed("GET")
        }
        REPORT_PATH => api.registry.report(&api.published).await,
        CLIENTS_PATH | WATCHERS_PATH | NAMES_PATH => {
            pages::activity(api, &request.into_parts().0).await
        }
        REJOIN_PATH => rejoin::handle(api, address, request).await,
        STREAM_PATH | REVERSE_STREAM_PATH if !is_upgrade(request.headers()) => {
            let reason = format!("a stream needs Connection: upgrade and Upgrade: {UPGRADE}");
            api.rejections.peer(address, &reason);
            with_proof(api, text(StatusCode::UPGRADE_REQUIRED, reason + "\n"))
        }
        STREAM_PATH | REVERSE_STREAM_PATH => match accepted(api, request.headers()).await {
            Ok(hello) => {
                let (response, upgrade) = switch_protocols(api, hello.from, request);
                *accepted_upgrade.borrow_mut() = upgrade;
                response
            }
            Err(error) => rejection(api, address, &error),
        },
        TOKENS_PATH => match accepted(api, request.headers()).await {
            Ok(_) => pages::tokens(api).await,
            Err(error) => rejection(api, address, &error),
        },
        path if snapshot::is_here(path) => match accepted(api, request.headers()).await {
            Ok(hello) => {
                snapshot::handle(&api.snapshot, &api.published.obstacles, hello, request).await
            }
            Err(error) => rejection(api, address, &error),
        },
        _ => pages::handle(api, &request.into_parts().0).await,
    }
}

/// Responds to a member whose request for a stream is valid.
fn switch_protocols(
    api: &PeerApiContext,
    peer: MemberId,
    mut request: Request<Incoming>,
) -> (PeerResponse, Option<Upgrade>) {
    let (published, is_reverse) = (&api.published, request.uri().path() == REVERSE_STREAM_PATH);
    if is_reverse && published.peers.load().get(&peer).is_none_or(|it| it.active_since().is_some())
    {
        return (text(StatusCode::CONFLICT, "this member needs no reverse stream\n"), None);
    }
    if is_reverse && request.headers().contains_key(RECORDED) {
        published.history.update(|it| it.witnessed_by(peer));
    }
    let mut response = upgrade_response();
    let (hello, headers) = (published.hello(peer), response.headers_mut());
    headers.extend(hello.headers().into_iter().filter_map(|(name, value)| {
        Some((header::HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
    }));
    let roster_size = is_reverse.then(|| hello.introduction.roster.size());
    (response, Some(Upgrade { peer, roster_size, socket: hyper::upgrade::on(&mut request) }))
}

fn upgrade_response() -> PeerResponse {
    let mut response = Response::new(http_body_util::Full::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(UPGRADE));
    response
}

/// Responds to a request that tests whether an upgrade gets through. `None` for other requests.
pub(in crate::http) fn respond_to_probe(uri: &Uri, headers: &HeaderMap) -> Option<PeerResponse> {
    (uri.path() == STREAM_PATH && uri.query() == Some(PROBE_QUERY)).then(|| {
        if is_upgrade(headers) {
            upgrade_response()
        } else {
            text(StatusCode::UPGRADE_REQUIRED, "the request has no upgrade\n")
        }
    })
}

/// Whether the headers specify the body length ambiguously. An intermediate proxy could then
/// disagree on where the body ends and treat the rest as another request (request smuggling).
fn is_ambiguous(headers: &HeaderMap) -> bool {
    let mut encodings = headers.get_all(header::TRANSFER_ENCODING).iter();
    let Some(first) = encodings.next() else { return false };
    let chunked = first.as_bytes().eq_ignore_ascii_case(b"chunked");
    !chunked || encodings.next().is_some() || headers.contains_key(header::CONTENT_LENGTH)
}

fn is_upgrade(headers: &HeaderMap) -> bool {
    let value = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let upgrades = value("connection").is_some_and(|list| {
        list.split(',').any(|option| option.trim().eq_ignore_ascii_case("upgrade"))
    });
    upgrades && value("upgrade") == Some(UPGRADE)
}

fn rejection(api: &PeerApiContext, from: Option<SocketAddr>, error: &HelloError) -> PeerResponse {
    if *error != HelloError::NotWitnessed {
        api.rejections.peer(from, &error.to_string());
    }
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::BAD_REQUEST);
    let mut response = with_proof(api, text(status, format!("{error}\n")));
    // The body of a snapshot transfer is not read.
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    match error {
        HelloError::DifferentHistory | HelloError::NotWitnessed => {
            add_introduction(response, &api.published.introduce())
        }
        _ => response,
    }
}

/// Adds proof that a rejection comes from this cluster, since it may cause a removed member to stop.
fn with_proof(api: &PeerApiContext, mut response: PeerResponse) -> PeerResponse {
    let cluster = format!("{:x}", api.published.identity.cluster_id);
    if let Ok(cluster) = HeaderValue::from_str(&cluster) {
        response.headers_mut().insert(PROOF, cluster);
    }
    response
}
