//! The gRPC server: the v3 API over HTTP/2, on the same listeners that serve HTTP/1.1.
//!
//! | module | responsibility |
//! |-|-|
//! | [`server`] | runs a connection and spawns a task per request |
//! | [`call`], [`streaming`] | run unary and streaming RPCs |
//! | [`response_batch`] | batches small responses |
//! | [`metadata`], [`incoming`], [`framing`] | parse headers and request messages |
//! | [`discard`] | reads the rest of a request that was answered early |
//! | [`responder`], [`codec`] | encode and send responses |
//! | [`write_buffer`], [`zero_copy`] | coalesce frames from many calls into few writes |
//! | `write_monitor` | notices when the socket does not accept everything |
//! | [`keepalive`], [`pings`] | handle pings |
//! | `stream_pacer` | delays a burst of new streams until it fits in memory |
//! | [`authority`] | rewrites `:authority` values that h2 rejects |
//! | [`health`], [`reflection`] | implement the standard gRPC services |
//! | [`bridge`] | passes non-gRPC requests to the application |
//!
//! The RPCs are implemented in [`crate::http::v3`]; this module uses only its method table.

use std::sync::Arc;

use actix_http::Request;
use actix_service::boxed::BoxService;
use actix_web::dev::ServiceResponse;

use crate::{
    audit_log::AuditLog,
    memory::StallTimer,
    service::{ApiContext, load::clients::ClientTable},
};

use super::{api_set::ApiSet, context::WorkerContext, cors::Cors};

mod authority;
mod bridge;
mod call;
pub mod codec;
pub(super) mod discard;
pub mod framing;
pub mod health;
mod incoming;
mod keepalive;
pub mod metadata;
pub mod methods;
mod pings;
pub mod reflection;
mod responder;
mod response_batch;
pub(crate) mod server;
mod stream_pacer;
mod streaming;
mod write_buffer;
mod write_monitor;
mod zero_copy;

/// Allowance above `--max-request-bytes` for the fields surrounding keys and values, as in etcd.
const OVERHEAD_BYTES: usize = 512 * 1024;

/// The application.
pub type HttpHandler = BoxService<Request, ServiceResponse, actix_web::Error>;

/// State shared by all of a listener's connections on one thread.
pub struct GrpcContext {
    api: Arc<ApiContext>,
    pub(super) worker: WorkerContext,
    /// Handles non-gRPC requests.
    http: HttpHandler,
    apis: ApiSet,
    cors: Cors,
    /// Maximum size of a request message.
    message_bytes_max: usize,
}

impl GrpcContext {
    /// Creates a listener's context. `http` handles non-gRPC requests.
    pub fn new(worker: WorkerContext, http: HttpHandler, apis: ApiSet) -> GrpcContext {
        let api = Arc::clone(worker.api());
        let message_bytes_max = api.settings.max_request_bytes.saturating_add(OVERHEAD_BYTES);
        let cors = Cors::new(&api.settings.cors);
        GrpcContext { api, worker, http, apis, cors, message_bytes_max }
    }

    /// Whether a client certificate authenticates its user (`--client-cert-auth`).
    pub fn has_client_cert_auth(&self) -> bool {
        self.api.settings.client_cert_auth
    }

    /// Completes when the member begins to shut down.
    pub async fn stopping(&self) {
        self.api.shutdown.triggered().await;
    }

    /// The table of the member's clients.
    pub fn clients(&self) -> &Arc<ClientTable> {
        &self.api.monitoring.clients
    }

    /// The audit log, if it is enabled.
    pub fn audit(&self) -> Option<&AuditLog> {
        self.api.monitoring.audit.as_ref()
    }

    /// Whether this is a metrics listener, which must respond when clients have filled the memory.
    pub fn is_for_probes(&self) -> bool {
        self.apis == ApiSet::Probes
    }

    /// Counts a connection that is closed at its first request because memory is short.
    pub fn reject_for_memory(&self, client: Option<std::net::SocketAddr>) {
        self.api.limits.connections.reject_for_memory();
        if let Some(client) = client {
            self.clients().reject_connection(client.ip());
        }
    }

    /// Returns a timer for a response that `client` stops reading.
    pub fn stall_timer(&self, client: Option<std::net::SocketAddr>) -> StallTimer {
        StallTimer::new(&self.api.published.memory, self.api.settings.stalled_timeout, client)
    }

    pub fn max_request_bytes(&self) -> usize {
        self.api.settings.max_request_bytes
    }

    /// Whether the listener also accepts HTTP/1.1.
    pub fn has_http(&self) -> bool {
        self.apis.has_http()
    }
}
