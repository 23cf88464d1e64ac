// What the view "Cluster" shows of a member's load. Each series makes a number of two readings of the metrics: `now`, and
// the `changes` in the last `seconds`, which are `null` at the first reading.

import { formatDuration, formatNumber, formatPercent, formatRate, formatSize } from "../../util/format.js";

/** The queues between the actors of a member, and what waits in each. */
const MAILBOXES = {
  "raft-node": "Writes to replicate, and reads that must see all writes",
  "wal-writer": "Entries to write to the log on disk",
  store: "New watches, and requests about leases",
  snapshotter: "Snapshots to save, so that the log can be cut",
  peer: "Messages to other members",
  "peer-inbox": "Messages from other members",
};

/** The classes of requests, whichever API they come by, and when they are done. */
const CLASSES = {
  reads: "Reads that must see all writes, until this member may answer",
  writes: "Changes of keys, until they are applied",
  leases: "Changes of leases, until they are applied",
};

const isAbove = (bad, warning = Infinity) => (value) => (value > bad ? "bad" : value > warning ? "warning" : "");

const value = (metric, only) => ({ format: formatNumber, scaleMin: 4, measure: ({ now }) => now.value(metric, only) });
const rate = (metrics, only) => ({
  format: formatRate,
  scaleMin: 1,
  measure: ({ changes, seconds }) => changes && metrics.reduce((sum, metric) => sum + changes.value(metric, only), 0) / seconds,
});
const time = (metric, only, quantile = 0.99) => ({ format: formatDuration, measure: ({ changes }) => changes?.quantile(metric, quantile, only) });

const FIGURES = [
  { label: "Changes", note: "of keys, in the whole cluster", ...rate(["etcd_mvcc_put_total", "etcd_mvcc_delete_total"]) },
  { label: "Log sync", note: "99th percentile", ...time("etcd_disk_wal_fsync_duration_seconds"), levelOf: isAbove(0.1, 0.01) },
  {
    label: "Entries per sync",
    note: "more under load is good",
    format: (number) => formatNumber(Math.round(number * 10) / 10),
    scaleMin: 2,
    measure: ({ changes }) => changes?.mean("callboard_wal_batch_entries"),
  },
  { label: "CPU", note: "100 % is one core", ...rate(["process_cpu_seconds_total"]), format: formatPercent, scaleMin: 0.1 },
  { label: "Memory", note: "in use", ...value("process_resident_memory_bytes"), format: formatSize },
  { label: "Connections", note: "from clients", ...value("callboard_connections") },
  { label: "Watches", note: "of keys and folders", ...value("etcd_debugging_mvcc_watcher_total") },
  { label: "Watch streams", note: "each has some watches", ...value("etcd_debugging_mvcc_watch_stream_total") },
  {
    label: "Refused",
    note: "beyond a limit",
    ...rate(["callboard_requests_refused_total", "callboard_connections_refused_total", "callboard_responses_refused_total"]),
    levelOf: isAbove(0),
  },
];
const PEERS = { label: "Peer round trip", note: "99th percentile", ...time("etcd_network_peer_round_trip_time_seconds") };

/** Returns the series for a member: some `figures`, and tables with a row of series for each class and mailbox. */
export function seriesOf(now) {
  const rows = (descriptions, metric, label, columns) => {
    const known = now.byLabel(metric, label);
    const names = Object.keys(descriptions).filter((name) => known.has(name));
    return names.map((name) => ({ name, description: descriptions[name], series: columns({ [label]: name }) }));
  };
  const requests = rows(CLASSES, "callboard_request_seconds_count", "class", (only) => ({
    "Per second": rate(["callboard_request_seconds_count"], only),
    Median: time("callboard_request_seconds", only, 0.5),
    "99th percentile": time("callboard_request_seconds", only),
  }));
  const mailboxes = rows(MAILBOXES, "callboard_mailbox_depth", "mailbox", (only) => {
    const capacity = now.value("callboard_mailbox_capacity", only);
    const format = (number) => `${formatNumber(number)} of ${formatNumber(capacity)}`;
    return {
      Waiting: { ...value("callboard_mailbox_depth", only), format, scaleMin: Math.min(capacity, Math.max(capacity / 20, 8)), levelOf: isAbove(capacity * 0.9, capacity / 2) },
      "Time in the queue": time("callboard_mailbox_queue_seconds", only),
      Refused: { ...rate(["callboard_mailbox_rejected_total"], only), levelOf: isAbove(0) },
    };
  });
  for (const { name, series } of [...requests, ...mailboxes]) {
    for (const [column, one] of Object.entries(series)) one.label = `${name}: ${column}`;
  }
  const hasPeers = now.has("etcd_network_peer_round_trip_time_seconds_bucket");
  return { figures: hasPeers ? [...FIGURES, PEERS] : FIGURES, requests, mailboxes };
}

/** Returns the values of all series by label. */
export function measure({ figures, requests, mailboxes }, reading) {
  const all = [...figures, ...[...requests, ...mailboxes].flatMap(({ series }) => Object.values(series))];
  return new Map(all.map(({ label, measure }) => [label, measure(reading) ?? null]));
}

/** Counts requests `[count, failed]` by RPC of v3, and those of v2 and the plain HTTP API by kind. */
export function countKinds(changes) {
  const kinds = new Map();
  const add = (kind, count, isFailed) => {
    const [all, failed] = kinds.get(kind) ?? [0, 0];
    if (count > 0) kinds.set(kind, [all + count, failed + (isFailed ? count : 0)]);
  };
  for (const { labels, value } of changes?.find("grpc_server_handled_total") ?? []) {
    // A client that needs a stream no longer cancels it.
    add(labels.grpc_method, value, !["OK", "Canceled"].includes(labels.grpc_code));
  }
  for (const { labels, value } of changes?.find("callboard_http_v2_requests_total") ?? []) {
    add(`HTTP ${labels.kind}`, value, !labels.code.startsWith("2"));
  }
  return kinds;
}
