//! Starts LeaseKeeper, which handles the lease requests of the APIs and of other members.

use std::sync::Arc;

use actix::{Actor as _, Addr, Arbiter};

use crate::{
    actors::{
        lease_keeper::{
            actor::{LeaseKeeper, LeaseKeeperDeps},
            engine::LeaseKeeperEngine,
        },
        mailbox::{Mailbox, MailboxLimiter},
        raft_node::actor::RaftNode,
        store::actor::Store,
    },
    clock::wall_clock,
    published::PublishedState,
};

/// The actors that LeaseKeeper sends messages to, with the limiters of their mailboxes.
pub(super) struct LeaseKeeperBuilder<'a> {
    pub(super) published: &'a Arc<PublishedState>,
    pub(super) raft_node: &'a Addr<RaftNode>,
    pub(super) raft_limiter: &'a Arc<MailboxLimiter>,
    pub(super) store: &'a Addr<Store>,
    pub(super) store_limiter: &'a Arc<MailboxLimiter>,
}

impl LeaseKeeperBuilder<'_> {
    /// Starts LeaseKeeper. `arbiter` is the one that runs RaftNode and Store, because every lease
    /// request needs one of them.
    pub(super) fn start(self, arbiter: &Arbiter) -> Addr<LeaseKeeper> {
        let LeaseKeeperBuilder { published, raft_node, raft_limiter, store, store_limiter } = self;
        let deps = LeaseKeeperDeps {
            published: Arc::clone(published),
            read_index: Mailbox::new(raft_node.clone().recipient(), Arc::clone(raft_limiter)),
            propose: Mailbox::new(raft_node.clone().recipient(), Arc::clone(raft_limiter)),
            store: Mailbox::new(store.clone().recipient(), Arc::clone(store_limiter)),
            to_peers: raft_node.clone().recipient(),
        };
        let engine = LeaseKeeperEngine::new(published.identity.member_id, wall_clock().0);
        LeaseKeeper::start_in_arbiter(&arbiter.handle(), move |_| LeaseKeeper::new(engine, deps))
    }
}
