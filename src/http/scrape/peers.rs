//! Metrics for connections between members.

use std::{sync::atomic::Ordering, time::Duration};

use callboard_common::metric_names;

use super::load;
use crate::{
    clock::moment,
    metrics::{
        Kind::{Counter, Gauge, Histogram},
        Page,
    },
    published::{PeerPortMetrics, PeerStatus, PublishedState, ROUND_TRIP_BOUNDS},
    storage::roster::StoreSummary,
    types::MemberId,
};

/// Writes per-peer metrics. Like etcd, writes nothing if there are no peers.
pub fn write(page: &mut Page, published: &PublishedState) {
    let peers = published.peers.load();
    if peers.is_empty() {
        return;
    }
    let peers: Vec<_> = peers.iter().map(|(id, peer)| (format!("{id:x}"), peer)).collect();
    let each = |read: fn(&PeerStatus) -> u64| peers.iter().map(move |(id, it)| (&id[..], read(it)));
    let help = "The total number of bytes sent to peers.";
    page.family(Counter, "etcd_network_peer_sent_bytes_total", help)
        .by("To", each(|peer| load(&peer.sent_bytes)));
    let help = "The total number of bytes received from peers.";
    page.family(Counter, metric_names::ETCD_NETWORK_PEER_RECEIVED_BYTES_TOTAL, help)
        .by("From", each(|peer| load(&peer.received_bytes)));
    let help = "The total number of send failures from peers.";
    page.family(Counter, "etcd_network_peer_sent_failures_total", help)
        .by("To", each(|peer| load(&peer.sent_failures)));
    let help = "The total number of receive failures from peers.";
    page.family(Counter, "etcd_network_peer_received_failures_total", help)
        .by("From", each(|peer| load(&peer.received_failures)));

    let local = format!("{:x}", published.identity.member_id);
    let mut of_links = |kind, name, help, read| {
        let mut family = page.family(kind, name, help);
        for (id, value) in each(read) {
            family.sample(&[("Local", &local), ("Remote", id)], value);
        }
    };
    let help = "The current number of active peer connections.";
    of_links(Gauge, metric_names::ETCD_NETWORK_ACTIVE_PEERS, help, |peer| {
        peer.active_since().is_some().into()
    });
    let help = "1 while a peer cannot be reached, and receives on a stream that it has opened.";
    of_links(Gauge, metric_names::PEER_STREAM_REVERSED, help, |peer| {
        peer.is_reversed.load(Ordering::Relaxed).into()
    });
    let help = "The total number of disconnected peers.";
    of_links(Counter, "etcd_network_disconnected_peers_total", help, |it| load(&it.disconnects));

    let help = "1 for each peer that is rejected until it is upgraded to this release.";
    let mut family = page.family(Gauge, metric_names::PEER_REQUIRED_RELEASE, help);
    for (id, release) in peers.iter().filter_map(|(id, it)| Some((id, it.required_release()?))) {
        family.sample(&[("Remote", id), ("release", &release.to_string())], 1);
    }

    let uploads = peers.iter().filter_map(|(id, peer)| Some((&id[..], peer.snapshot_progress()?)));
    let uploads: Vec<_> = uploads.collect();
    let help = "The size of the snapshot that a peer is receiving; 0 while it is being written.";
    page.family(Gauge, metric_names::PEER_SNAPSHOT_SIZE_BYTES, help)
        .by("To", uploads.iter().map(|&(id, progress)| (id, progress.size)));
    let help = "The bytes of the snapshot that have been sent to a peer.";
    page.family(Gauge, metric_names::PEER_SNAPSHOT_SENT_BYTES, help)
        .by("To", uploads.iter().map(|&(id, progress)| (id, progress.sent)));
    let help = "Round-Trip-Time histogram between peers";
    let mut family =
        page.family(Histogram, metric_names::ETCD_NETWORK_PEER_ROUND_TRIP_TIME_SECONDS, help);
    for (id, peer) in &peers {
        let trips = peer.round_trips();
        let buckets = ROUND_TRIP_BOUNDS.into_iter().zip(trips.buckets);
        family.histogram(&[("To", id)], buckets, trips.sum, trips.count);
    }
}

/// Writes the lag of each replica on the leader, and its own on a replica. An unknown lag is infinite.
pub fn write_replicas(page: &mut Page, published: &PublishedState, tick: Duration) {
    let (state, peers) = (published.state.load(), published.peers.load());
    if published.is_replica() {
        let age = published.freshness.get().confirmation.map(|it| it.age(moment()).as_secs_f64());
        let help = "On a replica, the time since it last confirmed that its data was current; infinite if unknown.";
        page.family(Gauge, metric_names::REPLICA_DATA_AGE_SECONDS, help)
            .float(&[], age.unwrap_or(f64::INFINITY));
    }
    if !published.is_leader() || state.membership().replicas().next().is_none() {
        return;
    }
    let help = "On the leader, the time since a replica had every committed write; infinite if it has not had them since the election.";
    let mut family = page.family(Gauge, metric_names::REPLICA_LAG_SECONDS, help);
    for replica in state.members().iter().filter(|member| member.is_replica()) {
        let ticks = peers.get(&replica.id).and_then(|peer| peer.lag_ticks());
        let seconds = ticks.map(|ticks| tick.saturating_mul(ticks as u32).as_secs_f64());
        let labels = [("Remote", &format!("{:x}", replica.id)[..]), ("name", &replica.name)];
        family.float(&labels, seconds.unwrap_or(f64::INFINITY));
    }
}

/// Writes the replicas that call this member, although a restore or a recovery has left them out.
pub fn write_orphans(page: &mut Page, published: &PublishedState) {
    let orphans = published.orphans.list(published.state.load().membership());
    let help = "1 for each replica that a restore or force-new-cluster has left out, and that still serves its old data.";
    let mut family = page.family(Gauge, metric_names::ORPHANED_REPLICA, help);
    for (id, orphan) in orphans {
        let (id, urls) = (format!("{id:x}"), orphan.peer_urls.join(","));
        family.sample(&[("Remote", &id), ("name", &orphan.name), ("peer_urls", &urls)], 1);
    }
}

pub fn write_port(page: &mut Page, metrics: &PeerPortMetrics) {
    let help = "Peer connections rejected because of a limit.";
    let mut family = page.family(Counter, "callboard_peer_connections_refused_total", help);
    family.sample(&[("beyond", "places")], load(&metrics.rejected_connections));
    family.sample(&[("beyond", "handshakes")], load(&metrics.evicted_handshakes));
}

/// Writes how the cluster's history began, which members learn from their peers.
pub fn write_origin(page: &mut Page, published: &PublishedState) {
    let is_adopted = published.history.update(|known| known.roster().adopted_at().is_some());
    let help = "1 if the cluster began by adopting etcd's data directories.";
    page.gauge(metric_names::CLUSTER_ADOPTED, help, u64::from(is_adopted));
}

/// Writes the metrics for the peers that have a different history.
pub fn write_conflicts(page: &mut Page, conflicts: &[(MemberId, StoreSummary)]) {
    let help = "The number of peers that have a different history under the same cluster ID.";
    page.gauge("callboard_history_conflicts", help, conflicts.len() as u64);
    if conflicts.is_empty() {
        return;
    }
    let peers: Vec<_> = conflicts.iter().map(|(id, store)| (format!("{id:x}"), store)).collect();
    let help = "The revision of a peer that has a different history; 0 if it is unknown.";
    page.family(Gauge, metric_names::HISTORY_CONFLICT_REVISION, help)
        .by("Remote", peers.iter().map(|(id, store)| (&id[..], store.revision.0)));
    let help = "The number of keys of a peer that has a different history.";
    page.family(Gauge, metric_names::HISTORY_CONFLICT_KEYS, help)
        .by("Remote", peers.iter().map(|(id, store)| (&id[..], store.keys)));
}
