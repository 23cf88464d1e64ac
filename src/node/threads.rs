//! Starts the threads of the actix actors, under the names that profiles show.

use std::time::Duration;

use actix::Arbiter;
use callboard_common::platform;

use crate::actors::{background, mailbox::busy_poll};

/// How often a thread [releases its empty pages](background::release_pages).
const RELEASE_INTERVAL: Duration = Duration::from_secs(10);

/// The threads of the actors that make a write, and of the tasks that watch their memory.
pub(super) struct ActorThreads {
    /// Also runs LeaseKeeper. Nothing on it takes time in proportion to the data.
    pub(super) raft_node: Arbiter,
    /// Also loads the state. A busy Store never yields, so no task may share its thread.
    pub(super) store: Arbiter,
    /// Runs the memory monitor and the quota guard.
    pub(super) memory: Arbiter,
}

impl ActorThreads {
    pub(super) fn start(busy_poll_time: Duration) -> ActorThreads {
        let raft_node = named("raft-node");
        raft_node.spawn_fn(move || busy_poll::start(busy_poll_time));
        ActorThreads { raft_node, store: named("store"), memory: named("memory") }
    }

    pub(super) fn stop(&self) {
        self.memory.stop();
        self.raft_node.stop();
        self.store.stop();
    }
}

/// Starts a thread for actors and tasks.
pub(super) fn named(name: &'static str) -> Arbiter {
    let arbiter = Arbiter::new();
    arbiter.spawn_fn(move || platform::set_thread_name(name));
    arbiter.spawn(async {
        loop {
            tokio::time::sleep(RELEASE_INTERVAL).await;
            background::release_pages();
        }
    });
    arbiter
}
