//! The member's published state: the applied keyspace, the Raft status and the peer status.
//!
//! Actors write it, and any code can read it without a mailbox. The keyspace and the Raft status
//! need no lock either. The other parts hold theirs only to copy or update a value.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::sync::{Notify, watch};

pub use self::{
    availability::{Availability, Obstacles, Unavailable},
    catalog::{CatalogError, SharedCatalog},
    disk::{DiskStatus, RewritePoint},
    freshness::FreshnessStatus,
    history::HistoryStatus,
    orphans::{Orphan, OrphanStatus},
    sessions::{Sessions, TokenSession},
};

use crate::{
    memory::MemoryStatus,
    storage::{mvcc::State, roster::Roster},
    types::{ClusterId, Index, Leadership, MemberId, Revision, Term, UnixNanos, Version},
    wire::introduction::Acquaintances,
};

mod availability;
mod catalog;
mod disk;
mod freshness;
mod history;
mod orphans;
mod sessions;

/// The identity of this member. Fixed while the process runs.
#[derive(Clone, Debug)]
pub struct MemberIdentity {
    pub cluster_id: ClusterId,
    pub member_id: MemberId,
    /// Its `--name`.
    pub name: String,
}

/// The view of the running member.
#[derive(Debug)]
pub struct PublishedState {
    /// The state after the last applied batch.
    pub state: ArcSwap<State>,
    /// The revision of that state. Wakes tasks that wait for a change.
    pub revision: watch::Sender<Revision>,
    /// The stamp of that state's users and roles
    /// ([`crate::storage::mvcc::auth::AuthState::stamp`]). Wakes streams that must recheck their
    /// clients' permissions.
    pub auth_stamp: watch::Sender<u64>,
    pub raft: RaftStatus,
    /// How current that state is.
    pub freshness: FreshnessStatus,
    /// Whether this member can write to its disk.
    pub disk: DiskStatus,
    pub memory: Arc<MemoryStatus>,
    /// This member's roster, and the peers with a different history.
    pub history: HistoryStatus,
    pub orphans: OrphanStatus,
    /// Inputs of [`Self::availability`].
    pub obstacles: Obstacles,
    /// The status of the other members, as this one sees them.
    pub peers: ArcSwap<BTreeMap<MemberId, Arc<PeerStatus>>>,
    pub peer_port: PeerPortMetrics,
    /// The size of the store within which each member wants the default history to stay.
    store_limits: ArcSwap<BTreeMap<MemberId, u64>>,
    /// The release that each member has last advertised.
    peer_versions: ArcSwap<BTreeMap<MemberId, Version>>,
    /// The users of valid tokens.
    pub sessions: Sessions,
    pub identity: MemberIdentity,
}

impl PublishedState {
    /// Creates the view with this state.
    pub fn new(identity: MemberIdentity, state: State) -> Arc<PublishedState> {
        let history = HistoryStatus::default();
        history.update(|it| *it = Acquaintances::new(identity.member_id, Roster::default()));
        Arc::new(PublishedState {
            revision: watch::Sender::new(state.revision),
            auth_stamp: watch::Sender::new(state.auth().stamp()),
            state: ArcSwap::from_pointee(state),
            raft: RaftStatus::default(),
            freshness: FreshnessStatus::default(),
            disk: DiskStatus::default(),
            memory: Arc::default(),
            history,
            orphans: OrphanStatus::default(),
            obstacles: Obstacles::default(),
            peers: ArcSwap::default(),
            peer_port: PeerPortMetrics::default(),
            store_limits: ArcSwap::default(),
            peer_versions: ArcSwap::default(),
            sessions: Sessions::default(),
            identity,
        })
    }

    /// Records a member's limit for the default history. It applies while that member is
    /// down too, or the member could not load the history when it returns.
    pub fn set_store_limit(&self, member: MemberId, bytes: Option<u64>) {
        self.store_limits.rcu(|limits| {
            let others = limits.iter().filter(|(id, _)| **id != member).map(|(id, it)| (*id, *it));
            others.chain(bytes.map(|bytes| (member, bytes))).collect::<BTreeMap<_, _>>()
        });
    }

    /// Returns the lowest such limit among the current members.
    pub fn store_limit(&self) -> Option<u64> {
        let (limits, state) = (self.store_limits.load(), self.state.load());
        state.members().iter().filter_map(|member| limits.get(&member.id)).min().copied()
    }

    /// Records the release that a member advertises.
    pub fn set_peer_version(&self, member: MemberId, version: Version) {
        self.peer_versions.rcu(|versions| {
            let mut versions = BTreeMap::clone(versions);
            versions.insert(member, version);
            versions
        });
    }

    /// Returns a member's last known release. `None` if it has never connected to this member.
    pub fn peer_version(&self, member: MemberId) -> Option<Version> {
        self.peer_versions.load().get(&member).copied()
    }

    /// Returns whether this member is a replica.
    pub fn is_replica(&self) -> bool {
        self.state.load().membership().is_replica(self.identity.member_id)
    }

    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader_term().is_some()
    }

    /// Returns the current term if this member is its leader.
    pub fn leader_term(&self) -> Option<Term> {
        let Leadership { leader, term } = self.raft.leadership();
        (leader == Some(self.identity.member_id)).then_some(term)
    }
}

/// The Raft status as of the end of `RaftNode`'s last turn.
#[derive(Debug, Default)]
pub struct RaftStatus {
    leadership: ArcSwap<Leadership>,
    /// Highest index known to be committed.
    pub commit: AtomicU64,
    /// The term of the last entry in the log, whether or not that is committed.
    pub last_term: AtomicU64,
    /// The index of that entry.
    pub last_index: AtomicU64,
    /// Highest index applied and published.
    applied: AtomicU64,
    /// Whether RaftNode needs a message when that index advances.
    is_applied_awaited: AtomicBool,
    /// The index of the last membership change in the log, which may not be applied yet.
    pub membership_change: AtomicU64,
    /// The number of leader changes seen.
    pub leader_changes: AtomicU64,
    /// The leader changes that have followed a failure.
    pub unplanned_leader_changes: AtomicU64,
    /// The last term in which this member has known a leader, or 0.
    pub last_leader_term: AtomicU64,
    /// How often the leader appeared to have exited.
    pub leaders_suspected: AtomicU64,
    /// Leadership transfers that this member started because of its disk.
    pub disk_transfers: AtomicU64,
    /// Leadership transfers that this member started because its Store made no progress.
    pub store_transfers: AtomicU64,
    /// Proposals waiting to be applied.
    pub pending: AtomicU64,
    /// Failed proposals.
    pub failed: AtomicU64,
    /// Failed read index requests.
    pub reads_failed: AtomicU64,
    /// Heartbeats to peers that this member, as the leader, sent too late.
    pub late_heartbeats: AtomicU64,
    /// When the current leader took over, as Unix time in nanoseconds.
    pub leader_since: AtomicU64,
    /// Append messages sent to peers (`sendAppendRequestCnt`).
    pub appends_sent: AtomicU64,
    /// Append messages from the leader (`recvAppendRequestCnt`).
    pub appends_received: AtomicU64,
}

#[derive(Debug, Default)]
pub struct PeerPortMetrics {
    /// Connections closed because of the connection limit.
    pub rejected_connections: AtomicU64,
    /// Connections that were closed during the handshake to make room for newer ones.
    pub evicted_handshakes: AtomicU64,
}

/// The upper bounds of the round-trip histogram in seconds, as in etcd.
pub const ROUND_TRIP_BOUNDS: [f64; 16] = [
    0.0001, 0.0002, 0.0004, 0.0008, 0.0016, 0.0032, 0.0064, 0.0128, 0.0256, 0.0512, 0.1024, 0.2048,
    0.4096, 0.8192, 1.6384, 3.2768,
];

/// The status of another member, as this one sees it.
#[derive(Debug, Default)]
pub struct PeerStatus {
    /// When the peer became active, by the steady clock, or 0 while it is not responding.
    pub active_since: AtomicU64,
    /// Whether the peer has opened the stream to itself, because this member cannot reach it.
    pub is_reversed: AtomicBool,
    /// The number of times it stopped responding.
    pub disconnects: AtomicU64,
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    /// Dropped messages and failed connections.
    pub sent_failures: AtomicU64,
    /// Streams from it that ended in an error.
    pub received_failures: AtomicU64,
    /// Round trips, one for each ping.
    round_trips: Mutex<RoundTrips>,
    /// The ticks since a replica had every committed entry, if this member is its leader and knows.
    lag_ticks: Mutex<Option<u64>>,
    /// The progress of the snapshot that this member, as the leader, is sending to the peer.
    snapshot: Mutex<Option<SnapshotProgress>>,
    /// The release that the peer needs, if its last handshake was rejected for an older one.
    required_release: Mutex<Option<Version>>,
    /// Notified when the peer connects to this member, which shows that it is reachable despite any
    /// earlier failures.
    pub has_connected: Notify,
}

/// The progress of a snapshot upload. Both sizes are 0 while the snapshot is being written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// The bytes that have been sent.
    pub sent: u64,
    /// The size of the file in bytes.
    pub size: u64,
}

/// Round-trip time statistics for a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RoundTrips {
    pub count: u64,
    /// The latest round-trip time.
    pub current: Duration,
    /// The minimum round-trip time.
    pub min: Duration,
    /// The maximum round-trip time.
    pub max: Duration,
    /// The sum in seconds.
    pub sum: f64,
    /// The sum of the squares in seconds squared.
    pub sum_of_squares: f64,
    /// The histogram, whose upper bounds are [`ROUND_TRIP_BOUNDS`].
    pub buckets: [u64; ROUND_TRIP_BOUNDS.len()],
}

impl PeerStatus {
    /// Returns the release that the peer must be upgraded to before it can connect.
    pub fn required_release(&self) -> Option<Version> {
        *self.required_release.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_required_release(&self, release: Option<Version>) {
        *self.required_release.lock().unwrap_or_else(PoisonError::into_inner) = release;
    }

    pub fn record_round_trip(&self, took: Duration) {
        let mut trips = self.round_trips.lock().unwrap_or_else(PoisonError::into_inner);
        trips.min = if trips.count == 0 { took } else { trips.min.min(took) };
        trips.max = trips.max.max(took);
        trips.count += 1;
        trips.current = took;
        trips.sum += took.as_secs_f64();
        trips.sum_of_squares += took.as_secs_f64().powi(2);
        let bucket = ROUND_TRIP_BOUNDS.partition_point(|bound| *bound < took.as_secs_f64());
        if let Some(count) = trips.buckets.get_mut(bucket) {
            *count += 1;
        }
    }

    /// Records that the peer is responding.
    pub fn mark_active(&self, now: UnixNanos) {
        let since = &self.active_since;
        // Keep the existing timestamp if the peer was already active.
        _ = since.compare_exchange(0, now.0.max(1), Ordering::AcqRel, Ordering::Acquire);
    }

    /// Records that the peer has stopped responding.
    pub fn mark_inactive(&self) {
        if self.active_since.swap(0, Ordering::AcqRel) != 0 {
            self.disconnects.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records whether the peer needed a snapshot and has not caught up since.
    pub fn set_receiving_snapshot(&self, is_receiving: bool) {
        let mut snapshot = self.snapshot.lock().unwrap_or_else(PoisonError::into_inner);
        *snapshot = is_receiving.then(|| snapshot.unwrap_or_default());
    }

    /// Records the progress of a snapshot upload to the peer.
    pub fn set_snapshot_progress(&self, progress: SnapshotProgress) {
        *self.snapshot.lock().unwrap_or_else(PoisonError::into_inner) = Some(progress);
    }

    /// Returns the progress of the snapshot that the peer is receiving, if there is one.
    pub fn snapshot_progress(&self) -> Option<SnapshotProgress> {
        *self.snapshot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the ticks since a replica had every committed entry.
    pub fn set_lag_ticks(&self, ticks: Option<u64>) {
        *self.lag_ticks.lock().unwrap_or_else(PoisonError::into_inner) = ticks;
    }

    /// Returns the value of [`Self::set_lag_ticks`].
    pub fn lag_ticks(&self) -> Option<u64> {
        *self.lag_ticks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the round trips so far.
    pub fn round_trips(&self) -> RoundTrips {
        *self.round_trips.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the peer became active, as Unix time in nanoseconds, or `None` if it is
    /// inactive.
    pub fn active_since(&self) -> Option<u64> {
        Some(self.active_since.load(Ordering::Acquire)).filter(|&since| since != 0)
    }
}

impl RaftStatus {
    /// Returns the leader together with its term.
    pub fn leadership(&self) -> Leadership {
        **self.leadership.load()
    }

    /// Replaces the leader and term, and returns the previous ones. Only RaftNode may call this.
    pub fn set_leadership(&self, leadership: Leadership) -> Leadership {
        let before = self.leadership();
        if before != leadership {
            self.leadership.store(Arc::new(leadership));
        }
        before
    }

    pub fn term(&self) -> Term {
        self.leadership().term
    }

    /// Returns the highest index that is known to be committed.
    pub fn commit(&self) -> Index {
        Index(self.commit.load(Ordering::Acquire))
    }

    /// Returns the highest applied and published index.
    pub fn applied(&self) -> Index {
        Index(self.applied.load(Ordering::SeqCst))
    }

    /// Advances that index. Returns whether RaftNode awaits that. Only Store may call this.
    pub fn set_applied(&self, index: Index) -> bool {
        self.applied.store(index.0, Ordering::SeqCst);
        self.is_applied_awaited.swap(false, Ordering::SeqCst)
    }

    /// Requests a message for the next applied index. RaftNode must then read the index again: either
    /// it sees a concurrent change, or Store sees the request.
    pub fn await_applied(&self) {
        self.is_applied_awaited.store(true, Ordering::SeqCst);
    }

    /// Returns the leader, if one is known.
    pub fn leader(&self) -> Option<MemberId> {
        self.leadership().leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_are_counted_in_buckets() {
        let peer = PeerStatus::default();
        for micros in [50, 100, 150, 4_000_000] {
            peer.record_round_trip(Duration::from_micros(micros));
        }
        let trips = peer.round_trips();
        assert_eq!((trips.count, trips.buckets[0], trips.buckets[1]), (4, 2, 1));
        assert_eq!(trips.buckets.iter().sum::<u64>(), 3, "one is above the last bound");
    }

    #[test]
    fn a_peer_is_active_since_its_first_response() {
        let peer = PeerStatus::default();
        peer.mark_inactive();
        assert_eq!((peer.active_since(), peer.disconnects.load(Ordering::Relaxed)), (None, 0));
        peer.mark_active(UnixNanos(5));
        peer.mark_active(UnixNanos(9));
        assert_eq!(peer.active_since(), Some(5));
        peer.mark_inactive();
        peer.mark_inactive();
        assert_eq!((peer.active_since(), peer.disconnects.load(Ordering::Relaxed)), (None, 1));
    }
}
