//! Checks and records the peers that connect, and reports them to members without data.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::Duration,
};

use hyper::HeaderMap;
use tokio::time::{sleep, timeout};

use super::{PeerResponse, json};
use crate::{
    actors::{background::spawn_blocking, mailbox::Mailbox, raft_node::ReadIndex},
    published::PublishedState,
    startup::eligibility::is_lone_founder,
    storage::{
        disk::DiskError,
        known_peers::KnownPeers,
        roster::{Caller, HistoryStage, Roster},
    },
    tls::PeerAddress,
    types::{Index, MemberId, Version},
    wire::{
        Hello, HelloError,
        hello::{NAME, PROTOCOL},
        introduction::Kinship,
        orphan::is_orphan,
        report::{ClusterView, PeerReport},
    },
};

/// How long a report waits for a quorum to confirm that it is current.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a member that has founded a cluster alone gives way to another that calls it.
const PROVISIONAL_PERIOD: Duration = Duration::from_hours(1);

/// The peers that have connected to this member.
pub struct PeerRegistry {
    /// The on-disk record. Locked only on the blocking pool.
    pub known: Arc<Mutex<KnownPeers>>,
    /// Makes reports linearizable.
    pub read_index: Mailbox<ReadIndex>,
    /// Called with the version that a connecting peer advertises.
    pub advertised: Box<dyn Fn(MemberId, Version) + Send + Sync>,
    /// Stops serving, because this member's history is superseded. The argument is the result of
    /// storing that fact.
    pub superseded: Box<dyn Fn(Result<(), DiskError>) + Send + Sync>,
}

impl PeerRegistry {
    /// Rejects a caller that has a different history. This precedes the other checks, because the two
    /// may disagree about who is a member.
    pub(super) async fn check_history(
        &self,
        hello: &Hello,
        headers: &HeaderMap,
        published: &PublishedState,
    ) -> Result<(), HelloError> {
        let (identity, from) = (&published.identity, hello.from);
        let (cluster, own) = (identity.cluster_id, identity.member_id);
        let membership = Arc::clone(published.state.load().membership());
        let [host, name] = ["host", NAME].map(|header| headers.get(header)?.to_str().ok());
        let is_own_cluster = hello.cluster == cluster;
        // The only voter may have lost the data of a cluster that still lists its peer URL.
        let is_listed_elsewhere = || {
            let urls = membership.member(own).into_iter().flat_map(|it| &it.peer_urls);
            let mut addresses = urls.filter_map(|url| PeerAddress::parse(url));
            membership.voters().eq([own]) && addresses.any(|it| Some(&*it.host_header()) == host)
        };
        let kinship = match is_own_cluster {
            _ if hello.protocol != PROTOCOL => Kinship::Same,
            true if from != own => published.compare_history(from, &hello.introduction),
            false if is_listed_elsewhere() => Kinship::Different,
            _ => Kinship::Same,
        };
        if membership.is_replica(from) {
            let history = self.with_known(|known| known.history().clone()).await;
            if is_orphan(hello, kinship, (cluster, own), &membership, &history) {
                published.orphans.record(from, name, &hello.peer_urls);
                return Err(HelloError::Orphan);
            }
        }
        match kinship {
            Kinship::Same => return Ok(()),
            Kinship::Unknown => return Err(HelloError::Starting),
            Kinship::Different => {}
        }
        let store = hello.introduction.store;
        published.report_conflict(from, store);
        let caller = Caller { member: from, peer_urls: hello.peer_urls.clone(), store };
        let stored = self.with_known(move |known| {
            (!membership.has_listed(from)
                && is_lone_founder(known.history(), cluster, own, &membership))
            .then(|| known.set_stage(HistoryStage::Superseded(caller)))
        });
        if let Some(stored) = stored.await {
            (self.superseded)(stored);
        }
        Err(if is_own_cluster {
            HelloError::DifferentHistory
        } else {
            HelloError::WrongCluster { own: cluster, theirs: hello.cluster }
        })
    }

    /// Records a connecting peer. If this fails, its messages must not be processed.
    pub(super) async fn record(
        &self,
        hello: &Hello,
        published: &PublishedState,
    ) -> Result<(), HelloError> {
        let (id, version) = (hello.from, Version::parse(&hello.server_version).unwrap_or_default());

        (self.advertised)(id, version);
        let recorded = self.with_known(move |known| known.record(id, version)).await;
        check_recorded(recorded, id, published)
    }

    /// Publishes and stores a peer's memory limit.
    pub(super) async fn record_memory(&self, hello: &Hello, published: &PublishedState) {
        let (id, bytes) = (hello.from, hello.memory_bytes);
        published.memory.set_limit(id, bytes);
        // On a full disk, the limit still applies until this member restarts.
        _ = self.with_known(move |known| known.record_memory(id, bytes)).await;
    }

    /// Merges and stores a peer's roster. If this fails, its messages must not be processed.
    pub(super) async fn record_roster(
        &self,
        peer: MemberId,
        theirs: &Roster,
        published: &PublishedState,
    ) -> Result<(), HelloError> {
        published.history.learn(peer, theirs).map_err(|_| HelloError::DifferentHistory)?;
        let roster = published.history.roster();
        let recorded = self.with_known(move |known| known.record_roster(&roster)).await;
        check_recorded(recorded, peer, published)
    }

    /// Stores the fingerprints as they change, forgets removed peers, and ends a founder's provisional
    /// period. Never returns.
    pub async fn maintain(&self, published: &PublishedState) {
        let fingerprints = async {
            loop {
                let current = published.history.changed_fingerprints().await;
                // On a full disk, the WAL still has them.
                _ = self.with_known(move |known| known.record_fingerprints(&current)).await;
            }
        };
        let provisional_period = async {
            sleep(PROVISIONAL_PERIOD).await;
            while self.with_known(KnownPeers::end_provisional_period).await.is_err() {
                sleep(Duration::from_mins(1)).await; // the disk may be full
            }
        };
        let removals = async {
            let mut saved = published.disk.saved_membership.subscribe();
            loop {
                let membership = Arc::clone(&saved.borrow_and_update());
                let forget = move |known: &mut KnownPeers| known.forget(membership.removed());
                if let Err(error) = self.with_known(forget).await {
                    tracing::debug!(%error, "cannot delete the record of a removed member");
                }
                _ = saved.changed().await; // `published` has the sender
            }
        };
        tokio::join!(fingerprints, removals, provisional_period);
    }

    /// Responds to a member without data.
    pub(super) async fn report(&self, published: &PublishedState) -> PeerResponse {
        let is_linearizable = published.raft.leader().is_some()
            && match self.read_index.send_exempt(ReadIndex) {
                Ok(reply) => matches!(timeout(READ_INDEX_TIMEOUT, reply).await, Ok(Ok(Ok(_)))),
                Err(_) => false,
            };
        let connected = self.connected().await.into_iter();
        let (identity, state) = (&published.identity, published.state.load());
        let last_change = Index(published.raft.membership_change.load(Ordering::Acquire));
        let (cluster, own, roster) =
            (identity.cluster_id, identity.member_id, published.history.roster());
        let view = ClusterView::new(cluster, own, &state, connected, roster, last_change);
        json(&PeerReport::Running(ClusterView { is_linearizable, ..view }))
    }

    /// Returns the peers that have ever connected. Removed ones may be missing.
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

/// Excuses a failure to record a peer that has published itself. The state serves as evidence too,
/// so a full disk does not isolate a member from its cluster.
fn check_recorded(
    recorded: Result<(), DiskError>,
    peer: MemberId,
    published: &PublishedState,
) -> Result<(), HelloError> {
    match recorded {
        Err(error) if !published.state.load().membership().has_published(peer) => {
            if error.is_no_space() {
                published.obstacles.record_no_space();
            }
            Err(HelloError::NotRecorded(error.to_string()))
        }
        _ => Ok(()),
    }
}
