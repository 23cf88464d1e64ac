//! Starts and stops the actors, threads and clocks of a member, and connects them to each other.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::Duration,
};

use actix::{Actor, Addr, Arbiter};
use crossbeam_channel::Sender;

use super::{
    RunError,
    backup::BackupHandle,
    boot, clocks, directory_watch, http_setup, leases, listening, peering, signals,
    stop::{StopReason, StopSignal},
    system,
    timed_disk::TimedDisk,
};
use crate::{
    actors::{
        corruption_check::hasher::StateHasher,
        lease_keeper::actor::LeaseKeeper,
        mailbox::{Mailbox, MailboxLimiter, ReplySender, thread_waker::WakingSender},
        raft_node::{
            Propose, ReadIndex, TransferLeadership,
            actor::{
                Persisted, RaftNode, RaftNodeDeps, SnapshotTaken, StateHashed, Stop, StopAccepting,
            },
        },
        snapshotter::{self, SnapshotterCommand, driver::SnapshotterDeps, engine::Policy},
        store::{
            Cancel, Subscribe,
            actor::{ConnectRaftNode, Store},
            watch_channel::{RequestProgress, SubscribeRange},
        },
        wal_writer::{self, Control, WalStatus, engine::WalWriterEngine},
    },
    audit_log::AuditLog,
    config::{BackupSettings, Config, MetricsDetail},
    http::grpc::methods::Method,
    metrics::Metrics,
    published::{PublishedState, SharedCatalog},
    service::{
        self, ApiContext, Monitoring, RaftNodeHandle, StoreHandle, rpc_metrics::GrpcMetrics,
    },
    storage::{v2_tree::stats::V2Stats, wal::WalReader},
    telemetry::Telemetry,
    tls::{CertificateMetrics, Dialer},
    types::Index,
    wire::introduction::Acquaintances,
};

/// How long shutdown waits for accepted proposals to be applied.
const PROPOSALS_TIMEOUT: Duration = Duration::from_secs(5);

/// The listeners for other members, and the dialer for connections to them.
pub(super) struct PeerTransport {
    pub(super) listeners: listening::PeerListeners,
    pub(super) dialer: Arc<Dialer>,
}

/// The running actors, threads and clocks of a member.
pub(super) struct MemberRuntime {
    pub(super) arbiter: Arbiter,
    pub(super) raft_node: Addr<RaftNode>,
    store: Addr<Store>,
    leases: Addr<LeaseKeeper>,
    pub(super) raft_limiter: Arc<MailboxLimiter>,
    store_limiter: Arc<MailboxLimiter>,
    snapshotter: Sender<snapshotter::QueuedCommand>,
    snapshotter_limiter: Arc<MailboxLimiter>,
    wal_control: WakingSender<Control>,
    threads: Vec<JoinHandle<()>>,
    clocks: clocks::Clocks,
    stop: StopSignal,
    pub(super) peering: peering::PeerRuntime,
    pub(super) published: Arc<PublishedState>,
    stats: Arc<V2Stats>,
    pub(super) metrics: Arc<Metrics>,
    /// Keeps the data directory locked.
    locked: boot::LockedDir,
}

impl MemberRuntime {
    pub(super) fn start(
        config: &Config,
        opened: boot::OpenedStorage,
        metrics: &Arc<Metrics>,
        peers: PeerTransport,
    ) -> Result<MemberRuntime, RunError> {
        let boot::OpenedStorage { locked, snapshots, recovered, wal, known_peers, identity } =
            opened;
        let published = PublishedState::new(identity, recovered.state.clone());
        let (data_dir, disk) = (&locked.dir, &locked.shared_disk());
        let (own, roster) = (published.identity.member_id, known_peers.history().roster.clone());
        published.history.update(|it| *it = Acquaintances::new(own, roster));
        let (pinned, wal_dir) = (Arc::clone(&locked.disk), data_dir.wal().to_owned());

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

        // RaftNode and Store share a thread: a message between them takes 0.1 µs there, and several
        // µs between threads.
        let arbiter = Arbiter::new();
        let PeerTransport { listeners, dialer } = peers;
        let received = TimedDisk::received_snapshots(disk, &snapshots, metrics);
        let peering =
            peering::PeerRuntime::new(config, received, &published, metrics, dialer, &arbiter);
        let store = Store::start_in_arbiter(&arbiter.handle(), move |_| Store::new(store_driver));
        let stop = StopSignal::default();
        let (append, wal_control, inbox) = wal_writer::actor::channels();
        let (snapshotter, commands) = crossbeam_channel::unbounded();
        let raft_node = {
            let to_snapshotter = |command| {
                snapshotter::sender_of(
                    command,
                    snapshotter.clone(),
                    Arc::clone(&snapshotter_limiter),
                )
            };
            let deps = RaftNodeDeps {
                store: store.clone(),
                wal_writer: append,
                network: Box::new(peering.peers(stop.clone())),
                request_snapshot: to_snapshotter(SnapshotterCommand::TakeForPeer),
                verify_snapshot: to_snapshotter(SnapshotterCommand::Verify),
                wal_reader: WalReader::new(Arc::clone(disk), data_dir.wal().to_owned()),
                removed: {
                    let stop = stop.clone();
                    Box::new(move || stop.trigger(StopReason::Removed))
                },
            };
            RaftNode::start_in_arbiter(&arbiter.handle(), move |_| RaftNode::new(raft_driver, deps))
        };
        actix::spawn(directory_watch::watch(
            pinned,
            wal_dir,
            Arc::clone(&published),
            raft_node.clone(),
        ));
        let leases = leases::LeaseKeeperBuilder {
            published: &published,
            raft_node: &raft_node,
            raft_limiter: &raft_limiter,
            store: &store,
            store_limiter: &store_limiter,
        }
        .start(&arbiter);
        let read_index = Mailbox::new(raft_node.clone().recipient(), Arc::clone(&raft_limiter));
        let receiver_thread = peering
            .open(
                raft_node.clone(),
                leases.clone().recipient(),
                listeners,
                known_peers,
                read_index,
                stop.clone(),
            )
            .map_err(system("serving peers"))?;
        store.do_send(ConnectRaftNode {
            applied: raft_node.clone().recipient(),
            propose: raft_node.clone().recipient(),
            digester: {
                let raft_node = raft_node.clone();
                StateHasher::new(move |index, hash| raft_node.do_send(StateHashed { index, hash }))
            },
        });
        let persisted = raft_node.clone();
        let callbacks = wal_writer::driver::WalWriterCallbacks {
            persisted: Box::new(move |number| persisted.do_send(Persisted { number })),
            failed: Box::new(|error| {
                tracing::error!(%error, "WAL write failed; exiting");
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
            keep: config.storage.max_snapshots as usize,
            policy: Policy {
                ratio_percent: config.storage.snapshot_wal_ratio_percent,
                bytes_min: config.storage.snapshot_wal_bytes_min,
                entries: config.storage.snapshot_count,
            },
            scrub: snapshotter::engine::scrub::ScrubConfig {
                interval: config.storage.scrub_interval,
                wal_dir: data_dir.wal().to_owned(),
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
            Duration::from_millis(config.raft.heartbeat_interval_ms),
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
            stop,
            peering,
            published,
            stats,
            metrics: Arc::clone(metrics),
            locked,
        })
    }

    /// Builds the dependencies of the API handlers.
    pub(super) fn api(
        &self,
        config: &Config,
        telemetry: Telemetry,
        certificates: Vec<(&'static str, Arc<CertificateMetrics>)>,
        authenticator: service::auth::Authenticator,
        audit: Option<AuditLog>,
        peer_dialer: Arc<Dialer>,
    ) -> ApiContext {
        let raft_node = self.raft_node.clone();
        let limits = service::limits::Limits::new(http_setup::limits(config));
        self.metrics.register_mailbox(Arc::clone(&limits.large_reads.mailbox));
        ApiContext {
            raft_node: RaftNodeHandle {
                propose: Mailbox::<Propose>::new(
                    raft_node.clone().recipient(),
                    Arc::clone(&self.raft_limiter),
                ),
                read_index: Mailbox::<ReadIndex>::new(
                    raft_node.clone().recipient(),
                    Arc::clone(&self.raft_limiter),
                ),
                transfer: raft_node.recipient(),
            },
            limits,
            page_cache: Arc::default(),
            quota: service::quota::Quota::new(
                config.keyspace.quota_auto_disarm,
                boot::history_limit(config),
            ),
            store: StoreHandle {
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
                lease_expiries: Mailbox::new(
                    self.store.clone().recipient(),
                    Arc::clone(&self.store_limiter),
                ),
                relocate_keys: self.store.clone().recipient(),
                defragmenting: tokio::sync::Mutex::default(),
            },
            leases: Mailbox::new(self.leases.clone().recipient(), Arc::clone(&self.store_limiter)),
            published: Arc::clone(&self.published),
            catalog: SharedCatalog::new(&config.services_prefix),
            monitoring: Monitoring {
                metrics: Arc::clone(&self.metrics),
                grpc: Arc::new(GrpcMetrics::new(
                    &Method::labels(),
                    config.serving.metrics == MetricsDetail::Extensive,
                )),
                v2_stats: Arc::clone(&self.stats),
                certificates,
                dns: None,
                activity: service::activity::Activity::default(),
                audit,
                telemetry: Some(telemetry),
                cluster_state: tokio::sync::Mutex::default(),
            },
            drain: service::drain::DrainSignal::default(),
            authenticator,
            settings: http_setup::api_config(config),
            backup: None,
            peer_dialer,
        }
    }

    /// Starts the continuous backup.
    pub(super) fn start_backup(&self, settings: &BackupSettings) -> std::io::Result<BackupHandle> {
        let (raft_node, published) = (self.raft_node.clone(), &self.published);
        let (data_dir, disk) = (&self.locked.dir, &self.locked.shared_disk());
        BackupHandle::start(settings, disk, data_dir, raft_node, published, &self.metrics)
    }

    /// Waits until the member has to stop. Takes a snapshot on each SIGUSR1.
    pub(super) async fn wait_for_stop(&self, signals: &mut signals::Signals) -> StopReason {
        tokio::select! {
            signal = signals.wait(|| self.snapshot_now()) => StopReason::Signal(signal),
            reason = self.stop.triggered() => reason,
        }
    }

    /// Transfers leadership before shutdown, so that clients need not wait for an election. Returns
    /// immediately if there is no other voter, and after `timeout` if the transfer fails.
    pub(super) async fn transfer_leadership(&self, timeout: Duration) {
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
            tracing::warn!("failed to transfer leadership");
        }
    }

    /// Requests a snapshot from Snapshotter without waiting for it.
    fn snapshot_now(&self) {
        let command = SnapshotterCommand::Take;
        let permit = self.snapshotter_limiter.try_acquire();
        let is_sent = permit.is_ok_and(|permit| {
            self.snapshotter.try_send(snapshotter::QueuedCommand { command, permit }).is_ok()
        });
        if !is_sent {
            tracing::warn!("snapshot skipped: the snapshotter is busy");
        }
    }

    /// Stops the actors in order. Afterwards, every accepted write is on disk.
    pub(super) async fn stop(self) {
        self.clocks.stop();
        // RaftNode replies when all accepted proposals are applied, which may never happen if the
        // disk is full.
        let (reply, applied) = ReplySender::channel();
        self.raft_node.do_send(StopAccepting(reply));
        if tokio::time::timeout(PROPOSALS_TIMEOUT, applied).await.is_err() {
            tracing::warn!("shutting down with uncommitted proposals");
        }
        self.peering.stop().await;
        // Connections that are closing may still deliver entries, which need the WAL writer, so
        // RaftNode stops first.
        let (reply, stopped) = ReplySender::channel();
        self.raft_node.do_send(Stop(reply));
        _ = stopped.await; // an error means it had already stopped
        // RaftNode also holds a sender for this channel, so dropping ours does not end the thread.
        let permit = loop {
            match self.snapshotter_limiter.try_acquire() {
                Ok(permit) => break permit,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        let command = SnapshotterCommand::Stop;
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
