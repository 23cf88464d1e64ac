//! Serves the peer port while this member has no data and is waiting for its peers. The founding
//! members of a new cluster use it to confirm that none of them has started yet.

use std::{convert::Infallible, io, rc::Rc, sync::Arc, time::Duration};

use hyper::{Request, StatusCode, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};

use super::{Rejections, registry::report_response, text};
use crate::{
    http::server::{
        BoundListener, BoundUnixListener,
        accept::{AcceptError, Security, Socket, SourceCheck, accept},
        unix::Listener,
    },
    wire::report::{PeerReport, REPORT_PATH},
};

/// Timeout for a connection's TLS handshake and its single request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent connections. Excess connections are closed.
const CONNECTIONS_MAX: usize = 256;
/// Delay after a failed accept, which is most likely due to file descriptor exhaustion.
const RETRY_DELAY: Duration = Duration::from_millis(100);

struct Responder {
    report: PeerReport,
    source_check: SourceCheck,
    connections: Arc<Semaphore>,
    rejections: Rejections,
}

/// Responds with `report` until the returned tasks are dropped. The listeners stay open, so no
/// connection is refused when the member's own peer server takes over. Must be called inside a
/// `LocalSet`.
pub fn serve(
    report: PeerReport,
    source_check: SourceCheck,
    tcp: &[BoundListener],
    unix: &[BoundUnixListener],
) -> io::Result<JoinSet<()>> {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let responder =
        Rc::new(Responder { report, source_check, connections, rejections: Rejections::default() });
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
    let address = socket.remote();
    let stream = match accept(socket, security, responder.source_check).await {
        Ok(stream) => stream,
        Err(AcceptError::Silent) => return,
        Err(error) => return responder.rejections.peer(address, &error.to_string()),
    };
    let handler = async |request: Request<Incoming>| {
        Ok::<_, Infallible>(if request.uri().path() == REPORT_PATH {
            report_response(&responder.report)
        } else {
            text(StatusCode::SERVICE_UNAVAILABLE, "this member is bootstrapping\n")
        })
    };
    let mut builder = http1::Builder::new();
    // The peer retries on error.
    _ = builder
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(&handler))
        .await;
}
