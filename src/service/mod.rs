//! API-independent request handling: limits, quota, authentication, authorization, consensus,
//! the change feed and membership changes. This layer uses actor messages and the published state,
//! and does not depend on HTTP or Protobuf.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use actix::Recipient;
use callboard_common::cluster::ClusterState;
use crossbeam_channel::Sender;

use self::error::RequestError;
use crate::{
    actors::{
        backup_writer::TakeFullBackup,
        dns::DnsStatus,
        lease_keeper::LeaderLeaseRequest,
        mailbox::Mailbox,
        raft_node::{Propose, ReadIndex, TransferLeadership},
        store::{Cancel, ListLeaseExpiries, RelocateKeys, RequestProgress, Subscribe},
    },
    audit_log::AuditLog,
    command::AlarmKind,
    metrics::Metrics,
    published::{PublishedState, SharedCatalog, Unavailable},
    storage::{mvcc::State, v2_tree::stats::V2Stats},
    telemetry::Telemetry,
    tls::{CertificateMetrics, Dialer},
};

pub(crate) mod access;
pub mod activity;
pub mod auth;
pub(crate) mod budget;
pub mod caller;
mod consensus;
pub mod drain;
pub(crate) mod error;
pub(crate) mod feed;
pub mod history_index;
pub mod limits;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod overload;
mod page_cache;
pub mod quota;
pub mod rpc_metrics;
pub(crate) mod shared_future;
pub(crate) mod v2_access;
pub mod write_turns;

/// The context for request handlers, shared by all workers.
pub struct ApiContext {
    /// Sends requests to RaftNode.
    pub raft_node: RaftNodeHandle,
    /// Sends requests to the Store.
    pub store: StoreHandle,
    /// Sends lease requests to the leader, which alone knows the remaining TTLs.
    pub leases: Mailbox<LeaderLeaseRequest>,
    /// The applied state and status of this member.
    pub published: Arc<PublishedState>,
    /// The instances under `--services-prefix`.
    pub catalog: Arc<SharedCatalog>,
    /// What the handlers record and report about the member.
    pub monitoring: Monitoring,
    /// Checks passwords and tokens.
    pub authenticator: auth::Authenticator,
    /// The state of the storage quota.
    pub quota: quota::Quota,
    /// Limits concurrent requests.
    pub limits: limits::Limits,
    /// The keys at the revisions that paged lists are reading.
    pub page_cache: Arc<page_cache::PageCache>,
    /// The keys that parts of the history have changed, for watches that catch up.
    pub history_index: Arc<history_index::HistoryIndex>,
    pub settings: ApiConfig,
    /// Ends long polls and streams at shutdown. Triggered by `HttpServer`.
    pub drain: drain::DrainSignal,
    /// Requests full backups from `BackupWriter`, if backups are configured.
    pub backup: Option<Sender<TakeFullBackup>>,
    /// Connects to other members.
    pub peer_dialer: Arc<Dialer>,
}

/// Sends requests to RaftNode.
pub struct RaftNodeHandle {
    /// Proposes writes.
    pub propose: Mailbox<Propose>,
    /// Requests a read index for linearizable reads.
    pub read_index: Mailbox<ReadIndex>,
    pub transfer: Recipient<TransferLeadership>,
}

/// Sends requests to the Store.
pub struct StoreHandle {
    pub subscribe: Mailbox<Subscribe>,
    pub request_progress: Recipient<RequestProgress>,
    /// Cancels a subscription.
    pub cancel: Recipient<Cancel>,
    /// Lists leases by expiry, according to this member's clock.
    pub lease_expiries: Mailbox<ListLeaseExpiries>,
    /// Performs a step of defragmentation.
    pub relocate_keys: Recipient<RelocateKeys>,
    /// Held while the member defragments.
    pub defragmenting: tokio::sync::Mutex<()>,
}

/// What the handlers record and report about the member.
pub struct Monitoring {
    pub metrics: Arc<Metrics>,
    /// Counts RPCs.
    pub grpc: Arc<rpc_metrics::GrpcMetrics>,
    /// The statistics for `/v2/stats/store`.
    pub v2_stats: Arc<V2Stats>,
    /// Certificate metrics by use: one entry per port and one for outgoing connections.
    pub certificates: Vec<(&'static str, Arc<CertificateMetrics>)>,
    /// The state of the DNS server, if it is enabled.
    pub dns: Option<Arc<DnsStatus>>,
    /// The clients and their watchers.
    pub activity: activity::Activity,
    /// The audit log, if it is enabled.
    pub audit: Option<AuditLog>,
    /// Changes the log level. `None` if logging is not set up.
    pub telemetry: Option<Telemetry>,
    /// The most recent `/cluster` response and when it was computed.
    pub cluster_state: tokio::sync::Mutex<Option<(Instant, ClusterState)>>,
}

impl ApiContext {
    /// Fails if this member has not received any data, because it would serve an empty store. Clients
    /// reach such a member only if it has not found a leader since it was started.
    pub(crate) fn require_data(&self) -> Result<(), RequestError> {
        let has_no_data = self.published.availability().is(Unavailable::NoData);
        if has_no_data { Err(RequestError::NoData) } else { Ok(()) }
    }

    /// Fails if the member list is empty, because clients replace their endpoints with it. A founding
    /// member has the list before it has any data.
    pub(crate) fn require_members(&self) -> Result<(), RequestError> {
        let is_empty = self.published.state.load().members().is_empty();
        if is_empty { Err(RequestError::NoData) } else { Ok(()) }
    }

    /// Whether this member's data has diverged from the other members'. If so, it serves no data.
    pub fn is_corrupt(&self, state: &State) -> bool {
        let alarms = state.alarms();
        !alarms.is_empty()
            && alarms.contains(&(self.published.identity.member_id, AlarmKind::Corrupt))
    }
}

#[allow(clippy::struct_excessive_bools, reason = "settings are independent switches")]
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// `--max-request-bytes`: the maximum request size.
    pub max_request_bytes: usize,
    /// `--watch-progress-notify-interval`.
    pub watch_progress_interval: Duration,
    /// `--cors`: the allowed origins. `*` allows all, an empty list none.
    pub cors: Vec<String>,
    /// How long a write or a linearizable read may take before it fails with `request timed out`.
    pub request_timeout: Duration,
    /// `--election-timeout`, used to tell whether a request timed out because of an election.
    pub election_timeout: Duration,
    /// `--warning-unary-request-duration`: slower RPCs are logged.
    pub slow_request: Duration,
    /// `--strict-reconfig-check`: reject membership changes that could cause quorum loss.
    pub strict_reconfig_check: bool,
    /// `--stalled-client-timeout`: how long a client may stop reading a response before it is
    /// disconnected. Zero disables the timeout.
    pub stalled_timeout: Duration,
    /// `--max-learners`.
    pub max_learners: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// `--quota-backend-bytes`, or `None` if there is no quota.
    pub quota_backend_bytes: Option<u64>,
    /// `--enable-v2`: whether `/v2` is served.
    pub enable_v2: bool,
    /// `--enable-grpc-gateway`: whether the JSON gateway is served.
    pub enable_gateway: bool,
    /// Where the dashboard is served.
    pub dashboard: Dashboard,
    /// `--client-cert-auth`: whether the common name of a client certificate authenticates a user.
    pub client_cert_auth: bool,
    /// `--metrics-auth`: whether `/metrics` requires `root` while authentication is enabled.
    pub metrics_auth: bool,
    /// `--host-whitelist`: the host names allowed in requests. `*` allows all.
    pub host_whitelist: Vec<String>,
    pub http2: Http2Config,
    /// When the process started, for `/v2/stats/self` (RFC 3339).
    pub start_time: crate::types::UnixNanos,
}

/// The listeners that serve the dashboard: `--ui` and `--ui-listeners`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dashboard {
    /// No listener.
    Off,
    /// All listeners that serve the APIs over HTTP.
    Clients,
    /// Only the `--listen-client-http-urls` listeners.
    Http,
    /// Only the `--listen-metrics-urls` listeners, which then also serve the APIs that the
    /// dashboard needs.
    Metrics,
}

#[derive(Clone, Copy, Debug)]
pub struct Http2Config {
    /// `--max-concurrent-streams`: the maximum number of streams per connection.
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-min-time`: clients that ping more often are disconnected.
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`: how often an idle client is pinged.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: how long a client may take to respond to a ping.
    pub keepalive_timeout: Duration,
}

impl Default for Http2Config {
    /// etcd's defaults.
    fn default() -> Self {
        Http2Config {
            max_concurrent_streams: u32::MAX,
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::from_hours(2),
            keepalive_timeout: Duration::from_secs(20),
        }
    }
}
