//! Serves the ports of a member that does not serve requests yet.
//!
//! On the peer port, founding members confirm that none of them has data. The metrics port shows a
//! supervisor that the process is alive, since a restart would not shorten the wait. On the client
//! ports, requests wait for the member and fail after the request timeout.

mod backlog;

use std::{cell::RefCell, io, os::fd::OwnedFd, rc::Rc, sync::Arc, time::Duration};

use http_body_util::BodyExt as _;
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{CONNECTION, CONTENT_TYPE, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    sync::{Semaphore, watch},
    task::JoinSet,
    time::timeout,
};

use self::backlog::Backlog;
use super::{
    grpc::discard::{discard, expected_len},
    peer::{
        PeerResponse, Rejections, add_introduction, json, server::respond_to_probe, text, whole,
    },
    scrape,
    server::{
        BoundListener, BoundUnixListener,
        accept::{AcceptError, Security, Socket, SourceCheck, accept},
        unix::Listener,
    },
};
use crate::{
    metrics::Metrics,
    storage::{
        mvcc::{State, codec},
        roster::Caller,
    },
    tls::MaybeTlsStream,
    wire::{
        adoption::{ADOPTION_PATH, AdoptionReport, DeltaRequest},
        hello::{HelloError, STREAM_PATH},
        introduction::Introduction,
        report::{Busy, PeerReport, REPORT_PATH},
    },
};

/// Timeout for a connection's TLS handshake and its single request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent connections on one kind of port.
const CONNECTIONS_MAX: usize = 256;
/// gRPC's status `UNAVAILABLE`.
const UNAVAILABLE: u32 = 14;

/// What the ports say about the member.
#[derive(Debug, Default)]
pub struct StartupStatus {
    /// Identifies this process to the leader.
    pub process: u64,
    /// The report for other members without data. Without one, this member does not help to form a
    /// new cluster.
    pub report: Option<PeerReport>,
    /// The report for other members with etcd's data, while this one has it too, and that data.
    pub adoption: Option<(AdoptionReport, State)>,
    /// Set if this member's history is superseded.
    pub conflict: Option<Conflict>,
}

/// Why a member that has founded a cluster does not serve it.
#[derive(Debug)]
pub struct Conflict {
    pub introduction: Introduction,
    /// The member of the other history that has called it.
    pub caller: Caller,
    /// The explanation for clients.
    pub reason: String,
}

impl StartupStatus {
    /// Returns why the member does not serve, for clients.
    fn reason(&self) -> &str {
        const STARTING: &str =
            "this member is starting and does not serve requests yet; its log says why";
        self.conflict.as_ref().map_or(STARTING, |conflict| &conflict.reason)
    }
}

/// The kind of a listener.
pub enum Port {
    /// The peer port.
    Peers(SourceCheck),
    /// The metrics port, with the metrics if they may be shown.
    Probes(Option<Arc<Metrics>>),
    /// A client port, with the metrics if they may be shown, and the request timeout.
    Clients(Option<Arc<Metrics>>, Duration),
}

struct Responder {
    port: Port,
    status: Rc<RefCell<StartupStatus>>,
    connections: Arc<Semaphore>,
    rejections: Rejections,
}

/// Serves listeners until `tasks` are shut down. The listeners stay open, so no connection is
/// refused when the real server takes over. Must be called inside a `LocalSet`.
pub fn serve<'a>(
    port: Port,
    status: &Rc<RefCell<StartupStatus>>,
    tcp: impl IntoIterator<Item = &'a BoundListener>,
    unix: impl IntoIterator<Item = &'a BoundUnixListener>,
    tasks: &mut JoinSet<()>,
) -> io::Result<()> {
    let responder = Rc::new(Responder {
        port,
        status: Rc::clone(status),
        connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        rejections: Rejections::default(),
    });
    for BoundListener { socket, security } in tcp {
        socket.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(socket.try_clone()?)?;
        let backlog = Backlog::new(listener, OwnedFd::from(socket.try_clone()?))?;
        tasks.spawn_local(accept_all(backlog, security.clone(), Rc::clone(&responder)));
    }
    for BoundUnixListener { socket, security, .. } in unix {
        socket.set_nonblocking(true)?;
        let listener = tokio::net::UnixListener::from_std(socket.try_clone()?)?;
        let backlog = Backlog::new(listener, OwnedFd::from(socket.try_clone()?))?;
        tasks.spawn_local(accept_all(backlog, security.clone(), Rc::clone(&responder)));
    }
    Ok(())
}

async fn accept_all(
    mut backlog: Backlog<impl Listener>,
    security: Security,
    responder: Rc<Responder>,
) {
    loop {
        // The connections that expire together are all accepted before any gets a response, so that
        // its retry is not among them.
        let (_accepting, accepted) = watch::channel(());
        let respond = |socket| {
            let Ok(permit) = Arc::clone(&responder.connections).try_acquire_owned() else { return };
            let (security, responder) = (security.clone(), Rc::clone(&responder));
            let mut accepted = accepted.clone();
            actix::spawn(async move {
                _ = accepted.changed().await;
                _ = timeout(CONNECTION_TIMEOUT, responder.respond(socket, &security)).await;
                drop(permit);
            });
        };
        backlog.accept_expired(|| responder.wait(), respond).await;
    }
}

impl Responder {
    /// Returns how long a connection waits for the real server.
    fn wait(&self) -> Duration {
        match self.port {
            Port::Clients(_, timeout) if self.status.borrow().conflict.is_none() => timeout,
            _ => Duration::ZERO,
        }
    }

    async fn respond(&self, socket: impl Socket, security: &Security) {
        let address = socket.remote();
        let source_check =
            if let Port::Peers(check) = self.port { check } else { SourceCheck::Any };
        let mut stream = match (accept(socket, security, source_check).await, &self.port) {
            (Ok(stream), _) => BufReader::new(stream),
            (Err(AcceptError::Silent), _) => return,
            (Err(error), Port::Peers(_)) => {
                return self.rejections.peer(address, &error.to_string());
            }
            (Err(error), _) => return self.rejections.client(address, &error.to_string()),
        };
        // The caller retries on error.
        if stream.fill_buf().await.is_ok_and(|start| start.starts_with(b"PRI ")) {
            _ = self.respond_http2(stream).await;
            return;
        }
        let handler = async |request: Request<Incoming>| {
            let (head, mut body) = request.into_parts();
            // Closing a connection with unread data would reset it, and discard the response.
            while let Some(Ok(_)) = body.frame().await {}
            let mut response = respond_to_probe(&head.uri, &head.headers)
                .filter(|_| matches!(self.port, Port::Peers(_)))
                .unwrap_or_else(|| self.page(head.uri.path()));
            // An upgrade keeps its header, which proxies check. It ends the connection too.
            response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
            Ok::<_, !>(response)
        };
        _ = http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service_fn(&handler))
            .await;
    }

    async fn respond_http2(&self, stream: BufReader<MaybeTlsStream>) -> Result<(), h2::Error> {
        let mut connection = h2::server::handshake(stream).await?;
        // Other members still serve, so gRPC clients must not see an error. They retry elsewhere if a
        // request was not accepted, and a completed handshake keeps them from backing off.
        if self.status.borrow().adoption.is_some() && matches!(self.port, Port::Clients(..)) {
            connection.abrupt_shutdown(h2::Reason::NO_ERROR);
        }
        while let Some((request, mut sender)) = connection.accept().await.transpose()? {
            let content_type = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes);
            if content_type.is_some_and(|it| it.starts_with(b"application/grpc")) {
                sender.send_response(self.grpc_error(), true)?;
            } else {
                let (head, body) = self.page(request.uri().path()).into_parts();
                let Ok(body) = body.collect().await;
                let mut stream = sender.send_response(Response::from_parts(head, ()), false)?;
                stream.send_data(body.to_bytes(), true)?;
                let (len, mut unread) = (expected_len(request.headers()), request.into_body());
                tokio::spawn(async move { discard(&mut unread, len).await });
            }
            connection.graceful_shutdown();
        }
        Ok(())
    }

    fn grpc_error(&self) -> Response<()> {
        const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b'%');
        let status = self.status.borrow();
        let reason = status.reason();
        let response = Response::builder()
            .header(CONTENT_TYPE, "application/grpc")
            .header("grpc-status", UNAVAILABLE)
            .header(
                "grpc-message",
                percent_encoding::utf8_percent_encode(reason, ESCAPED).to_string(),
            );
        response.body(()).expect("the message is escaped")
    }

    fn page(&self, path: &str) -> PeerResponse {
        let status = self.status.borrow();
        let (Port::Probes(metrics) | Port::Clients(metrics, _)) = &self.port else {
            return peer_page(&status, path);
        };
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        match (path, metrics) {
            ("/livez" | "/livez/serializable_read", _) => text(StatusCode::OK, "ok\n"),
            ("/health", _) => {
                text(unavailable, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n")
            }
            ("/metrics", Some(metrics)) => {
                let conflict =
                    status.conflict.as_ref().map(|it| (it.caller.member, it.caller.store));
                let page = scrape::text_at_startup(metrics, conflict.as_slice());
                whole(StatusCode::OK, scrape::CONTENT_TYPE, page)
            }
            _ => {
                let reason = status.reason();
                let error =
                    serde_json::json!({ "error": reason, "code": UNAVAILABLE, "message": reason });
                whole(unavailable, "application/json", format!("{error}\n"))
            }
        }
    }
}

fn peer_page(status: &StartupStatus, path: &str) -> PeerResponse {
    if let Some((report, state)) = &status.adoption {
        if path == ADOPTION_PATH {
            return json(report);
        }
        if let Some(DeltaRequest { digest, after }) = DeltaRequest::parse(path) {
            let is_current = report.data.digest == digest;
            return match is_current.then(|| codec::encode_delta(state, after)).flatten() {
                Some(page) => whole(StatusCode::OK, "application/msgpack", page),
                None => text(StatusCode::NOT_FOUND, "these changes are not available\n"),
            };
        }
    }
    // etcd takes the statuses 403 and 410 as its own removal, so no response may have them.
    match (path, &status.report, &status.conflict) {
        (REPORT_PATH, Some(report), _) => json(report),
        (STREAM_PATH, _, Some(Conflict { introduction, .. })) => {
            let reason = format!("{}\n", HelloError::DifferentHistory);
            add_introduction(text(StatusCode::PRECONDITION_FAILED, reason), introduction)
        }
        _ => {
            let busy = Busy { process: status.process };
            text(StatusCode::SERVICE_UNAVAILABLE, busy.to_string())
        }
    }
}
