//! A member without a log, in the test process: the real HTTP server and Store, and between them an
//! actor that commits every proposal at once.

use std::{
    collections::VecDeque,
    net::{SocketAddr, TcpListener},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use actix::{Actor, Addr, Context, Handler};
use callboard::{
    actors::{
        ascending_map::AscendingMap,
        lease_keeper::{
            actor::{LeaseKeeper, LeaseKeeperDeps},
            engine::LeaseKeeperEngine,
        },
        mailbox::{Envelope, Mailbox, MailboxLimiter},
        raft_node::{Propose, ReadIndex, SendToPeer, TransferLeadership},
        store::{
            ApplyBatch, RequestProgress, Subscribe,
            actor::Store,
            apply_timer::ApplyTimer,
            compactor::{Compactor, HistoryLimit, Retention},
            driver::{StoreDriver, StoreDriverConfig},
            engine::{Committed, StoreEngine},
        },
    },
    command::{Command, Proposal, ProposalId},
    config::Config,
    freshness::{Freshness, FreshnessState},
    http::{
        context::WorkerContext,
        grpc::methods::Method,
        server::{BoundListener, HttpServer, Shutdown, Start},
        v3::RpcHandlers,
    },
    memory::{Budgets, MemoryTable},
    metrics::Metrics,
    published::{MemberIdentity, PublishedState},
    service::{
        ApiContext, Monitoring, RaftNodeHandle, StoreHandle,
        auth::{Authenticator, Tokens},
        quota::Quota,
        rpc_metrics::GrpcMetrics,
        shutdown::ShutdownSignal,
    },
    storage::{
        mvcc::{Member as ClusterMember, State},
        v2_tree::stats::V2Stats,
    },
    types::{ClusterId, Index, Leadership, MemberId, Term, UnixNanos},
};

/// 2026-01-01T00:00:00Z, the time of every proposal.
pub const NOW: UnixNanos = UnixNanos(1_767_225_600_000_000_000);

/// Replaces RaftNode: commits each proposal at once. While `hold` is set, it keeps proposals
/// without a response.
struct Log {
    published: Arc<PublishedState>,
    store: Addr<Store>,
    hold: Arc<AtomicBool>,
    drops_replies: bool,
    kept: Vec<Envelope<Propose>>,
    overtaking: Arc<Mutex<VecDeque<Command>>>,
    last: Index,
}

impl Log {
    /// Returns the next entry, and the ID of its proposal.
    fn append(&mut self, command: Command) -> (ProposalId, Committed) {
        self.last = self.last.next();
        let id = ProposalId(self.last.0);
        let proposal = Proposal { id, member: MemberId(0xa), time: NOW, command };
        let data = rmp_serde::to_vec(&proposal)
            .expect("encoding plain data into memory cannot fail")
            .into();
        (id, Committed { index: self.last, term: Term(1), data })
    }

    /// Commits the next command of [`Member::overtake`], if there is one.
    fn commit_overtaking(&mut self) {
        let Some(command) = self.overtaking.lock().unwrap().pop_front() else { return };
        let (_, entry) = self.append(command);
        self.store.do_send(ApplyBatch {
            entries: vec![entry],
            waiting: AscendingMap::default(),
            permit: apply_permit(),
        });
    }
}

impl Actor for Log {
    type Context = Context<Self>;
}

impl Handler<Envelope<Propose>> for Log {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<Propose>, _ctx: &mut Context<Self>) {
        if self.hold.load(Ordering::Acquire) {
            return self.kept.push(envelope);
        }
        for (Propose(command), reply) in envelope.into_requests() {
            self.commit_overtaking();
            let (id, entry) = self.append(command);
            let entries = vec![entry];
            let waiting = (!self.drops_replies).then_some((id, reply)).into_iter().collect();
            self.store.do_send(ApplyBatch { entries, waiting, permit: apply_permit() });
        }
    }
}

impl Handler<Envelope<Subscribe>> for Log {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<Subscribe>, _ctx: &mut Context<Self>) {
        self.commit_overtaking();
        self.store.do_send(envelope);
    }
}

impl Handler<RequestProgress> for Log {
    type Result = ();

    fn handle(&mut self, request: RequestProgress, _ctx: &mut Context<Self>) {
        self.commit_overtaking();
        self.store.do_send(request);
    }
}

impl Handler<Envelope<ReadIndex>> for Log {
    type Result = ();

    fn handle(&mut self, envelope: Envelope<ReadIndex>, _ctx: &mut Context<Self>) {
        for (ReadIndex, reply) in envelope.into_requests() {
            self.commit_overtaking();
            let (published, last) = (Arc::clone(&self.published), self.last);
            actix::spawn(async move {
                while published.state.load().applied_index < last {
                    tokio::task::yield_now().await;
                }
                _ = reply.send(Ok(last));
            });
        }
    }
}

/// Messages to peers are dropped, because there are none.
impl Handler<SendToPeer> for Log {
    type Result = ();

    fn handle(&mut self, _: SendToPeer, _ctx: &mut Context<Self>) {}
}

impl Handler<TransferLeadership> for Log {
    type Result = ();

    fn handle(&mut self, _: TransferLeadership, _ctx: &mut Context<Self>) {} // there is no other member
}

/// The member, its addresses and its handles.
pub struct Member {
    pub api: Arc<ApiContext>,
    pub clients: SocketAddr,
    pub probes: SocketAddr,
    pub hold: Arc<AtomicBool>,
    overtaking: Arc<Mutex<VecDeque<Command>>>,
    http: Addr<HttpServer>,
}

/// Limits that a test may lower.
pub struct Limits {
    pub request_bytes: usize,
    pub watch_capacity: usize,
    pub watch_progress_interval: Duration,
    pub propose_capacity: usize,
    pub election_timeout: Duration,
    /// The ID under which the member is listed, which can make a learner a replica.
    pub id: MemberId,
    /// Whether the member is a learner, which has no vote.
    pub learner: bool,
    /// Whether [`Member::overtake`] also applies to subscriptions and progress requests.
    pub overtakes_watches: bool,
    /// Whether proposals are committed without a response, as if an actor had stopped.
    pub drops_replies: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            request_bytes: 1 << 20,
            watch_capacity: 64,
            watch_progress_interval: Duration::from_mins(10),
            propose_capacity: 64,
            election_timeout: Duration::from_secs(1),
            id: MemberId(0xa),
            learner: false,
            overtakes_watches: false,
            drops_replies: false,
        }
    }
}

impl Member {
    pub async fn start(limits: Limits) -> Member {
        let identity = MemberIdentity {
            cluster_id: ClusterId(0x00c0_ffee),
            member_id: limits.id,
            name: "one".to_owned(),
        };
        let urls = |url: &str| vec![url.to_owned()];
        let mut state = State::new(vec![ClusterMember {
            id: limits.id,
            name: "one".to_owned(),
            peer_urls: urls("http://127.0.0.1:2380"),
            client_urls: urls("http://127.0.0.1:2379"),
            learner: limits.learner,
        }]);
        // The founding entry and the leader's first one.
        let last = Index(2);
        state.applied_index = last;
        let published = PublishedState::new(identity, state.clone());
        published.raft.set_leadership(Leadership { leader: Some(MemberId(0xa)), term: Term(2) });
        published.freshness.set(Freshness { state: FreshnessState::Current, ..<_>::default() });
        published.raft.commit.store(5, Ordering::Release);
        let stats = Arc::new(V2Stats::default());
        let engine = StoreEngine::new(MemberId(0xa), state, Compactor::new(Retention::Off, 0), NOW);
        let metrics = Metrics::new();
        let driver_config = StoreDriverConfig {
            published: Arc::clone(&published),
            stats: Arc::clone(&stats),
            timer: ApplyTimer { metrics: Arc::clone(&metrics), warn_after: Duration::MAX },
        };
        let store = Store::new(StoreDriver::new(engine, driver_config)).start();
        let hold = Arc::new(AtomicBool::new(false));
        let overtaking = Arc::new(Mutex::default());
        let log = Log {
            published: Arc::clone(&published),
            store: store.clone(),
            hold: Arc::clone(&hold),
            drops_replies: limits.drops_replies,
            kept: Vec::new(),
            overtaking: Arc::clone(&overtaking),
            last,
        }
        .start();
        let (subscribe, request_progress) = if limits.overtakes_watches {
            (log.clone().recipient(), log.clone().recipient())
        } else {
            (store.clone().recipient(), store.clone().recipient())
        };
        let raft_limiter = MailboxLimiter::new("raft-node", limits.propose_capacity);
        let store_limiter = MailboxLimiter::new("store", 64);
        metrics.register_mailbox(Arc::clone(&raft_limiter));
        metrics.register_mailbox(Arc::clone(&store_limiter));
        let keeper = LeaseKeeper::new(
            LeaseKeeperEngine::new(MemberId(0xa), 0),
            LeaseKeeperDeps {
                published: Arc::clone(&published),
                read_index: Mailbox::new(log.clone().recipient(), Arc::clone(&raft_limiter)),
                propose: Mailbox::new(log.clone().recipient(), Arc::clone(&raft_limiter)),
                store: Mailbox::new(store.clone().recipient(), Arc::clone(&store_limiter)),
                to_peers: log.clone().recipient(),
            },
        )
        .start();
        let settings = Config {
            cors: vec!["*".to_owned()], // as in etcd, whose responses these tests expect
            http_workers: 2,
            mailbox_watch: limits.watch_capacity,
            election_timeout: limits.election_timeout,
            max_request_bytes: limits.request_bytes,
            quota_backend_bytes: None,
            request_timeout: Duration::from_secs(2),
            watch_progress_interval: limits.watch_progress_interval,
            ..Config::default()
        };
        let budgets = Budgets::new(
            &published.memory,
            MemoryTable::default(),
            MailboxLimiter::new("large-reads", 100),
        );
        let api = Arc::new(ApiContext {
            raft_node: RaftNodeHandle {
                propose: Mailbox::new(log.clone().recipient(), Arc::clone(&raft_limiter)),
                read_index: Mailbox::new(log.clone().recipient(), raft_limiter),
                transfer: log.recipient(),
            },
            quota: Quota::new(true, HistoryLimit::default()),
            page_cache: Arc::default(),
            history_index: Arc::new(callboard::service::history_index::HistoryIndex::new(16 << 20)),
            store: StoreHandle {
                subscribe: Mailbox::new(subscribe, Arc::clone(&store_limiter)),
                request_progress,
                cancel: store.clone().recipient(),
                lease_expiries: Mailbox::new(store.clone().recipient(), Arc::clone(&store_limiter)),
                relocate_keys: store.clone().recipient(),
                return_memory: store.recipient(),
                defragmenting: tokio::sync::Mutex::default(),
            },
            snapshotter: callboard::actors::snapshotter::SnapshotterHandle::channel(
                MailboxLimiter::new("snapshotter", 1),
            )
            .0,
            leases: Mailbox::new(keeper.recipient(), Arc::clone(&store_limiter)),
            published,
            catalog: callboard::published::SharedCatalog::new("/services/", u64::MAX),
            monitoring: Monitoring {
                metrics,
                grpc: Arc::new(GrpcMetrics::new(&Method::labels(), false)),
                v2_stats: stats,
                certificates: Vec::new(),
                dns: None,
                clients: Arc::default(),
                slow_log: callboard::service::load::SlowLog::default(),
                watchers: Arc::new(callboard::service::watchers::WatcherTable::new(32 << 20)),
                remembered_names: Arc::default(),
                audit: None,
                telemetry: None,
                start_time: NOW,
                cluster_state: tokio::sync::Mutex::default(),
            },
            limits: callboard::service::limits::Limits::new(&settings),
            budgets,
            authenticator: Authenticator::new(Tokens::Simple { ttl: Duration::from_secs(300) }, 4),
            settings,
            shutdown: ShutdownSignal::default(),
            backup: None,
            peer_dialer: callboard::tls::Dialer::with_system_roots(),
        });
        let http = HttpServer::new(Arc::clone(&api)).start();
        let listen = || TcpListener::bind("127.0.0.1:0").expect("a free port");
        let (client, probe) = (listen(), listen());
        let (clients, probes) = (client.local_addr().unwrap(), probe.local_addr().unwrap());
        let start = Start {
            clients: vec![BoundListener::plain(client)],
            http: Vec::new(),
            probes: vec![BoundListener::plain(probe)],
            local: Vec::new(),
        };
        http.send(start).await.expect("an actor").expect("a server");
        Member { api, clients, probes, hold, overtaking, http }
    }

    /// Commits one of these commands just before each of the next proposals and read indexes, as if
    /// another member had been faster.
    pub fn overtake(&self, commands: impl IntoIterator<Item = Command>) {
        self.overtaking.lock().unwrap().extend(commands);
    }

    /// Commits a command directly, without HTTP.
    pub async fn propose(&self, command: Command) {
        let reply = self.api.raft_node.propose.send(Propose(command)).expect("a free permit");
        reply.await.expect("a reply").expect("the command is applied");
    }

    /// Returns the RPCs of a new connection.
    pub fn rpcs(&self) -> RpcHandlers {
        RpcHandlers::new(WorkerContext::new(Arc::clone(&self.api)).open(None))
    }

    pub async fn shut_down(&self) {
        self.http.send(Shutdown).await.expect("an actor");
    }

    /// Waits until there are `count` watchers.
    pub async fn wait_for_watchers(&self, count: u64) {
        let reached = async {
            while self.api.monitoring.v2_stats.watchers.load(Ordering::Relaxed) != count {
                tokio::task::yield_now().await;
            }
        };
        let current = || self.api.monitoring.v2_stats.watchers.load(Ordering::Relaxed);
        let result = tokio::time::timeout(Duration::from_secs(10), reached).await;
        assert!(result.is_ok(), "{} watchers instead of {count}", current());
    }
}

fn apply_permit() -> callboard::actors::mailbox::MailboxPermit {
    MailboxLimiter::new("apply", 1).force_acquire()
}
