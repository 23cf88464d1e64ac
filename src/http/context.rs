//! What a handler needs besides its request: the member, the worker thread and the connection.

use std::{
    future::{Ready, ready},
    net::SocketAddr,
    ops::Deref,
    rc::Rc,
    sync::Arc,
};

use actix_web::{FromRequest, HttpMessage as _, HttpRequest, dev::Payload};

use super::connection::ConnectionState;
use crate::{
    service::{ApiContext, feed::SharedPolls, load::connection::TrackedConnection},
    types::ConnectionId,
};

/// The context of one listener on one worker thread. Cheap to clone.
#[derive(Clone)]
pub struct WorkerContext(Rc<SharedPolls>);

impl WorkerContext {
    pub fn new(api: Arc<ApiContext>) -> WorkerContext {
        WorkerContext(Rc::new(SharedPolls::new(api)))
    }

    pub fn api(&self) -> &Arc<ApiContext> {
        &self.0.api
    }

    /// Counts a new connection. `remote` is `None` for a Unix socket.
    pub fn open(&self, remote: Option<SocketAddr>) -> ConnectionContext {
        self.on(TrackedConnection::open(&self.api().monitoring.clients, remote))
    }

    pub(super) fn on(&self, tracked: Rc<TrackedConnection>) -> ConnectionContext {
        ConnectionContext { worker: self.clone(), tracked }
    }
}

/// The member's context, which it dereferences to, as one connection uses it. Cheap to clone.
#[derive(Clone)]
pub struct ConnectionContext {
    worker: WorkerContext,
    pub(super) tracked: Rc<TrackedConnection>,
}

impl ConnectionContext {
    /// Returns the context of a request to a member.
    pub fn of(request: &HttpRequest) -> ConnectionContext {
        let worker: &WorkerContext = request.app_data().expect("the application has the context");
        worker.on(tracked_connection(request).expect("both transports track their connections"))
    }

    pub fn connection(&self) -> ConnectionId {
        self.tracked.id
    }

    pub(super) fn polls(&self) -> &SharedPolls {
        &self.worker.0
    }
}

impl Deref for ConnectionContext {
    type Target = Arc<ApiContext>;

    fn deref(&self) -> &Arc<ApiContext> {
        self.worker.api()
    }
}

impl FromRequest for ConnectionContext {
    type Error = !;
    type Future = Ready<Result<ConnectionContext, !>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(ConnectionContext::of(request)))
    }
}

/// Returns the connection of a request to a member.
pub(super) fn tracked_connection(request: &HttpRequest) -> Option<Rc<TrackedConnection>> {
    match ConnectionState::of(request) {
        Some(state) => state.tracked.get().cloned(),
        None => request.extensions().get().cloned(), // HTTP/2
    }
}
