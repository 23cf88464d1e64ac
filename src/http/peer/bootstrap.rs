//! Serves the peer port and the metrics port while this member has no usable data.
//!
//! The founding members of a new cluster use the peer port to confirm that none of them has started
//! yet. The metrics port shows a supervisor that the process is alive, since a restart would not
//! shorten the wait.

use std::{convert::Infallible, io, rc::Rc, sync::Arc, time::Duration};

use http_body_util::BodyExt as _;
use hyper::{
    Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    sync::Semaphore,
    task::JoinSet,
    time::timeout,
};

use super::{PeerResponse, Rejections, json, text, whole};
use crate::{
    http::{
        probes, scrape,
        server::{
            BoundListener, BoundUnixListener,
            accept::{AcceptError, Security, Socket, SourceCheck, accept},
            unix::Listener,
        },
    },
    metrics::{Metrics, REJOIN_STEPS},
    tls::MaybeTlsStream,
    wire::report::{PeerReport, REPORT_PATH},
};

/// Timeout for a connection's TLS handshake and its single request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent connections. Excess connections are closed.
const CONNECTIONS_MAX: usize = 256;
/// Delay after a failed accept, which is most likely due to file descriptor exhaustion.
const RETRY_DELAY: Duration = Duration::from_millis(100);

enum Port {
    /// The peer port, with this member's report.
    Peers(Option<PeerReport>),
    /// The metrics port, with the metrics if they may be shown.
    Probes(Option<Arc<Metrics>>),
}

struct Responder {
    port: Port,
    source_check: SourceCheck,
    connections: Arc<Semaphore>,
    rejections: Rejections,
}

/// Responds with `report` until the returned tasks are dropped. Without a report, this member does
/// not help to form a new cluster. The listeners stay open, so no connection is refused when the
/// member's own peer server takes over. Must be called inside a `LocalSet`.
pub fn serve(
    report: Option<PeerReport>,
    source_check: SourceCheck,
    tcp: &[BoundListener],
    unix: &[BoundUnixListener],
) -> io::Result<JoinSet<()>> {
    spawn(Port::Peers(report), source_check, tcp, unix)
}

/// Serves the health checks like [`serve`]: the member is alive but not ready. `/metrics` is served
/// only if `metrics` is given.
pub fn serve_probes(
    metrics: Option<Arc<Metrics>>,
    tcp: &[BoundListener],
) -> io::Result<JoinSet<()>> {
    spawn(Port::Probes(metrics), SourceCheck::Any, tcp, &[])
}

fn spawn(
    port: Port,
    source_check: SourceCheck,
    tcp: &[BoundListener],
    unix: &[BoundUnixListener],
) -> io::Result<JoinSet<()>> {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let responder =
        Rc::new(Responder { port, source_check, connections, rejections: Rejections::default() });
    let mut tasks = JoinSet::new();
    for BoundListener { socket, security } in tcp {
        socket.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(socket.try_clone()?)?;
        tasks.spawn_local(accept_all(listener, security.clone(), Rc::clone(&responder)));
    }
    for BoundUnixListener { socket, security, .. } in unix {
        socket.set_nonblocking(true)?;
        let listener = tokio::net::UnixListener::from_std(socket.try_clone()?)?;
        tasks.spawn_local(accept_all(listener, security.clone(), Rc::clone(&responder)));
    }
    Ok(tasks)
}

async fn accept_all(listener: impl Listener, security: Security, responder: Rc<Responder>) {
    loop {
        let Ok(socket) = listener.next().await else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&responder.connections).try_acquire_owned() else { continue };
        let (security, responder) = (security.clone(), Rc::clone(&responder));
        actix::spawn(async move {
            _ = timeout(CONNECTION_TIMEOUT, respond(socket, &security, &responder)).await;
            drop(permit);
        });
    }
}

async fn respond(socket: impl Socket, security: &Security, responder: &Responder) {
    let (address, port) = (socket.remote(), &responder.port);
    let mut stream = match (accept(socket, security, responder.source_check).await, port) {
        (Ok(stream), _) => BufReader::new(stream),
        (Err(AcceptError::Silent), _) => return,
        (Err(error), Port::Peers(_)) => {
            return responder.rejections.peer(address, &error.to_string());
        }
        (Err(error), Port::Probes(_)) => {
            return responder.rejections.client(address, &error.to_string());
        }
    };
    // The caller retries on error. With TLS, the metrics port offers HTTP/2.
    if stream.fill_buf().await.is_ok_and(|start| start.starts_with(b"PRI ")) {
        _ = respond_http2(stream, port).await;
        return;
    }
    let handler =
        async |request: Request<Incoming>| Ok::<_, Infallible>(port.page(request.uri().path()));
    let mut builder = http1::Builder::new();
    _ = builder
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(&handler))
        .await;
}

async fn respond_http2(stream: BufReader<MaybeTlsStream>, port: &Port) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some((request, mut sender)) = connection.accept().await.transpose()? {
        let (head, body) = port.page(request.uri().path()).into_parts();
        let Ok(body) = body.collect().await;
        let mut stream = sender.send_response(Response::from_parts(head, ()), false)?;
        stream.send_data(body.to_bytes(), true)?;
        connection.graceful_shutdown();
    }
    Ok(())
}

impl Port {
    fn page(&self, path: &str) -> PeerResponse {
        match (self, path) {
            (Port::Peers(Some(report)), REPORT_PATH) => json(report),
            (Port::Probes(_), _)
                if path.starts_with("/livez") && probes::checks_at(path.as_bytes()).is_some() =>
            {
                text(StatusCode::OK, "ok\n")
            }
            (Port::Probes(_), "/health") => {
                let body = "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n";
                text(StatusCode::SERVICE_UNAVAILABLE, body)
            }
            (Port::Probes(Some(metrics)), "/metrics") => {
                whole(StatusCode::OK, scrape::CONTENT_TYPE, metrics_page(metrics))
            }
            _ => text(StatusCode::SERVICE_UNAVAILABLE, "this member is bootstrapping\n"),
        }
    }
}

/// Returns the metrics that are meaningful without data. Others, such as a backup lag of 0, would
/// be misleading.
fn metrics_page(metrics: &Metrics) -> String {
    const NO_LEADER: &str = "\
        # HELP etcd_server_has_leader Whether or not a leader exists. 1 is existence, 0 is not.\n\
        # TYPE etcd_server_has_leader gauge\n\
        etcd_server_has_leader 0\n";
    let all = metrics.text();
    let rejoin = all.split_inclusive('\n').filter(|line| line.contains(REJOIN_STEPS));
    rejoin.chain([NO_LEADER]).collect()
}
