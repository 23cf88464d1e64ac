//! Records the peers that connect, and reports them to members without data.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{task::spawn_blocking, time::timeout};

use super::{PeerResponse, json};
use crate::{
    actors::{mailbox::Mailbox, raft_node::ReadIndex},
    published::PublishedState,
    storage::{disk::DiskError, known_peers::KnownPeers},
    types::{MemberId, Version},
    wire::{
        Hello,
        report::{ClusterView, PeerReport},
    },
};

/// How long a report waits for a quorum to confirm that it is current.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// The peers that have connected to this member.
pub struct PeerRegistry {
    /// The on-disk record. Locked only on the blocking pool.
    pub known: Arc<Mutex<KnownPeers>>,
    /// Makes reports linearizable.
    pub read_index: Mailbox<ReadIndex>,
    /// Called with the version that a connecting peer advertises.
    pub advertised: Box<dyn Fn(MemberId, Version) + Send + Sync>,
}

impl PeerRegistry {
    /// Records a connecting peer. If this fails, its messages must not be processed.
    pub(super) async fn record(
        &self,
        hello: &Hello,
        published: &PublishedState,
    ) -> Result<(), DiskError> {
        let (id, version) = (hello.from, Version::parse(&hello.server_version).unwrap_or_default());
        (self.advertised)(id, version);
        let recorded = self.with_known(move |known| known.record(id, version)).await;
        // The state also serves as evidence, so a full disk does not isolate a member from its
        // cluster.
        if published.state.load().membership().has_published(id) { Ok(()) } else { recorded }
    }

    /// Responds to a member without data.
    pub(super) async fn report(&self, published: &PublishedState) -> PeerResponse {
        let is_linearizable = published.raft.leader().is_some()
            && match self.read_index.send(ReadIndex) {
                Ok(reply) => matches!(timeout(READ_INDEX_TIMEOUT, reply).await, Ok(Ok(Ok(_)))),
                Err(_) => false,
            };
        let connected = self.connected().await.into_iter();
        let (identity, state) = (&published.identity, published.state.load());
        let view = ClusterView::new(identity.cluster_id, identity.member_id, &state, connected);
        json(&PeerReport::Running(ClusterView { is_linearizable, ..view }))
    }

    /// Returns the peers that have ever connected.
    pub(super) async fn connected(&self) -> BTreeSet<MemberId> {
        self.with_known(|known| known.versions().keys().copied().collect()).await
    }

    async fn with_known<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut KnownPeers) -> T + Send + 'static,
    ) -> T {
        let known = Arc::clone(&self.known);
        let work = move || work(&mut known.lock().unwrap_or_else(PoisonError::into_inner));
        match spawn_blocking(work).await {
            Ok(result) => result,
            Err(_) => std::future::pending().await, // the runtime is shutting down
        }
    }
}
