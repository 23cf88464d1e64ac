//! Runs a member: opens its data, starts the actors, serves until a signal arrives, and stops the actors.
//!
//! Start: data directory, listeners, Store, RaftNode, LeaseKeeper, peer port, WalWriter, Snapshotter. The member then
//! publishes itself through the log, and the APIs are served once that is applied, or if there is no leader for long.
//! Stop: the APIs end long polls and streams, RaftNode completes the accepted proposals, then Snapshotter and WalWriter
//! end. Everything that was acknowledged is on disk.

mod backup;
mod boot;
mod clocks;
mod force_new_cluster;
mod http_setup;
mod leases;
mod listening;
mod peering;
mod publish;
mod signals;
mod timed_disk;

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::Duration,
};

use actix::{Actor, Addr, Arbiter};
use crossbeam_channel::Sender;
use tokio::sync::Notify;

use self::backup::BackupHandle;
use crate::{
    actors::{
        corruption_check::digest::StateHasher,
        lease_keeper::actor::LeaseKeeper,
        mailbox::{Mailbox, MailboxLimiter, ReplySender, thread_waker::WakingSender},
        proposal::ProposeError,
        raft_node::{
            Propose, ReadIndex, TransferLeadership,
            actor::{
                Digested, Persisted, RaftNode, RaftNodeDeps, SnapshotTaken, Stop, StopAccepting,
            },
        },
        snapshotter::{self, driver::SnapshotterDeps, engine::Policy},
        store::{
            Cancel, Subscribe,
            actor::{ConnectRaftNode, Store},
            watch_channel::{RequestProgress, SubscribeRange},
        },
        wal_writer::{self, Control, WalStatus, engine::WalWriterEngine},
    },
    audit_log::AuditLog,
    bootstrap::{self, Bootstrap, BootstrapError},
    config::{BackupSettings, Config, MetricsDetail},
    http::{self, grpc::methods::Method, server::HttpServer},
    metrics::Metrics,
    published::PublishedState,
    service::{self, ApiContext, rpc_metrics::GrpcMetrics},
    storage::{
        data_dir::DataDir,
        disk::{Disk, RealDisk},
        v2_tree::stats::V2Stats,
    },
    telemetry::Telemetry,
    tls::{CertificateMetrics, Dialer},
    types::Index,
};

pub use boot::BootError;
use timed_disk::TimedDisk;

/// Why a member failed or could not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The members of the cluster could not be found out.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The data could not be opened.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// A listener could not be opened, or a file that a setting names.
    #[error("setting {setting}: value {url:?}: {error}")]
    Listen {
        /// The setting.
        setting: &'static str,
        /// The URL or path.
        url: String,
        /// The cause.
        error: std::io::Error,
    },
    /// A certificate or key is missing or invalid.
    #[error(transparent)]
    Tls(#[from] crate::tls::TlsError),
    /// The `raft` crate refused the start state.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// A system call failed, like starting a thread.
    #[error("{what}: {error}")]
    System {
        /// The operation.
        what: &'static str,
        /// The cause.
        error: std::io::Error,
    },
    /// The HTTP server stopped unexpectedly.
    #[error("the HTTP server has ended")]
    ServerEnded,
    /// The member was removed from the cluster.
    #[error("this member was removed from the cluster, and its id can never return")]
    Removed,
    /// The member could not publish its name and URLs.
    #[error("publishing this member: {0}")]
    Publish(ProposeError),
}

/// The result of a run without errors.
#[derive(Debug)]
pub enum RunOutcome {
    /// The member stopped after a signal, or because it was removed from the cluster.
    Stopped,
    /// The process must run as a proxy instead, because the cluster was complete without it. The values are the peer
    /// URLs of the members.
    Proxy(Vec<String>),
}

/// Runs a member until it stops.
pub fn run(config: &Config, telemetry: Telemetry) -> Result<RunOutcome, RunError> {
    boot::abort_on_panic();
    let system = actix::System::new();
    let result = system.block_on(serve(config, telemetry));
    actix::System::current().stop();
    result
}

async fn serve(config: &Config, telemetry: Telemetry) -> Result<RunOutcome, RunError> {
    let (mut signals, hangup) =
        signals::Signals::listen().map_err(system("listening for signals"))?;
    let (config, _ports) = listening::choose_ports(config)?;
    let config = &config;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dialer = config.peer_tls.dialer()?;
    let initial = if boot::has_member(&disk, config)? {
        None
    } else {
        let bootstrap = tokio::select! {
            bootstrap = bootstrap::resolve(config) => bootstrap?,
            signal = signals.wait(|| {}) => {
                tracing::info!(signal, "stopping before the other members were found");
                return Ok(RunOutcome::Stopped);
            }
        };
        match bootstrap {
            Bootstrap::New { members, own, cluster } => {
                Some(boot::InitialMembership { cluster, own, founders: members })
            }
            Bootstrap::Join { own, cluster, .. } => {
                Some(boot::InitialMembership { cluster, own, founders: Vec::new() })
            }
            Bootstrap::Proxy { members } => {
                return Ok(RunOutcome::Proxy(
                    members.into_iter().flat_map(|m| m.peer_urls).collect(),
                ));
            }
        }
    };
    let opened = boot::open(&disk, config, initial)?;
    if opened.recovered.state.membership().removed().contains(&opened.identity.member_id) {
        return Err(RunError::Removed);
    }
    let certificates = listening::Certificates::read(config)?;
    listening::prepare(&dialer, config);
    let clients = certificates.listen("listen-client-urls", &config.listen_client_urls)?;
    let http = certificates.listen("listen-client-http-urls", &config.listen_client_http_urls)?;
    let probes = certificates.listen("listen-metrics-urls", &config.listen_metrics_urls)?;
    let (local, socket_files) = certificates.listen_local(config)?;
    let metrics = Metrics::new();
    let peers = PeerTransport {
        listeners: certificates.listen_for_peers(config)?,
        dialer: Arc::clone(&dialer),
    };
    certificates.watch(&dialer, hangup);
    let runtime = MemberRuntime::start(config, &disk, opened, &metrics, peers)?;
    let authenticator = http_setup::authenticator(config)?;
    let audit = http_setup::open_audit_log(config)?;
    let certificate_metrics = certificates.metrics(&dialer);
    let backup = config.backup.as_ref().map(|settings| runtime.start_backup(settings, &disk));
    let backup = backup.transpose().map_err(system("starting the backup"))?;
    let api = runtime.api(config, telemetry, certificate_metrics, authenticator, audit, dialer);
    let api = Arc::new(ApiContext { backup: backup.as_ref().map(BackupHandle::copies), ..api });
    if !config.metrics_auth || config.peer_tls.port.serving.client_cert_auth {
        let api = Arc::clone(&api);
        runtime.peering.show_metrics(Box::new(move || http::scrape::text(&api)));
    }
    let raft_node = runtime.raft_node.clone();
    let publishing = publish::publish(config, &runtime.published, raft_node, &runtime.raft_limiter);
    tokio::pin!(publishing);
    // Without a quorum the member still serves what needs none, but does not report that it is ready.
    let no_leader_timeout = Duration::from_millis(10 * config.election_timeout_ms);
    let mut is_ready = tokio::select! {
        published = &mut publishing => published.map(|()| true)?,
        () = publish::no_leader_for(no_leader_timeout, &runtime.published) => false,
        reason = runtime.wait_for_stop(&mut signals) => {
            reason.log();
            runtime.stop().await;
            return Ok(RunOutcome::Stopped);
        }
    };
    // With one worker, HTTP runs on the thread of RaftNode and Store, so the server needs no workers of its own.
    let workers = if config.http_workers == 1 { 0 } else { config.http_workers };
    let server_config = http_setup::server_config(config, workers);
    let server = {
        let api = Arc::clone(&api);
        HttpServer::start_in_arbiter(&runtime.arbiter.handle(), move |_| {
            HttpServer::new(api, server_config)
        })
    };
    runtime.arbiter.spawn(service::quota::guard(Arc::clone(&api)));
    let start = http::server::Start { clients, http, probes, local };
    server.send(start).await.map_err(|_| RunError::ServerEnded)?.map_err(system("serving HTTP"))?;
    if !is_ready {
        tracing::warn!("no quorum: only requests that need none are served");
    }
    let stop_reason = loop {
        if is_ready {
            let identity = &api.published.identity;
            tracing::info!(
                member = format!("{:x}", identity.member_id),
                cluster = format!("{:x}", identity.cluster_id),
                "ready to serve client requests"
            );
            // This fails if the process does not run under systemd, which is fine.
            _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
            break runtime.wait_for_stop(&mut signals).await;
        }
        tokio::select! {
            published = &mut publishing => published.map(|()| is_ready = true)?,
            reason = runtime.wait_for_stop(&mut signals) => break reason,
        }
    };
    stop_reason.log();
    _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    if let Some(backup) = &backup {
        backup.stop().await;
    }
    runtime.transfer_leadership(Duration::from_millis(config.election_timeout_ms)).await;
    drop(socket_files); // so that no new clients connect
    _ = server.send(http::server::Drain).await; // fails if the server has already ended
    runtime.stop().await;
    if let Some(audit) = &api.audit {
        audit.close();
    }
    tracing::info!("stopped");
    Ok(RunOutcome::Stopped)
}

fn system(what: &'static str) -> impl FnOnce(std::io::Error) -> RunError {
    move |error| RunError::System { what, error }
}

/// Why a running member stops.
enum StopReason {
    /// It received this signal.
    Signal(&'static str),
    /// It was removed from the cluster.
    Removed,
}

impl StopReason {
    fn log(&self) {
        match self {
            StopReason::Signal(signal) => {
                tracing::info!(signal, "stopping: no new requests are accepted, long polls end");
            }
            StopReason::Removed => tracing::error!(
                "this member was removed from the cluster, and its id can never return: stopping; to bring \
                 it back, add it as a new member and start it with an empty data directory"
            ),
        }
    }
}

/// How long a stop waits for accepted proposals to be applied.
const PROPOSALS_TIMEOUT: Duration = Duration::from_secs(5);

/// The listeners for other members, and the dialer for connections to them.
struct PeerTransport {
    listeners: listening::PeerListeners,
    dialer: Arc<Dialer>,
}

/// The running actors, threads and clocks of a member.
struct MemberRuntime {
    arbiter: Arbiter,
    raft_node: Addr<RaftNode>,
    store: Addr<Store>,
    leases: Addr<LeaseKeeper>,
    raft_limiter: Arc<MailboxLimiter>,
    store_limiter: Arc<MailboxLimiter>,
    snapshotter: Sender<snapshotter::QueuedCommand>,
    snapshotter_limiter: Arc<MailboxLimiter>,
    wal_control: WakingSender<Control>,
    threads: Vec<JoinHandle<()>>,
    clocks: clocks::Clocks,
    /// Notified when this member was removed from the cluster.
    removed: Arc<Notify>,
    peering: peering::PeerRuntime,
    published: Arc<PublishedState>,
    stats: Arc<V2Stats>,
    metrics: Arc<Metrics>,
    /// Keeps the data directory locked.
    data_dir: DataDir,
}

impl MemberRuntime {
    fn start(
        config: &Config,
        disk: &Arc<dyn Disk>,
        opened: boot::OpenedStorage,
        metrics: &Arc<Metrics>,
        peers: PeerTransport,
    ) -> Result<MemberRuntime, RunError> {
        let boot::OpenedStorage { data_dir, snapshots, recovered, wal, identity } = opened;
        let published = PublishedState::new(identity, recovered.state.clone());
        let stats = Arc::new(V2Stats::default());
        let capacities = config.mailbox;
        let limiter = |name, capacity| {
            let limiter = MailboxLimiter::new(name, capacity);
            metrics.register_mailbox(Arc::clone(&limiter));
            limiter
        };
        let raft_limiter = limiter("raft-node", capacities.raft_node);
        let wal_gauge = limiter("wal-writer", capacities.wal_writer);
        let store_limiter = limiter("store", capacities.store);
        let snapshotter_limiter = limiter("snapshotter", capacities.snapshotter);
        let snapshot_index = recovered.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        let wal_status = Arc::new(WalStatus::default());
        wal_status.snapshot_index.store(snapshot_index.0, Ordering::Release);

        let store_driver = boot::store_driver(config, &published, &stats, metrics);
        let raft_driver =
            boot::raft_driver(config, recovered, &published, wal_gauge, Arc::clone(&wal_status))?;

        // RaftNode and Store share a thread: a message between them takes 0.1 µs there, and several µs between threads.
        let arbiter = Arbiter::new();
        let PeerTransport { listeners, dialer } = peers;
        let received = TimedDisk::received_snapshots(disk, &snapshots, metrics);
        let peering =
            peering::PeerRuntime::new(config, received, &published, metrics, dialer, &arbiter);
        let store = Store::start_in_arbiter(&arbiter.handle(), move |_| Store::new(store_driver));
        let removed = Arc::new(Notify::new());
        let (append, wal_control, inbox) = wal_writer::actor::channels(capacities.wal_writer);
        let (snapshotter, commands) = crossbeam_channel::bounded(capacities.snapshotter);
        let raft_node = {
            let deps = RaftNodeDeps {
                store: store.clone(),
                wal_writer: append,
                network: Box::new(peering.peers(Arc::clone(&removed))),
                request_snapshot: snapshotter::for_peers(
                    snapshotter.clone(),
                    Arc::clone(&snapshotter_limiter),
                ),
                removed: {
                    let removed = Arc::clone(&removed);
                    Box::new(move || removed.notify_one())
                },
            };
            RaftNode::start_in_arbiter(&arbiter.handle(), move |_| RaftNode::new(raft_driver, deps))
        };
        let leases = leases::LeaseKeeperBuilder {
            published: &published,
            raft_node: &raft_node,
            raft_limiter: &raft_limiter,
            store: &store,
            store_limiter: &store_limiter,
        }
        .start(&arbiter);
        let receiver_thread = peering
            .open(raft_node.clone(), leases.clone().recipient(), listeners)
            .map_err(system("serving peers"))?;
        store.do_send(ConnectRaftNode {
            applied: raft_node.clone().recipient(),
            propose: raft_node.clone().recipient(),
            digester: {
                let raft_node = raft_node.clone();
                StateHasher::new(move |index, hash| raft_node.do_send(Digested { index, hash }))
            },
        });
        let persisted = raft_node.clone();
        let callbacks = wal_writer::driver::WalWriterCallbacks {
            persisted: Box::new(move |number| persisted.do_send(Persisted { number })),
            failed: Box::new(|error| {
                tracing::error!(%error, "the WAL has failed: nothing more can be acknowledged; this process ends");
                std::process::exit(1);
            }),
            status: Arc::clone(&wal_status),
            metrics: Arc::clone(metrics),
        };
        let wal_engine = WalWriterEngine::new(wal, snapshot_index);
        let wal_thread = wal_writer::actor::spawn(wal_engine, inbox, callbacks)
            .map_err(system("starting the WAL writer"))?;
        let taken = raft_node.clone();
        let deps = SnapshotterDeps {
            disk: TimedDisk::for_snapshots(disk, metrics),
            dir: snapshots,
            keep: config.max_snapshots as usize,
            policy: Policy {
                ratio_percent: config.snapshot_wal_ratio_percent,
                bytes_min: config.snapshot_wal_bytes_min,
                entries: config.snapshot_count,
            },
            published: Arc::clone(&published),
            wal: Arc::clone(&wal_status),
            wal_writer: wal_control.clone(),
            taken: Box::new(move |metadata| taken.do_send(SnapshotTaken(metadata))),
            metrics: Arc::clone(metrics),
        };
        let snapshot_thread = snapshotter::actor::spawn(deps, commands)
            .map_err(system("starting the snapshotter"))?;
        let clocks = clocks::Clocks::start(
            Duration::from_millis(config.heartbeat_interval_ms),
            Arc::clone(&published),
            raft_node.clone(),
            store.clone(),
            snapshotter.clone(),
            Arc::clone(&snapshotter_limiter),
        );
        Ok(MemberRuntime {
            arbiter,
            raft_node,
            store,
            leases,
            raft_limiter,
            store_limiter,
            snapshotter,
            snapshotter_limiter,
            wal_control,
            threads: vec![receiver_thread, snapshot_thread, wal_thread],
            clocks,
            removed,
            peering,
            published,
            stats,
            metrics: Arc::clone(metrics),
            data_dir,
        })
    }

    /// Builds what the API handlers use.
    fn api(
        &self,
        config: &Config,
        telemetry: Telemetry,
        certificates: Vec<(&'static str, Arc<CertificateMetrics>)>,
        authenticator: service::auth::Authenticator,
        audit: Option<AuditLog>,
        peer_dialer: Arc<Dialer>,
    ) -> ApiContext {
        let raft_node = self.raft_node.clone();
        ApiContext {
            propose: Mailbox::<Propose>::new(
                raft_node.clone().recipient(),
                Arc::clone(&self.raft_limiter),
            ),
            read_index: Mailbox::<ReadIndex>::new(
                raft_node.clone().recipient(),
                Arc::clone(&self.raft_limiter),
            ),
            transfer: raft_node.recipient(),
            limits: http_setup::limits(config),
            quota: service::quota::Quota::new(config.quota_auto_disarm),
            subscribe: Mailbox::<Subscribe>::new(
                self.store.clone().recipient(),
                Arc::clone(&self.store_limiter),
            ),
            subscribe_range: Mailbox::<SubscribeRange>::new(
                self.store.clone().recipient(),
                Arc::clone(&self.store_limiter),
            ),
            request_progress: self.store.clone().recipient::<RequestProgress>(),
            cancel: self.store.clone().recipient::<Cancel>(),
            leases: Mailbox::new(self.leases.clone().recipient(), Arc::clone(&self.store_limiter)),
            lease_expiries: Mailbox::new(
                self.store.clone().recipient(),
                Arc::clone(&self.store_limiter),
            ),
            published: Arc::clone(&self.published),
            stats: Arc::clone(&self.stats),
            metrics: Arc::clone(&self.metrics),
            telemetry: Some(telemetry),
            certificates,
            drain: service::drain::DrainSignal::default(),
            authenticator,
            audit,
            grpc: Arc::new(GrpcMetrics::new(
                &Method::labels(),
                config.metrics == MetricsDetail::Extensive,
            )),
            settings: http_setup::api_config(config),
            backup: None,
            peer_dialer,
            cluster_state: tokio::sync::Mutex::default(),
        }
    }

    /// Starts the continuous backup.
    fn start_backup(
        &self,
        settings: &BackupSettings,
        disk: &Arc<dyn Disk>,
    ) -> std::io::Result<BackupHandle> {
        let (raft_node, published) = (self.raft_node.clone(), &self.published);
        let data_dir = &self.data_dir;
        BackupHandle::start(settings, disk, data_dir, raft_node, published, &self.metrics)
    }

    /// Waits until the member has to stop. Takes a snapshot at each SIGUSR1.
    async fn wait_for_stop(&self, signals: &mut signals::Signals) -> StopReason {
        tokio::select! {
            signal = signals.wait(|| self.snapshot_now()) => StopReason::Signal(signal),
            () = self.removed.notified() => StopReason::Removed,
        }
    }

    /// Transfers leadership to another member before this one stops, so that clients need not wait for an election.
    /// Returns at once if there is no other voter, and after `timeout` if the transfer fails.
    async fn transfer_leadership(&self, timeout: Duration) {
        const POLL_INTERVAL: Duration = Duration::from_millis(2);
        let has_other_voters = {
            let state = self.published.state.load();
            state.membership().voters().any(|id| id != self.published.identity.member_id)
        };
        if !has_other_voters || !self.published.is_leader() {
            return;
        }
        self.raft_node.do_send(TransferLeadership(None));
        let transferred = async {
            while self.published.is_leader() || self.published.raft.leader().is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(timeout, transferred).await.is_err() {
            tracing::warn!("leadership could not be transferred to another member");
        }
    }

    /// Tells Snapshotter to take a snapshot, and does not wait for it.
    fn snapshot_now(&self) {
        let (reply, _) = ReplySender::channel();
        let command = snapshotter::SnapshotterCommand::Take(reply);
        let permit = self.snapshotter_limiter.try_acquire();
        let is_sent = permit.is_ok_and(|permit| {
            self.snapshotter.try_send(snapshotter::QueuedCommand { command, permit }).is_ok()
        });
        if !is_sent {
            tracing::warn!("the snapshotter is busy; no snapshot is taken");
        }
    }

    /// Stops the actors in order. Everything that was accepted is on disk afterwards.
    async fn stop(self) {
        self.clocks.stop();
        // RaftNode replies when all accepted proposals are applied. On a full disk that may never happen.
        let (reply, applied) = ReplySender::channel();
        self.raft_node.do_send(StopAccepting(reply));
        if tokio::time::timeout(PROPOSALS_TIMEOUT, applied).await.is_err() {
            tracing::warn!("stopping with proposals that are not committed");
        }
        self.peering.stop().await;
        // Closing connections may still deliver entries, which need the WAL writer. So RaftNode stops before it.
        let (reply, stopped) = ReplySender::channel();
        self.raft_node.do_send(Stop(reply));
        _ = stopped.await; // an error means that it had stopped before
        // RaftNode has a sender of this channel too, so dropping ours does not end the thread.
        let permit = loop {
            match self.snapshotter_limiter.try_acquire() {
                Ok(permit) => break permit,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        let command = snapshotter::SnapshotterCommand::Stop;
        _ = self.snapshotter.try_send(snapshotter::QueuedCommand { command, permit });
        drop(self.snapshotter);
        _ = self.wal_control.send(Control::Stop);
        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || {
            for thread in threads {
                _ = thread.join(); // a panic would have ended the process
            }
        });
        _ = joined.await;
        self.arbiter.stop();
    }
}
