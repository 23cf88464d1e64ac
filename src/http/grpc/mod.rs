//! The gRPC server: the v3 API over HTTP/2, on the listeners that also serve HTTP/1.1.
//!
//! | module | job |
//! |-|-|
//! | [`server`] | runs a connection and starts a task for each request |
//! | [`call`], [`streaming`] | run a unary or a streaming RPC; [`response_batch`] joins small responses |
//! | [`metadata`], [`incoming`], [`framing`] | parse headers and request messages |
//! | [`responder`], [`codec`] | encode and send responses |
//! | [`write_buffer`], [`zero_copy`] | join the frames of many calls into few writes |
//! | [`keepalive`], [`pings`], [`authority`] | handle pings, and `:authority` values that h2 rejects |
//! | [`health`], [`reflection`] | gRPC's own services |
//! | [`bridge`] | passes requests that are not gRPC to the HTTP/1.1 handlers |
//!
//! The RPCs themselves are in [`crate::http::v3`]; only its table of methods is used here.

use std::{pin::Pin, sync::Arc, time::Duration};

use actix_http::Request;

use crate::{audit_log::AuditLog, service::ApiContext};

use super::{api_set::ApiSet, cors::Cors, response::ApiResponse, v3::Services};

pub mod authority;
pub mod bridge;
pub mod call;
pub mod codec;
pub mod framing;
pub mod health;
pub mod incoming;
pub mod keepalive;
pub mod metadata;
pub mod methods;
pub mod pings;
pub mod reflection;
pub mod responder;
pub mod response_batch;
pub mod server;
pub mod streaming;
pub mod write_buffer;
pub mod zero_copy;

/// How much longer than `--max-request-bytes` a message may be, for the fields around keys and values. As in etcd.
const OVERHEAD_BYTES: usize = 512 * 1024;

/// Handles a request in the form that the HTTP/1.1 routes take.
pub type HttpHandler = Box<dyn Fn(Request) -> Pin<Box<dyn Future<Output = ApiResponse>>>>;

/// The state that all connections of a listener share on one thread.
pub struct GrpcContext {
    api: Arc<ApiContext>,
    services: Services,
    /// Handles requests that are not gRPC.
    http: HttpHandler,
    apis: ApiSet,
    cors: Cors,
    /// The longest request message that is accepted.
    message_bytes_max: usize,
}

impl GrpcContext {
    /// Creates the context of a listener. `http` handles its requests that are not gRPC.
    pub fn new(api: Arc<ApiContext>, http: HttpHandler, apis: ApiSet) -> GrpcContext {
        let message_bytes_max = api.settings.max_request_bytes.saturating_add(OVERHEAD_BYTES);
        let services = Services::new(Arc::clone(&api));
        let cors = Cors::new(&api.settings.cors);
        GrpcContext { api, services, http, apis, cors, message_bytes_max }
    }

    /// Whether a client certificate authenticates its user (`--client-cert-auth`).
    pub fn has_client_cert_auth(&self) -> bool {
        self.api.settings.client_cert_auth
    }

    /// Completes when the member begins to shut down.
    pub async fn drained(&self) {
        self.api.drain.triggered().await;
    }

    /// The audit log, if it is enabled.
    pub fn audit(&self) -> Option<&AuditLog> {
        self.api.audit.as_ref()
    }

    /// How long a client may read nothing of a long response before it is disconnected. Zero: for ever.
    pub fn stalled_timeout(&self) -> Duration {
        self.api.settings.stalled_timeout
    }

    /// The longest request body for the HTTP/1.1 handlers. JSON holds the bytes of a message in base64, which is a
    /// third longer.
    pub fn body_bytes_max(&self) -> usize {
        self.message_bytes_max.saturating_add(self.message_bytes_max / 3)
    }

    /// Whether the listener also accepts HTTP/1.1.
    pub fn has_http(&self) -> bool {
        self.apis.has_http()
    }
}
