//! Starts the actors of a member, and connects them to each other.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
};

use actix::{Actor as _, Addr};

use super::{
    RunError,
    boot::LockedDir,
    drivers, freshness,
    peering::PeerRuntime,
    stop::{StopReason, StopSignal},
    system,
    threads::ActorThreads,
    timed_disk::TimedDisk,
};
use crate::{
    actors::{
        corruption_check::hasher::StateHasher,
        lease_keeper::{
            actor::{LeaseKeeper, LeaseKeeperDeps},
            engine::LeaseKeeperEngine,
        },
        mailbox::{Mailbox, MailboxLimiter, thread_waker::WakingSender},
        raft_node::{
            StateHashed,
            actor::{RaftNode, RaftNodeDeps},
        },
        snapshotter::{
            SnapshotterHandle,
            actor::Snapshotter,
            driver::SnapshotterDeps,
            engine::{Policy, scrub::ScrubConfig},
        },
        store::{ConnectRaftNode, actor::Store},
        wal_writer::{
            self, Control, WalStatus, actor::WalWriter, driver::WalWriterDeps,
            engine::WalWriterEngine,
        },
    },
    clock::wall_clock,
    config::Config,
    metrics::Metrics,
    published::{PublishedState, TokenSession},
    service::{RaftNodeHandle, StoreHandle},
    storage::{
        logins::TokenEvent,
        recovery::Recovered,
        snapshot::SnapshotDir,
        v2_tree::stats::V2Stats,
        wal::{Wal, WalReader},
    },
    types::Index,
};

/// The addresses of the running actors.
pub(super) struct Actors {
    pub(super) raft_node: Addr<RaftNode>,
    pub(super) raft_limiter: Arc<MailboxLimiter>,
    pub(super) store: Addr<Store>,
    pub(super) store_limiter: Arc<MailboxLimiter>,
    pub(super) snapshotter: SnapshotterHandle,
    pub(super) wal_writer: WakingSender<Control>,
    /// The threads of Snapshotter and WalWriter.
    pub(super) threads: [JoinHandle<()>; 2],
}

impl Actors {
    pub(super) fn raft_node_handle(&self) -> RaftNodeHandle {
        let Actors { raft_node, raft_limiter, .. } = self;
        RaftNodeHandle {
            propose: Mailbox::new(raft_node.clone().recipient(), Arc::clone(raft_limiter)),
            read_index: Mailbox::new(raft_node.clone().recipient(), Arc::clone(raft_limiter)),
            transfer: raft_node.clone().recipient(),
        }
    }

    pub(super) fn store_handle(&self) -> StoreHandle {
        let Actors { store, store_limiter, .. } = self;
        StoreHandle {
            subscribe: Mailbox::new(store.clone().recipient(), Arc::clone(store_limiter)),
            request_progress: store.clone().recipient(),
            cancel: store.clone().recipient(),
            lease_expiries: Mailbox::new(store.clone().recipient(), Arc::clone(store_limiter)),
            relocate_keys: store.clone().recipient(),
            return_memory: store.clone().recipient(),
            defragmenting: tokio::sync::Mutex::default(),
        }
    }
}

/// The dependencies that the actors share.
pub(super) struct Wiring<'a> {
    pub(super) config: &'a Config,
    pub(super) locked: &'a LockedDir,
    pub(super) published: &'a Arc<PublishedState>,
    pub(super) stats: &'a Arc<V2Stats>,
    pub(super) metrics: &'a Arc<Metrics>,
    pub(super) stop: &'a StopSignal,
    pub(super) threads: &'a ActorThreads,
}

impl Wiring<'_> {
    /// Starts Store, RaftNode, WalWriter and Snapshotter from the recovered state.
    pub(super) fn start_actors(
        &self,
        mut recovered: Recovered,
        wal: Wal,
        snapshots: SnapshotDir,
        peering: &PeerRuntime,
    ) -> Result<Actors, RunError> {
        let Wiring { config, published, metrics, .. } = *self;
        let raft_limiter = self.limiter("raft-node", config.mailbox_raft_node);
        let wal_limiter = self.limiter("wal-writer", config.mailbox_wal_writer);
        let apply_limiter = self.limiter("apply", config.mailbox_apply);
        let store_limiter = self.limiter("store", config.mailbox_store);
        let (snapshotter, commands) =
            SnapshotterHandle::channel(self.limiter("snapshotter", config.mailbox_snapshotter));
        let (append, wal_writer, wal_inbox) = wal_writer::actor::channels();
        let snapshot_index = recovered.snapshot.as_ref().map_or(Index(0), |meta| meta.index);
        let status = Arc::new(WalStatus::default());
        status.snapshot_index.store(snapshot_index.0, Ordering::Release);

        published.sessions.snapshot_loaded(snapshot_index, &published.state.load());
        for event in recovered.logins.drain(..) {
            match event {
                TokenEvent::Login { token, user, auth_revision, time } => {
                    let session = TokenSession { user: user.into(), auth_revision };
                    published.sessions.add(token, session, time);
                }
                TokenEvent::Revocation(token) => published.sessions.revoke(token),
            }
        }
        let store_driver = drivers::store_driver(config, published, self.stats, metrics);
        let freshness = freshness::start(config, self.locked, published);
        let raft_driver = drivers::raft_driver(
            config,
            recovered,
            published,
            [wal_limiter, apply_limiter],
            Arc::clone(&status),
            freshness,
        )?;
        let store = Store::start_in_arbiter(&self.threads.store.handle(), move |_| {
            Store::new(store_driver)
        });
        let stop = self.stop.clone();
        let deps = RaftNodeDeps {
            store: store.clone(),
            wal_writer: append,
            network: Box::new(peering.peers(stop.clone())),
            snapshotter: snapshotter.clone(),
            wal_reader: WalReader::new(self.locked.shared_disk(), self.locked.dir.wal().to_owned()),
            removed: Box::new(move || stop.trigger(StopReason::Removed)),
        };
        let raft_node = RaftNode::start_in_arbiter(&self.threads.raft_node.handle(), |_| {
            RaftNode::new(raft_driver, deps)
        });
        peering.connect_raft_node(raft_node.clone());
        connect_store(&store, raft_node.clone());

        let engine = WalWriterEngine::new(wal, snapshot_index);
        let deps = WalWriterDeps { status: Arc::clone(&status), metrics: Arc::clone(metrics) };
        let wal_thread = WalWriter::new(engine, wal_inbox, deps, raft_node.clone().recipient())
            .start()
            .map_err(system("starting the WAL writer"))?;
        let deps = self.snapshotter_deps(snapshots, status, wal_writer.clone());
        let snapshot_thread = Snapshotter::new(deps, commands, raft_node.clone().recipient())
            .start()
            .map_err(system("starting the snapshotter"))?;
        let threads = [snapshot_thread, wal_thread];
        Ok(Actors {
            raft_node,
            raft_limiter,
            store,
            store_limiter,
            snapshotter,
            wal_writer,
            threads,
        })
    }

    pub(super) fn start_lease_keeper(&self, actors: &Actors) -> Addr<LeaseKeeper> {
        let RaftNodeHandle { propose, read_index, .. } = actors.raft_node_handle();
        let deps = LeaseKeeperDeps {
            published: Arc::clone(self.published),
            read_index,
            propose,
            store: Mailbox::new(
                actors.store.clone().recipient(),
                Arc::clone(&actors.store_limiter),
            ),
            to_peers: actors.raft_node.clone().recipient(),
        };
        let engine = LeaseKeeperEngine::new(self.published.identity.member_id, wall_clock().0);
        LeaseKeeper::start_in_arbiter(&self.threads.raft_node.handle(), |_| {
            LeaseKeeper::new(engine, deps)
        })
    }

    fn limiter(&self, name: &'static str, capacity: usize) -> Arc<MailboxLimiter> {
        let limiter = MailboxLimiter::new(name, capacity);
        self.metrics.register_mailbox(Arc::clone(&limiter));
        limiter
    }

    fn snapshotter_deps(
        &self,
        dir: SnapshotDir,
        wal: Arc<WalStatus>,
        wal_writer: WakingSender<Control>,
    ) -> SnapshotterDeps {
        let config = self.config;
        SnapshotterDeps {
            disk: TimedDisk::for_snapshots(&self.locked.shared_disk(), self.metrics),
            dir,
            keep: config.max_snapshots,
            policy: Policy {
                ratio_percent: config.snapshot_wal_ratio_percent,
                bytes_min: config.snapshot_wal_bytes_min,
                entries: config.snapshot_count,
            },
            scrub: ScrubConfig {
                interval: config.scrub_interval,
                wal_dir: self.locked.dir.wal().to_owned(),
            },
            published: Arc::clone(self.published),
            wal,
            wal_writer,
            metrics: Arc::clone(self.metrics),
        }
    }
}

fn connect_store(store: &Addr<Store>, raft_node: Addr<RaftNode>) {
    store.do_send(ConnectRaftNode {
        applied: raft_node.clone().recipient(),
        propose: raft_node.clone().recipient(),
        digester: StateHasher::new(move |index, hash| {
            raft_node.do_send(StateHashed { index, hash });
        }),
    });
}
