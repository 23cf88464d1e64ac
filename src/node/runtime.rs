//! Starts and stops the actors, threads and clocks of a member in order.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::Duration,
};

use actix::Addr;
use callboard_common::capacity::capacity;

use super::{
    RunError,
    backup::BackupHandle,
    boot, clocks, directory_watch, drivers, listening, orphan, peering, signals,
    stop::{StopReason, StopSignal},
    system,
    threads::ActorThreads,
    timed_disk::TimedDisk,
    wiring::{Actors, Wiring},
};
use crate::{
    actors::{
        lease_keeper::actor::LeaseKeeper,
        mailbox::{Mailbox, MailboxLimiter, ReplySender},
        raft_node::{Stop, StopAccepting, TransferLeadership},
        snapshotter::SnapshotterCommand,
        wal_writer::Control,
    },
    audit_log::AuditLog,
    config::{Config, MetricsDetail},
    http::grpc::methods::Method,
    memory::{Budgets, fatal_limit},
    metrics::Metrics,
    published::{PublishedState, SharedCatalog},
    service::{self, ApiContext, Monitoring, rpc_metrics::GrpcMetrics},
    storage::v2_tree::stats::V2Stats,
    telemetry::Telemetry,
    tls::{CertificateMetrics, Dialer},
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
    pub(super) threads: ActorThreads,
    pub(super) actors: Actors,
    leases: Addr<LeaseKeeper>,
    snapshot_receiver: JoinHandle<()>,
    clocks: clocks::Clocks,
    stop: StopSignal,
    pub(super) peering: peering::PeerRuntime,
    pub(super) published: Arc<PublishedState>,
    stats: Arc<V2Stats>,
    pub(super) metrics: Arc<Metrics>,
    /// Keeps the data directory locked.
    pub(super) locked: boot::LockedDir,
}

impl MemberRuntime {
    pub(super) fn start(
        config: &Config,
        opened: boot::OpenedStorage,
        metrics: &Arc<Metrics>,
        peers: PeerTransport,
        threads: ActorThreads,
    ) -> Result<MemberRuntime, RunError> {
        let boot::OpenedStorage {
            locked,
            snapshots,
            recovered,
            wal,
            known_peers,
            identity,
            root_password: _,
        } = opened;
        let published = PublishedState::new(identity, recovered.state.clone());
        published.disk.saved_membership.send_replace(Arc::clone(recovered.state.membership()));
        published.history.load(published.identity.member_id, known_peers.history());

        let (stats, stop) = (Arc::default(), StopSignal::default());
        let PeerTransport { listeners, dialer } = peers;
        if published.is_replica() {
            actix::spawn(orphan::await_successor(
                Arc::clone(&published),
                Arc::clone(&dialer),
                stop.clone(),
            ));
        }
        let received = TimedDisk::received_snapshots(&locked.shared_disk(), &snapshots, metrics);
        let peering = peering::PeerRuntime::new(
            config,
            received,
            &published,
            metrics,
            dialer,
            &threads.raft_node,
        );
        let wiring = Wiring {
            config,
            locked: &locked,
            published: &published,
            stats: &stats,
            metrics,
            stop: &stop,
            threads: &threads,
        };
        let actors = wiring.start_actors(recovered, wal, snapshots, &peering)?;
        let leases = wiring.start_lease_keeper(&actors);

        directory_watch::start(
            Arc::clone(&locked.disk),
            locked.dir.wal().to_owned(),
            Arc::clone(&published),
            actors.raft_node.clone(),
        )
        .map_err(system("watching the data directory"))?;
        let snapshot_receiver = peering
            .open(
                actors.raft_node.clone(),
                leases.clone().recipient(),
                listeners,
                known_peers,
                actors.raft_node_handle().read_index,
                stop.clone(),
            )
            .map_err(system("serving peers"))?;
        let clocks = clocks::Clocks::start(
            config.heartbeat_interval,
            Arc::clone(&published),
            actors.raft_node.clone(),
            actors.store.clone(),
            actors.snapshotter.clone(),
        )
        .map_err(system("starting the clock"))?;
        Ok(MemberRuntime {
            threads,
            actors,
            leases,
            snapshot_receiver,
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
        let memory = drivers::memory_table(config);
        let limits = service::limits::Limits::new(config);
        let queued_reads = MailboxLimiter::new("large-reads", config.mailbox_large_reads);
        let budgets = Budgets::new(&self.published.memory, memory, Arc::clone(&queued_reads));
        budgets.configure(config.max_requests_large, config.max_response_bytes);
        self.metrics.register_mailbox(Arc::clone(&limits.watch_mailbox));
        self.metrics.register_mailbox(queued_reads);
        ApiContext {
            raft_node: self.actors.raft_node_handle(),
            limits,
            budgets,
            page_cache: Arc::default(),
            history_index: Arc::new(service::history_index::HistoryIndex::new(
                memory.history_index,
            )),
            quota: service::quota::Quota::new(
                config.quota_auto_disarm,
                drivers::history_limit(config),
            ),
            store: self.actors.store_handle(),
            snapshotter: self.actors.snapshotter.clone(),
            leases: Mailbox::new(
                self.leases.clone().recipient(),
                Arc::clone(&self.actors.store_limiter),
            ),
            published: Arc::clone(&self.published),
            catalog: SharedCatalog::new(
                &config.services_prefix,
                fatal_limit().map_or(u64::MAX, capacity),
            ),
            monitoring: Monitoring {
                metrics: Arc::clone(&self.metrics),
                grpc: Arc::new(GrpcMetrics::new(
                    &Method::labels(),
                    config.metrics == MetricsDetail::Extensive,
                )),
                v2_stats: Arc::clone(&self.stats),
                certificates,
                dns: None,
                clients: Arc::default(),
                slow_log: service::load::SlowLog::default(),
                watchers: Arc::new(service::watchers::WatcherTable::new(memory.absent_watchers)),
                remembered_names: Arc::default(),
                audit,
                telemetry: Some(telemetry),
                start_time: crate::clock::wall_clock(),
                cluster_state: tokio::sync::Mutex::default(),
            },
            shutdown: service::shutdown::ShutdownSignal::default(),
            authenticator,
            settings: config.clone(),
            backup: None,
            peer_dialer,
        }
    }

    /// Starts the continuous backup.
    pub(super) fn start_backup(&self, config: &Config, to: &str) -> std::io::Result<BackupHandle> {
        let (raft_node, published) = (self.actors.raft_node.clone(), &self.published);
        let (data_dir, disk) = (&self.locked.dir, &self.locked.shared_disk());
        BackupHandle::start(config, to, disk, data_dir, raft_node, published, &self.metrics)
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
        self.actors.raft_node.do_send(TransferLeadership(None));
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
        if !self.actors.snapshotter.try_send(SnapshotterCommand::Take) {
            tracing::warn!("snapshot skipped: the snapshotter is busy");
        }
    }

    /// Stops the actors in order. Afterwards, every accepted write is on disk.
    pub(super) async fn stop(self, config: &Config) -> Result<(), RunError> {
        self.clocks.stop();
        // RaftNode replies when all accepted proposals are applied, which may never happen if the
        // disk is full.
        let (reply, applied) = ReplySender::channel();
        self.actors.raft_node.do_send(StopAccepting(reply));
        // A member that its peers reject as removed never learns the outcome.
        let is_removed = self.published.obstacles.is_removed.load(Ordering::Acquire);
        let can_apply = !is_removed
            && !matches!(
                self.stop.reason(),
                Some(StopReason::LoadSnapshot | StopReason::AddedAgain(..))
            );
        if can_apply && tokio::time::timeout(PROPOSALS_TIMEOUT, applied).await.is_err() {
            tracing::warn!("shutting down with uncommitted proposals");
        }
        self.peering.stop().await;
        // Connections that are closing may still deliver entries, which need the WAL writer, so
        // RaftNode stops first.
        let (reply, stopped) = ReplySender::channel();
        self.actors.raft_node.do_send(Stop(reply));
        _ = stopped.await; // an error means it had already stopped
        // RaftNode also holds a sender for this channel, so dropping ours does not end the thread.
        while !self.actors.snapshotter.try_send(SnapshotterCommand::Stop) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        _ = self.actors.wal_writer.send(Control::Stop);
        let threads = [self.snapshot_receiver].into_iter().chain(self.actors.threads);
        let joined = tokio::task::spawn_blocking(move || {
            for thread in threads {
                _ = thread.join(); // a panic would have ended the process
            }
        });
        _ = joined.await;
        self.threads.stop();
        if let Some(StopReason::AddedAgain(cluster, member)) = self.stop.reason() {
            orphan::replace_files(config, &self.locked, &self.published, (cluster, member))?;
        }
        Ok(())
    }
}
