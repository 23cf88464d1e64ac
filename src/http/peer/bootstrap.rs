//! Serves the peer port while this member has no data and is waiting for its peers. The founders of
//! a new cluster learn from each other here that none of them has started.

use std::{convert::Infallible, io, rc::Rc, sync::Arc, time::Duration};

use hyper::{Request, StatusCode, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};

use super::{Refusals, registry::report_response, text};
use crate::{
    http::server::{
        BoundListener, BoundUnixListener,
        accept::{AcceptError, Security, Socket, SourceCheck, accept},
        unix::Listener,
    },
    wire::report::{PeerReport, REPORT_PATH},
};

/// The time for the TLS handshake and the one request of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of concurrent connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 256;
/// The delay after a failed accept, which most likely lacks a file descriptor.
const RETRY_DELAY: Duration = Duration::from_millis(100);

struct Responder {
    report: PeerReport,
    source_check: SourceCheck,
    connections: Arc<Semaphore>,
    refusals: Refusals,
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
        Rc::new(Responder { report, source_check, connections, refusals: Refusals::default() });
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
        Err(error) => return responder.refusals.peer(address, &error.to_string()),
    };
    let handler = async |request: Request<Incoming>| {
        Ok::<_, Infallible>(if request.uri().path() == REPORT_PATH {
            report_response(&responder.report)
        } else {
            text(StatusCode::SERVICE_UNAVAILABLE, "this member is bootstrapping\n")
        })
    };
    let mut builder = http1::Builder::new();
    // After an error the peer asks again.
    _ = builder
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(&handler))
        .await;
}
