//! Proxies in front of a cluster's members.
//!
//! The HTTP proxy ([`server`]) forwards requests to available endpoints and shares watches between
//! clients. The gateway ([`gateway`]) only forwards TCP connections. Neither stores anything but a
//! list of addresses.
//!
//! HTTP request lifecycle: [`server`] receives the request. [`local`] handles requests about the
//! proxy itself. [`share`] coalesces identical watches. [`forward`] tries all other requests
//! against each endpoint in turn, in the order chosen by [`director`], over connections from
//! [`upstream`]. [`headers`] converts headers, and [`body`] is the response body sent to the
//! client. In the background, [`refresh`] updates the endpoint list.

mod body;
pub mod cluster_file;
mod director;
mod forward;
pub mod gateway;
mod headers;
mod local;
mod metrics;
mod pool;
pub mod refresh;
pub mod server;
mod share;
mod upstream;
mod waiting;

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::{
    config::Config,
    http::cors::Cors,
    memory::MemoryStatus,
    service::shutdown::ShutdownSignal,
    tls::{Dialer, TlsError},
};

/// Maximum total size of the request bodies held in memory, across all clients.
const BODY_BYTES_TOTAL_MAX: usize = 256 << 20;

/// The state of an HTTP proxy, shared by all workers.
pub struct Proxy {
    pub settings: Config,
    /// Maximum request body size (`--max-request-bytes`).
    pub body_bytes_max: usize,
    /// The cross-origin policy. Endpoints apply their own as well.
    pub cors: Cors,
    /// The endpoints.
    pub director: director::Director,
    pub shared_watches: share::SharedWatches,
    /// Opens TLS connections to endpoints.
    pub endpoints_tls: Arc<Dialer>,
    /// Opens TLS connections to the members' peer ports.
    pub peers_tls: Arc<Dialer>,
    pub metrics: metrics::ProxyMetrics,
    memory: Arc<MemoryStatus>,
    /// Triggered on proxy shutdown.
    pub shutdown: ShutdownSignal,
    /// Limits the total size of request bodies. One permit is 1 KiB.
    body_permits: Arc<Semaphore>,
}

impl Proxy {
    /// Creates a proxy without endpoints. As in etcd, connections to endpoints use the client
    /// port's TLS configuration, falling back to the peer TLS configuration.
    pub fn new(config: &Config) -> Result<Arc<Proxy>, TlsError> {
        let peers_tls = config.peer_tls.dialer()?;
        Ok(Arc::new(Proxy {
            settings: config.clone(),
            body_bytes_max: config.max_request_bytes,
            cors: Cors::new(&config.cors),
            director: director::Director::new(config.proxy_failure_wait),
            endpoints_tls: match config.client_tls.outgoing() {
                Some(tls) => Dialer::new(tls, None)?,
                None => Arc::clone(&peers_tls),
            },
            peers_tls,
            shared_watches: share::SharedWatches::default(),
            metrics: metrics::ProxyMetrics::default(),
            memory: Arc::default(),
            shutdown: ShutdownSignal::default(),
            body_permits: Arc::new(Semaphore::new(BODY_BYTES_TOTAL_MAX >> 10)),
        }))
    }
}
