//! Proxies in front of a cluster's members.
//!
//! The HTTP proxy ([`server`]) forwards requests, and sends identical polls as one. The gateway
//! ([`gateway`]) only forwards TCP connections. Neither stores anything but a list of addresses.
//!
//! | concern | modules |
//! |-|-|
//! | the endpoints of both | `endpoint` orders them, `check` probes them, and `health` judges the results |
//! | the proxy's cluster | [`refresh`] lists its members, `cluster_choice` picks its ID, and `director` admits only connections to it |
//! | a client's request | `handler` reads it, `waiting` classifies it, and `local` responds to those about the proxy |
//! | its way to a member | `share` merges polls, `forward` tries the endpoints in turn, and `upstream` sends to one |
//! | the messages | `request`, `headers` and `body`, over a `connection` from the `pool` |

mod body;
mod check;
mod cluster_choice;
pub mod cluster_file;
mod connection;
mod director;
mod endpoint;
mod forward;
pub mod gateway;
mod handler;
mod headers;
mod health;
mod local;
mod metrics;
mod pool;
pub mod refresh;
mod request;
pub mod server;
mod share;
mod upstream;
mod waiting;

use std::{
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::sync::Semaphore;

use crate::{
    config::Config,
    http::cors::Cors,
    memory::MemoryStatus,
    service::shutdown::ShutdownSignal,
    tls::{Destination, Dialer, TlsConfig, TlsError},
};

/// Maximum total size of the request bodies held in memory, across all clients.
const BODY_BYTES_TOTAL_MAX: usize = 256 << 20;
/// How often a worker looks for idle connections to close.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(2);

/// The state of an HTTP proxy, shared by all workers.
pub struct Proxy {
    settings: Config,
    /// The cross-origin policy. Endpoints apply their own as well.
    cors: Cors,
    director: director::Director,
    shared_polls: share::SharedPolls,
    /// Selects the endpoint for all v2 keys.
    v2_client: u64,
    /// Opens TLS connections to the members' peer ports.
    peers_tls: Arc<Dialer>,
    metrics: metrics::ProxyMetrics,
    memory: Arc<MemoryStatus>,
    /// Triggered on proxy shutdown.
    shutdown: ShutdownSignal,
    /// Limits the total size of request bodies. One permit is 1 KiB.
    body_permits: Arc<Semaphore>,
}

impl Proxy {
    /// Creates a proxy with these endpoints in its options. As in etcd, connections to endpoints use
    /// the client port's TLS configuration, falling back to the peer TLS configuration.
    fn new(config: &Config, configured: Vec<Destination>) -> Result<Arc<Proxy>, TlsError> {
        let (peers_tls, memory) = (config.peer_tls.dialer()?, Arc::<MemoryStatus>::default());
        let dialer = match config.client_tls.outgoing() {
            // Members may take a certificate as proof that the proxy's clients have one too.
            Some(tls) if config.client_cert_optional => {
                Dialer::new(TlsConfig { cert_file: None, key_file: None, ..tls }, None)?
            }
            Some(tls) => Dialer::new(tls, None)?,
            None => Arc::clone(&peers_tls),
        };
        Ok(Arc::new(Proxy {
            settings: config.clone(),
            cors: Cors::new(&config.cors),
            director: director::Director::new(config, configured, dialer, Arc::clone(&memory)),
            shared_polls: share::SharedPolls::default(),
            v2_client: rand::random(),
            peers_tls,
            metrics: metrics::ProxyMetrics::default(),
            memory,
            shutdown: ShutdownSignal::default(),
            body_permits: Arc::new(Semaphore::new(BODY_BYTES_TOTAL_MAX >> 10)),
        }))
    }
}

/// The part of the proxy that belongs to one thread.
struct Worker {
    proxy: Arc<Proxy>,
    pool: pool::Pool,
}

impl Worker {
    /// Creates a worker for the current thread.
    fn start(proxy: Arc<Proxy>) -> Rc<Worker> {
        let worker = Rc::new(Worker { proxy, pool: pool::Pool::default() });
        let expiring = Rc::downgrade(&worker);
        actix::spawn(async move {
            while expiring.upgrade().inspect(|worker| worker.pool.expire()).is_some() {
                tokio::time::sleep(EXPIRY_INTERVAL).await;
            }
        });
        worker
    }
}

/// Locks a mutex. No code of the proxy panics while it holds one.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
