//! Metrics for connections between members.

use std::sync::atomic::Ordering;

use super::load;
use crate::{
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
    page.family(Counter, "etcd_network_peer_received_bytes_total", help)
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
    of_links(Gauge, "etcd_network_active_peers", help, |peer| peer.active_since().is_some().into());
    let help = "1 while a peer cannot be reached, and receives on a stream that it has opened.";
    of_links(Gauge, "callboard_peer_stream_reversed", help, |peer| {
        peer.is_reversed.load(Ordering::Relaxed).into()
    });
    let help = "The total number of disconnected peers.";
    of_links(Counter, "etcd_network_disconnected_peers_total", help, |it| load(&it.disconnects));

    let uploads = peers.iter().filter_map(|(id, peer)| Some((&id[..], peer.snapshot_progress()?)));
    let uploads: Vec<_> = uploads.collect();
    let help = "The size of the snapshot that a peer is receiving; 0 while it is being written.";
    page.family(Gauge, "callboard_peer_snapshot_size_bytes", help)
        .by("To", uploads.iter().map(|&(id, progress)| (id, progress.size)));
    let help = "The bytes of the snapshot that have been sent to a peer.";
    page.family(Gauge, "callboard_peer_snapshot_sent_bytes", help)
        .by("To", uploads.iter().map(|&(id, progress)| (id, progress.sent)));
    let help = "Round-Trip-Time histogram between peers";
    let mut family = page.family(Histogram, "etcd_network_peer_round_trip_time_seconds", help);
    for (id, peer) in &peers {
        let trips = peer.round_trips();
        let buckets = ROUND_TRIP_BOUNDS.into_iter().zip(trips.buckets);
        family.histogram(&[("To", id)], buckets, trips.sum, trips.count);
    }
}

pub fn write_port(page: &mut Page, metrics: &PeerPortMetrics) {
    let help = "Peer connections rejected because of a limit.";
    let mut family = page.family(Counter, "callboard_peer_connections_refused_total", help);
    family.sample(&[("beyond", "places")], load(&metrics.rejected_connections));
    family.sample(&[("beyond", "handshakes")], load(&metrics.evicted_handshakes));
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
    page.family(Gauge, "callboard_history_conflict_revision", help)
        .by("Remote", peers.iter().map(|(id, store)| (&id[..], store.revision.0)));
    let help = "The number of keys of a peer that has a different history.";
    page.family(Gauge, "callboard_history_conflict_keys", help)
        .by("Remote", peers.iter().map(|(id, store)| (&id[..], store.keys)));
}
