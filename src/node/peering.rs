//! Sets up peer communication: the sender tasks, the peer port, and the thread that runs both.

use std::{
    io,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use actix::{Addr, Arbiter, ArbiterHandle, Recipient};
use callboard_common::capacity::capacity;

use super::{
    drivers,
    listening::PeerListeners,
    stop::{StopReason, StopSignal},
};
use crate::{
    actors::{
        lease_keeper,
        mailbox::{Mailbox, MailboxLimiter},
        peer::{
            ReverseStreams,
            engine::SessionTimeouts,
            peers::{Peers, PeersDeps},
            snapshot_sender::{self, SnapshotSender},
        },
        raft_node::{
            LinkChanged, PeerVersion, ReadIndex, SnapshotSent, UnknownPeerConnected, Unreachable,
            actor::RaftNode,
        },
        snapshotter::{
            receiver::{self, SnapshotReceiverHandle},
            upload::SnapshotUpload,
        },
    },
    clock::wall_clock,
    config::Config,
    http::{
        peer::{
            MetricsPage, PeerApiContext, Rejections, Streams, registry::PeerRegistry,
            rejoin::RejoinHandler, reverse, server,
        },
        server::{accept::SourceCheck, unix::SocketFile},
    },
    metrics::Metrics,
    published::PublishedState,
    service::{ApiContext, shutdown::ShutdownSignal},
    storage::{known_peers::KnownPeers, snapshot::SnapshotDir},
    tls::Dialer,
    wire,
};

/// The size of the entries that peers may send, whatever the local `max-request-bytes` is: theirs may
/// be higher, or have been when the entry was written. etcd accepts as much.
const PEER_ENTRY_BYTES_MAX: usize = 512 << 20;

/// The idle timeout of a peer's stream. Peers ping at least every two seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);

/// Everything that communicates with other members.
pub(super) struct PeerRuntime {
    /// Sends snapshots.
    arbiter: Arbiter,
    /// Runs the message streams. This is `arbiter` or, on a small machine, RaftNode's arbiter,
    /// because there waking another thread costs more than sending a message.
    streams_arbiter: ArbiterHandle,
    snapshots: SnapshotDir,
    dialer: Arc<Dialer>,
    origin: SourceCheck,
    /// Whether peers must authenticate with a certificate.
    requires_tls: bool,
    reverse_streams: ReverseStreams,
    published: Arc<PublishedState>,
    /// Limits the messages queued for the peers' tasks.
    outbox: Arc<MailboxLimiter>,
    /// Limits the messages from peers queued for RaftNode.
    inbox: Arc<MailboxLimiter>,
    timeouts: SessionTimeouts,
    payload_max: usize,
    /// Set once RaftNode is running, since it needs [`peers`](Self::peers) to start.
    raft_node: Arc<OnceLock<Addr<RaftNode>>>,
    api: OnceLock<Arc<PeerApiContext>>,
    /// The peer port's Unix socket files, which are deleted on drop.
    socket_files: OnceLock<Vec<SocketFile>>,
}

impl PeerRuntime {
    pub(super) fn new(
        config: &Config,
        snapshots: SnapshotDir,
        published: &Arc<PublishedState>,
        metrics: &Metrics,
        dialer: Arc<Dialer>,
        raft_arbiter: &Arbiter,
    ) -> PeerRuntime {
        let bytes_max = drivers::memory_table(config).peer_messages;
        let limiter = |name, capacity| {
            let limiter = MailboxLimiter::of_bytes(name, capacity, bytes_max);
            metrics.register_mailbox(Arc::clone(&limiter));
            limiter
        };
        let arbiter = super::threads::named("peers");
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        PeerRuntime {
            streams_arbiter: if cores < 4 { raft_arbiter.handle() } else { arbiter.handle() },
            arbiter,
            snapshots,
            dialer,
            origin: source_check(config),
            requires_tls: config.peer_tls.port.serving.client_cert_auth,
            reverse_streams: ReverseStreams::default(),
            published: Arc::clone(published),
            outbox: limiter("peer", config.mailbox_peer),
            inbox: limiter("peer-inbox", config.mailbox_peer_inbox),
            timeouts: SessionTimeouts::for_heartbeat(config.heartbeat_interval),
            payload_max: wire::payload_max(
                drivers::proposal_bytes_max(config).max(PEER_ENTRY_BYTES_MAX),
            ),
            raft_node: Arc::default(),
            api: OnceLock::new(),
            socket_files: OnceLock::new(),
        }
    }

    /// Creates the network through which RaftNode sends messages and snapshots to peers. Triggers
    /// `stop` when a peer reports that this member was removed from the cluster.
    pub(super) fn peers(&self, stop: StopSignal) -> Peers {
        let to_raft = Arc::clone(&self.raft_node);
        let unreachable = move |peer| {
            if let Some(raft_node) = to_raft.get() {
                raft_node.do_send(Unreachable(peer));
            }
        };
        let to_raft = Arc::clone(&self.raft_node);
        let link_changed = move |peer, event| {
            if let Some(raft_node) = to_raft.get() {
                raft_node.do_send(LinkChanged(peer, event));
            }
        };
        let to_raft = Arc::clone(&self.raft_node);
        let sent = move |to, outcome| {
            if let Some(raft_node) = to_raft.get() {
                raft_node.do_send(SnapshotSent { to, outcome });
            }
        };
        let published = Arc::clone(&self.published);
        let progress = move |to, progress| {
            if let Some(peer) = published.peers.load().get(&to) {
                peer.set_snapshot_progress(progress);
            }
        };
        let own = self.published.identity.member_id;
        let published = Arc::clone(&self.published);
        let sender = SnapshotSender::new(snapshot_sender::SnapshotSenderDeps {
            dir: self.snapshots.clone(),
            dialer: Arc::clone(&self.dialer),
            hello: Box::new(move |to| published.hello(to)),
            sent: Box::new(sent),
            progress: Box::new(progress),
            config: snapshot_sender::UploadConfig::default(),
            bytes_read: AtomicU64::new(0),
        });
        let arbiter = self.arbiter.handle();
        let send_snapshot = move |to, urls, message, wanted| {
            let sender = sender.clone();
            // Fails only if the arbiter has stopped, in which case the process is exiting.
            _ = arbiter.spawn(async move {
                sender.send_while(to, urls, message, wanted).await;
            });
        };
        let published = Arc::clone(&self.published);
        Peers::new(PeersDeps {
            arbiter: self.streams_arbiter.clone(),
            published: Arc::clone(&self.published),
            mailbox_limiter: Arc::clone(&self.outbox),
            timeouts: self.timeouts,
            dialer: Arc::clone(&self.dialer),
            reverse_streams: self.reverse_streams.clone(),
            seed: wall_clock().0 ^ own.0,
            unreachable: Arc::new(unreachable),
            link_changed: Arc::new(link_changed),
            rejected_as_removed: Arc::new(move |peer| {
                // A replica that was forced to found a new cluster must not stop the old one.
                if published.state.load().membership().replicas().any(|id| id == peer) {
                    tracing::warn!(
                        peer = format!("{peer:x}"),
                        "a replica no longer lists this member. If it has founded a new cluster, \
                         both accept writes: stop one of them"
                    );
                    return;
                }
                // Bitnami's entrypoint script looks for etcd's wording.
                tracing::error!(
                    peer = format!("{peer:x}"),
                    "a peer reports that the member has been permanently removed from the cluster; \
                     if it was replaced, this is its old data directory, which can never be used again"
                );
                published.obstacles.is_removed.store(true, Ordering::Release);
                stop.trigger(StopReason::Removed);
            }),
            send_snapshot: Box::new(send_snapshot),
        })
    }

    /// Lets the network report to RaftNode.
    pub(super) fn connect_raft_node(&self, raft_node: Addr<RaftNode>) {
        _ = self.raft_node.set(raft_node);
    }

    /// Opens the peer port and connects it to RaftNode and LeaseKeeper. Returns the thread that
    /// receives snapshots. Must be called once.
    pub(super) fn open(
        &self,
        raft_node: Addr<RaftNode>,
        leases: Recipient<lease_keeper::PeerLeaseMessageReceived>,
        listeners: PeerListeners,
        known_peers: KnownPeers,
        read_index: Mailbox<ReadIndex>,
        stop: StopSignal,
    ) -> io::Result<JoinHandle<()>> {
        let (to_raft, published) = (raft_node.clone(), Arc::clone(&self.published));
        let advertised = move |peer, version| {
            published.set_peer_version(peer, version);
            to_raft.do_send(PeerVersion(peer, version));
        };
        for (&peer, &version) in known_peers.versions() {
            advertised(peer, version);
        }
        for (&peer, &bytes) in known_peers.memory_limits() {
            self.published.memory.set_limit(peer, Some(bytes));
        }
        let known = Arc::new(Mutex::new(known_peers));
        let restart = stop.clone();
        let superseded = Box::new(move |stored| match stored {
            Ok(()) => stop.trigger(StopReason::Superseded),
            Err(error) => {
                tracing::error!(%error, "cannot record that this member must not serve; exiting");
                crate::telemetry::exit_with_failure();
            }
        });
        let registry =
            PeerRegistry { known, read_index, advertised: Box::new(advertised), superseded };
        let inbox = raft_node.clone().recipient();
        let links = raft_node.clone();
        let to_raft = raft_node.clone();
        let (snapshot, thread) = self.receiver(raft_node, restart)?;
        let api = Arc::new(PeerApiContext {
            published: Arc::clone(&self.published),
            inbox,
            leases,
            mailbox_limiter: Arc::clone(&self.inbox),
            payload_max: self.payload_max,
            idle_timeout: IDLE_TIMEOUT,
            snapshot,
            registry,
            contact: Box::new(move |id, urls| to_raft.do_send(UnknownPeerConnected { id, urls })),
            link_changed: Box::new(move |peer, event| links.do_send(LinkChanged(peer, event))),
            source_check: self.origin,
            shutdown: ShutdownSignal::default(),
            streams: Streams::default(),
            reverse_streams: self.reverse_streams.clone(),
            rejections: Rejections::default(),
            metrics_page: OnceLock::new(),
            client_api: OnceLock::new(),
            rejoin: OnceLock::new(),
        });
        let PeerListeners { tcp, local, files } = listeners;
        let log_error = |result: io::Result<()>| {
            if let Err(error) = result {
                tracing::error!(%error, "cannot serve the peer port");
            }
        };
        for listener in tcp {
            listener.socket.set_nonblocking(true)?; // done here so errors can be returned
            let api = Arc::clone(&api);
            self.streams_arbiter.spawn_fn(move || log_error(server::serve(&api, listener)));
        }
        for listener in local {
            listener.socket.set_nonblocking(true)?;
            let api = Arc::clone(&api);
            self.streams_arbiter.spawn_fn(move || log_error(server::serve_local(&api, listener)));
        }
        let (shared, dialer) = (Arc::clone(&api), Arc::clone(&self.dialer));
        let requires_tls = self.requires_tls;
        self.streams_arbiter.spawn_fn(move || reverse::start(shared, dialer, requires_tls));
        let shared = Arc::clone(&api);
        self.arbiter.spawn(async move { shared.registry.maintain(&shared.published).await });
        _ = self.api.set(api);
        _ = self.socket_files.set(files);
        Ok(thread)
    }

    /// Exposes the metrics to other members.
    pub(super) fn show_metrics(&self, page: MetricsPage) {
        if let Some(api) = self.api.get() {
            _ = api.metrics_page.set(page);
        }
    }

    /// Lets members that have lost their data request a replacement, and lets all members request
    /// the clients and watchers of this one.
    pub(super) fn connect_api(&self, client_api: &Arc<ApiContext>) {
        if let Some(api) = self.api.get() {
            _ = api.client_api.set(Arc::clone(client_api));
            _ = api.rejoin.set(Arc::new(RejoinHandler::new(Arc::clone(client_api))));
        }
    }

    /// Starts the thread that receives snapshots from peers.
    fn receiver(
        &self,
        raft_node: Addr<RaftNode>,
        stop: StopSignal,
    ) -> io::Result<(SnapshotReceiverHandle, JoinHandle<()>)> {
        let published = Arc::clone(&self.published);
        let cluster = published.identity.cluster_id;
        let own = Arc::clone(&published);
        let has_memory = move || {
            let bytes_max = own.memory.limit(own.identity.member_id).map_or(u64::MAX, capacity);
            callboard_common::platform::resident_and_swapped_bytes()
                .is_none_or(|bytes| bytes <= bytes_max)
        };
        receiver::spawn(receiver::SnapshotReceiverDeps {
            uploads: SnapshotUpload::new(self.snapshots.clone(), cluster)
                .sharing(Arc::clone(&published))
                .limited(has_memory),
            restart: Box::new(move || stop.trigger(StopReason::LoadSnapshot)),
            published,
            raft_node: raft_node.recipient(),
        })
    }

    /// Closes the peer port and stops sending and receiving snapshots. The streams to peers close
    /// no later than when RaftNode stops.
    pub(super) async fn stop(&self) {
        const RETRY_DELAY: Duration = Duration::from_millis(5);
        const SEND_TIMEOUT: Duration = Duration::from_millis(500);
        // A queued message may be the only one that tells a peer of this member's removal.
        let sent = async {
            while self.outbox.depth() > 0 {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        _ = tokio::time::timeout(SEND_TIMEOUT, sent).await;
        self.arbiter.stop();
        if let Some(api) = self.api.get() {
            api.shutdown.trigger();
            while !api.snapshot.stop() {
                tokio::time::sleep(RETRY_DELAY).await; // its queue is full
            }
        }
    }
}

/// Returns whether a peer's certificate must match its address.
pub(super) fn source_check(config: &Config) -> SourceCheck {
    if config.peer_tls.checks_address { SourceCheck::OfCertificate } else { SourceCheck::Any }
}
