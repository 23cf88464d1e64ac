//! Metrics for connections between members.

use std::sync::atomic::Ordering;

use super::text::PrometheusText;
use crate::{
    published::{PeerPortMetrics, PeerStatus, PublishedState, ROUND_TRIP_BOUNDS, SnapshotProgress},
    storage::roster::StoreSummary,
    types::MemberId,
};

/// Writes per-peer metrics. Like etcd, writes nothing if there are no peers.
pub fn write(page: &mut PrometheusText, published: &PublishedState) {
    type Read = fn(&PeerStatus) -> u64;
    type ReadProgress = fn(SnapshotProgress) -> u64;
    let peers = published.peers.load();
    if peers.is_empty() {
        return;
    }
    let families: [(&str, &str, &str, &str, Read); 7] = [
        (
            "etcd_network_peer_sent_bytes_total",
            "The total number of bytes sent to peers.",
            "counter",
            "To",
            |peer| peer.sent_bytes.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_peer_received_bytes_total",
            "The total number of bytes received from peers.",
            "counter",
            "From",
            |peer| peer.received_bytes.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_peer_sent_failures_total",
            "The total number of send failures from peers.",
            "counter",
            "To",
            |peer| peer.sent_failures.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_peer_received_failures_total",
            "The total number of receive failures from peers.",
            "counter",
            "From",
            |peer| peer.received_failures.load(Ordering::Relaxed),
        ),
        (
            "etcd_network_active_peers",
            "The current number of active peer connections.",
            "gauge",
            "Remote",
            |peer| u64::from(peer.active_since().is_some()),
        ),
        (
            "callboard_peer_stream_reversed",
            "1 while a peer cannot be reached, and receives on a stream that it has opened.",
            "gauge",
            "Remote",
            |peer| u64::from(peer.is_reversed.load(Ordering::Relaxed)),
        ),
        (
            "etcd_network_disconnected_peers_total",
            "The total number of disconnected peers.",
            "counter",
            "Remote",
            |peer| peer.disconnects.load(Ordering::Relaxed),
        ),
    ];
    let local = published.identity.member_id;
    for (name, help, kind, label, value) in families {
        page.head(name, help, kind);
        let local = if label == "Remote" { format!("Local=\"{local:x}\",") } else { String::new() };
        for (id, peer) in peers.iter() {
            page.line(format_args!("{name}{{{local}{label}=\"{id:x}\"}} {}", value(peer)));
        }
    }
    let gauges: [(&str, &str, ReadProgress); 2] = [
        (
            "callboard_peer_snapshot_size_bytes",
            "The size of the snapshot that a peer is receiving; 0 while it is being written.",
            |progress| progress.size,
        ),
        (
            "callboard_peer_snapshot_sent_bytes",
            "The bytes of the snapshot that have been sent to a peer.",
            |progress| progress.sent,
        ),
    ];
    let uploads = peers.iter().filter_map(|(id, peer)| Some((id, peer.snapshot_progress()?)));
    let uploads: Vec<_> = uploads.collect();
    for (name, help, value) in gauges {
        page.head(name, help, "gauge");
        for &(id, progress) in &uploads {
            page.line(format_args!("{name}{{To=\"{id:x}\"}} {}", value(progress)));
        }
    }
    let name = "etcd_network_peer_round_trip_time_seconds";
    page.head(name, "Round-Trip-Time histogram between peers", "histogram");
    for (id, peer) in peers.iter() {
        let trips = peer.round_trips();
        let mut below = 0;
        for (bound, count_here) in ROUND_TRIP_BOUNDS.iter().zip(&trips.buckets) {
            below += count_here;
            page.line(format_args!("{name}_bucket{{To=\"{id:x}\",le=\"{bound}\"}} {below}"));
        }
        let (sum, count) = (trips.sum, trips.count);
        page.line(format_args!("{name}_bucket{{To=\"{id:x}\",le=\"+Inf\"}} {count}"));
        page.line(format_args!("{name}_sum{{To=\"{id:x}\"}} {sum}"));
        page.line(format_args!("{name}_count{{To=\"{id:x}\"}} {count}"));
    }
}

pub fn write_port(page: &mut PrometheusText, metrics: &PeerPortMetrics) {
    let name = "callboard_peer_connections_refused_total";
    let help = "Peer connections rejected because of a limit.";
    page.head(name, help, "counter");
    for (limit, value) in
        [("places", &metrics.rejected_connections), ("handshakes", &metrics.evicted_handshakes)]
    {
        page.labelled(name, "beyond", limit, value.load(Ordering::Relaxed));
    }
}

/// Returns the metrics for the peers that have a different history.
pub fn history_conflicts(conflicts: &[(MemberId, StoreSummary)]) -> String {
    type Read = fn(StoreSummary) -> u64;
    let mut page = PrometheusText(String::new());
    let help = "The number of peers that have a different history under the same cluster ID.";
    page.gauge("callboard_history_conflicts", help, conflicts.len() as u64);
    let gauges: [(&str, &str, Read); 2] = [
        (
            "callboard_history_conflict_revision",
            "The revision of a peer that has a different history; 0 if it is unknown.",
            |store| store.revision.0,
        ),
        (
            "callboard_history_conflict_keys",
            "The number of keys of a peer that has a different history.",
            |store| store.keys,
        ),
    ];
    for (name, help, value) in gauges.into_iter().filter(|_| !conflicts.is_empty()) {
        page.head(name, help, "gauge");
        for &(id, store) in conflicts {
            page.labelled(name, "Remote", &format!("{id:x}"), value(store));
        }
    }
    page.0
}
