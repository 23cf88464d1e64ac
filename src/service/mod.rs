//! API-independent request handling: limits, quota, authentication, authorization, consensus,
//! the change feed and membership changes. This layer uses actor messages and the published state,
//! and does not depend on HTTP or Protobuf.

use std::{sync::Arc, time::Instant};

use actix::Recipient;
use callboard_common::cluster::ClusterState;
use crossbeam_channel::Sender;
use tokio::time::{MissedTickBehavior, interval};

use self::error::RequestError;
use crate::{
    actors::{
        backup_writer::TakeFullBackup,
        dns::DnsStatus,
        lease_keeper::LeaderLeaseRequest,
        mailbox::Mailbox,
        raft_node::{Propose, ReadIndex, TransferLeadership},
        snapshotter::SnapshotterHandle,
        store::{
            Cancel, ListLeaseExpiries, RelocateKeys, RequestProgress, ReturnFreedMemory, Subscribe,
        },
    },
    audit_log::AuditLog,
    command::AlarmKind,
    config::Config,
    memory::Budgets,
    metrics::Metrics,
    published::{PublishedState, SharedCatalog, Unavailable},
    storage::{mvcc::State, v2_tree::stats::V2Stats},
    telemetry::Telemetry,
    tls::{CertificateMetrics, Dialer},
};

pub(crate) mod access;
pub mod admission;
pub mod auth;
pub(crate) mod batch;
mod blocking;
pub mod caller;
mod capacity;
pub(crate) mod changes;
pub(crate) mod cluster_version;
mod consensus;
pub(crate) mod error;
pub(crate) mod feed;
pub mod history_index;
pub(crate) mod jobs;
pub(crate) mod keys;
mod leases;
pub mod limits;
pub mod load;
pub(crate) mod login;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod overload;
mod page_cache;
pub(crate) mod progress;
pub mod quota;
pub(crate) mod reads;
pub mod rpc_metrics;
pub(crate) mod shared_future;
pub mod shutdown;
pub(crate) mod sizes;
mod stale_reads;
pub mod staleness;
pub(crate) mod token_exchange;
pub(crate) mod trials;
pub(crate) mod v2_access;
pub mod watchers;

/// The context for request handlers, shared by all workers.
pub struct ApiContext {
    /// Sends requests to RaftNode.
    pub raft_node: RaftNodeHandle,
    /// Sends requests to the Store.
    pub store: StoreHandle,
    /// Sends commands to Snapshotter.
    pub snapshotter: SnapshotterHandle,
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
    /// Makes requests wait for memory.
    pub budgets: Budgets,
    /// The keys at the revisions that paged lists are reading.
    pub page_cache: Arc<page_cache::PageCache>,
    /// The keys that parts of the history have changed, for watches that catch up.
    pub history_index: Arc<history_index::HistoryIndex>,
    /// The configuration at startup. A reload does not change it.
    pub settings: Config,
    /// Ends long polls and streams at shutdown. Triggered by `HttpServer`.
    pub shutdown: shutdown::ShutdownSignal,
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
    /// Returns the free pages of the Store's thread to the system.
    pub return_memory: Recipient<ReturnFreedMemory>,
    /// Held while the member defragments.
    pub defragmenting: tokio::sync::Mutex<()>,
}

/// What the handlers record and report about the member.
pub struct Monitoring {
    pub metrics: Arc<Metrics>,
    /// When the process started.
    pub start_time: crate::types::UnixNanos,
    /// Counts RPCs.
    pub grpc: Arc<rpc_metrics::GrpcMetrics>,
    /// The statistics for `/v2/stats/store`.
    pub v2_stats: Arc<V2Stats>,
    /// Certificate metrics by use: one entry per port and one for outgoing connections.
    pub certificates: Vec<(&'static str, Arc<CertificateMetrics>)>,
    /// The state of the DNS server, if it is enabled.
    pub dns: Option<Arc<DnsStatus>>,
    /// The clients and their load.
    pub clients: Arc<load::clients::ClientTable>,
    /// The log of slow requests.
    pub slow_log: load::SlowLog,
    /// The watches and long polls.
    pub watchers: Arc<watchers::WatcherTable>,
    /// The named watchers that the members cannot list themselves.
    pub remembered_names: Arc<watchers::remembered::RememberedNames>,
    /// The audit log, if it is enabled.
    pub audit: Option<AuditLog>,
    /// Changes the log level. `None` if logging is not set up.
    pub telemetry: Option<Telemetry>,
    /// The most recent `/cluster` response and when it was computed.
    pub cluster_state: tokio::sync::Mutex<Option<(Instant, ClusterState)>>,
}

impl Monitoring {
    /// Samples the clients' counters, and forgets old clients and watchers, until the member stops.
    pub fn maintain(&self) -> impl Future<Output = ()> + use<> {
        let (clients, watchers) = (Arc::clone(&self.clients), Arc::clone(&self.watchers));
        async move {
            let mut ticks = interval(load::SAMPLE_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                clients.sample(tokio::time::Instant::now());
                while watchers.expire(tokio::time::Instant::now()) {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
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

    /// Fails for a client without a certificate while only certificates protect the keys. A backup
    /// without users must not open a member that has `client-cert-optional`.
    pub fn require_certificate_or_auth(
        &self,
        has_certificate: impl FnOnce() -> bool,
    ) -> Result<(), &'static str> {
        let is_open = self.settings.client_cert_optional
            && self.require_data().is_ok()
            && !self.published.state.load().auth().enabled();
        if is_open && !has_certificate() {
            return Err("a client certificate is required while authentication is disabled");
        }
        Ok(())
    }

    /// Whether this member's data has diverged from the other members'. If so, it serves no data.
    pub fn is_corrupt(&self, state: &State) -> bool {
        let alarms = state.alarms();
        !alarms.is_empty()
            && alarms.contains(&(self.published.identity.member_id, AlarmKind::Corrupt))
    }
}
