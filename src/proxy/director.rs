//! Keeps the proxy with its cluster: opens only connections whose server names that cluster.
//!
//! An address can lead to another server at any time, such as an advertised `localhost`, or a name
//! whose record has changed. Each new connection therefore begins with a request for the cluster ID.

use std::{
    collections::BTreeMap,
    io,
    os::fd::AsFd as _,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use actix_http::{ResponseHead, StatusCode, header::HeaderValue};
use callboard_common::{dial, platform};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{
    check::{self, Finding, RESPONSE_BYTES_MAX},
    cluster_choice::{Cluster, ClusterChoice, Sighting},
    connection::Connection,
    endpoint::{Endpoint, Endpoints},
    health::Health,
    lock,
};
use crate::{
    config::Config,
    memory::MemoryStatus,
    service::shutdown::ShutdownSignal,
    tls::{Destination, Dialer},
};

/// How long an endpoint may take for the TLS handshake, and for naming its cluster.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The member list of the v2 API.
pub const MEMBERS_PATH: &str = "/v2/members";

/// Why a connection cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it responds with status {0} instead of a cluster ID")]
    Unready(StatusCode),
    #[error("the address leads to this proxy")]
    Loop,
    #[error("its cluster ID is {0}, which is not the one that this proxy serves")]
    OtherCluster(Cluster),
}

/// What an endpoint has said about itself.
#[derive(Clone, Copy, Debug)]
struct Introduction {
    cluster: Cluster,
    /// Whether it knows the mark of a shared poll. 0.10.0 does not, and names no cluster in a probe.
    knows_shared_polls: bool,
    /// Whether it has passed its latest check, whatever its cluster.
    is_ready: bool,
}

const UNNAMED: Introduction =
    Introduction { cluster: Cluster::Unnamed, knows_shared_polls: false, is_ready: false };

/// The endpoints of the proxy, and the cluster that they must belong to.
pub struct Director {
    pub endpoints: Endpoints,
    /// The endpoints in the options, as opposed to those that members advertise.
    pub configured: Vec<Destination>,
    /// Triggered once the first checks have had the chance to choose a cluster.
    pub started: ShutdownSignal,
    /// The header line that marks this process's requests, so that it recognizes them.
    pub via: String,
    pub dialer: Arc<Dialer>,
    choice: Mutex<ClusterChoice>,
    /// By name, the endpoints to which a check has a connection.
    introductions: Mutex<BTreeMap<String, Introduction>>,
    knows_shared_polls: AtomicBool,
    memory: Arc<MemoryStatus>,
    dial_timeout: Duration,
    write_timeout: Duration,
}

/// Returns the cluster that a response names.
pub fn cluster_of(head: &ResponseHead) -> Cluster {
    Cluster::from_header(head.headers.get(Cluster::HEADER).map(HeaderValue::as_bytes))
}

impl Director {
    pub fn new(
        config: &Config,
        configured: Vec<Destination>,
        dialer: Arc<Dialer>,
        memory: Arc<MemoryStatus>,
    ) -> Director {
        let dial_timeout = Some(config.proxy_dial_timeout).filter(|limit| !limit.is_zero());
        Director {
            endpoints: Endpoints::default(),
            configured,
            started: ShutdownSignal::default(),
            via: format!("Via: 1.1 callboard ({:016x})\r\n", rand::random::<u64>()),
            dialer,
            choice: Mutex::default(),
            introductions: Mutex::default(),
            knows_shared_polls: AtomicBool::new(false),
            memory,
            dial_timeout: dial_timeout.unwrap_or(Duration::MAX),
            write_timeout: config.proxy_write_timeout,
        }
    }

    /// Returns whether the value of a `Via` header names this process.
    pub fn is_in_via(&self, value: &[u8]) -> bool {
        let own = self.via.trim_start_matches("Via: ").trim_end();
        memchr::memmem::find(value, own.as_bytes()).is_some()
    }

    pub fn cluster(&self) -> Option<Cluster> {
        lock(&self.choice).current
    }

    /// Whether all members that respond notice a shared poll when they report on their watchers.
    pub fn knows_shared_polls(&self) -> bool {
        self.knows_shared_polls.load(Relaxed)
    }

    /// Returns the endpoints that respond, in the order of the options.
    pub fn sightings(&self) -> Vec<Sighting> {
        let (endpoints, introductions) = (self.endpoints.all(), lock(&self.introductions));
        let sighting = |it: &Arc<Endpoint>| Some(self.sighting(it, *introductions.get(&it.name)?));
        endpoints.iter().filter_map(sighting).collect()
    }

    fn sighting(&self, endpoint: &Endpoint, introduction: Introduction) -> Sighting {
        Sighting {
            cluster: introduction.cluster,
            is_ready: introduction.is_ready && endpoint.history().health != Health::Silent,
            is_configured: self.configured.contains(&endpoint.destination),
        }
    }

    /// Calls [`ClusterChoice::review`], and disconnects the clients of a cluster that it gives up.
    pub fn review(&self, sightings: &[Sighting], configured: usize) -> bool {
        let mut choice = lock(&self.choice);
        let previous = choice.current;
        let has_changed = choice.review(sightings, configured, Instant::now());
        let Some(cluster) = choice.current.filter(|_| has_changed) else { return false };
        drop(choice);
        if let Some(previous) = previous {
            warn!(%previous, %cluster, "serving another cluster, which has replaced the previous one");
            for endpoint in self.endpoints.all().iter() {
                endpoint.close_connections();
            }
        } else {
            info!(%cluster, "found the cluster");
        }
        true
    }

    /// Opens a connection for clients.
    pub async fn open(
        &self,
        endpoint: &Endpoint,
        receive_buffer: Option<u32>,
    ) -> Result<Connection, OpenError> {
        let (connection, introduction) =
            self.introduce(endpoint, receive_buffer, &endpoint.closing()).await?;
        // The endpoint may have started since its last check.
        if self.cluster().is_none() {
            self.review(&[self.sighting(endpoint, introduction)], self.configured.len());
        }
        self.admit(endpoint, introduction.cluster)?;
        endpoint.record_connection();
        Ok(connection)
    }

    /// Fails unless an endpoint of this cluster may be used.
    fn admit(&self, endpoint: &Endpoint, cluster: Cluster) -> Result<(), OpenError> {
        let is_vouched_for =
            cluster != Cluster::Unnamed || self.configured.contains(&endpoint.destination);
        if is_vouched_for && self.cluster().is_none_or(|current| current == cluster) {
            return Ok(());
        }
        Err(OpenError::OtherCluster(cluster))
    }

    /// Opens a connection, and asks for the cluster ID.
    async fn introduce(
        &self,
        endpoint: &Endpoint,
        receive_buffer: Option<u32>,
        closing: &Arc<ShutdownSignal>,
    ) -> Result<(Connection, Introduction), OpenError> {
        let connect = async || {
            let destination = &endpoint.destination;
            let tcp = dial::connect(destination, self.dial_timeout, receive_buffer).await?;
            platform::set_write_timeout(tcp.as_fd(), self.write_timeout)?;
            let handshake = self.dialer.handshake(destination, tcp);
            let io = dial::within(HANDSHAKE_TIMEOUT, handshake).await?;
            io::Result::Ok(Connection::new(io, &self.memory, Arc::clone(closing)))
        };
        let mut connection = connect().await?;
        // etcd names its cluster only in the v2 API.
        for path in ["/livez", MEMBERS_PATH] {
            let request = connection.get(&endpoint.host, path, &self.via, RESPONSE_BYTES_MAX);
            let (head, _) = dial::within(HANDSHAKE_TIMEOUT, request).await?;
            match head.status {
                StatusCode::LOOP_DETECTED => return Err(OpenError::Loop),
                status if status.is_server_error() => return Err(OpenError::Unready(status)),
                // A reverse proxy in between may allow only one request per connection.
                _ if !connection.is_reusable() => connection = connect().await?,
                _ => {}
            }
            if let cluster @ Cluster::Id(_) = cluster_of(&head) {
                let knows_shared_polls = path != MEMBERS_PATH;
                return Ok((connection, Introduction { cluster, knows_shared_polls, ..UNNAMED }));
            }
        }
        Ok((connection, UNNAMED))
    }

    /// Checks an endpoint for as long as this runs.
    pub async fn monitor(&self, endpoint: &Endpoint) {
        let mut kept = None;
        let check = async || {
            if let Some(connection) = kept.take()
                && let Ok(finding) = self.ask(endpoint, connection, &mut kept).await
            {
                return finding;
            }
            self.record_introduction(endpoint, None);
            let result = match self.introduce(endpoint, None, &Arc::default()).await {
                Ok(connection) => self.ask(endpoint, connection, &mut kept).await,
                Err(error) => Err(error),
            };
            result.unwrap_or_else(|error| match error {
                OpenError::Io(error) => Finding::of_error(&error),
                OpenError::Unready(_) => Finding::new(Health::Unready, error),
                OpenError::Loop | OpenError::OtherCluster(_) => {
                    Finding::new(Health::Foreign, error)
                }
            })
        };
        check::monitor(&self.endpoints, endpoint, check).await;
    }

    /// Runs one check, and leaves its connection in `kept` if it can be used again.
    async fn ask(
        &self,
        endpoint: &Endpoint,
        (mut connection, mut introduction): (Connection, Introduction),
        kept: &mut Option<(Connection, Introduction)>,
    ) -> Result<Finding, OpenError> {
        self.record_introduction(endpoint, Some(introduction));
        let (head, body) = check::ask(&mut connection, endpoint, &self.via).await?;
        // Behind a reverse proxy, the same connection can lead to another server.
        if let cluster @ Cluster::Id(_) = cluster_of(&head) {
            introduction = Introduction { cluster, knows_shared_polls: true, ..introduction };
        }
        introduction.is_ready = !head.status.is_server_error();
        self.record_introduction(endpoint, Some(introduction));
        *kept = connection.is_reusable().then_some((connection, introduction));
        Ok(match self.admit(endpoint, introduction.cluster) {
            Ok(()) => Finding::of_response(&head, &body),
            Err(error) => Finding::new(Health::Foreign, error),
        })
    }

    fn record_introduction(&self, endpoint: &Endpoint, introduction: Option<Introduction>) {
        let (current, mut introductions) = (self.cluster(), lock(&self.introductions));
        match introduction {
            Some(introduction) => introductions.insert(endpoint.name.clone(), introduction),
            None => introductions.remove(&endpoint.name),
        };
        let mut members =
            introductions.values().filter(|it| current.is_none_or(|id| id == it.cluster));
        if let Some(first) = members.next() {
            let all_know = first.knows_shared_polls && members.all(|it| it.knows_shared_polls);
            self.knows_shared_polls.store(all_know, Relaxed);
        }
    }

    /// Forgets an endpoint that is no longer checked.
    pub fn retire(&self, endpoint: &Endpoint) {
        self.record_introduction(endpoint, None);
        endpoint.close_connections();
    }
}
