// Defines the time series that the Cluster view graphs. Each series computes a number from the
// latest scrape, `now`, and from `delta`, the change over the last `seconds`. `delta` is `null` on
// the first scrape.

import {
  formatDuration,
  formatNumber,
  formatPercent,
  formatRate,
  formatSize,
} from "../../util/format.js";
import { MAILBOXES, OVERFLOWS, conditionOf, depthGauge } from "./mailboxes.js";

/** The request classes, which span all APIs, and what their latency covers. */
const CLASSES = {
  reads: "Linearizable reads, until this member can serve them",
  writes: "Key changes, until applied",
  leases: "Lease changes, until applied",
};

const isAbove =
  (bad, warning = Infinity) =>
  (value) =>
    value > bad ? "bad" : value > warning ? "warning" : "";

const value = (metric, selector) => ({
  format: formatNumber,
  scaleMin: 4,
  measure: ({ now }) => now.value(metric, selector),
});
const rate = (metrics, selector) => ({
  format: formatRate,
  scaleMin: 1,
  measure: ({ delta, seconds }) =>
    delta && metrics.reduce((sum, metric) => sum + delta.value(metric, selector), 0) / seconds,
});
const latency = (metric, selector, quantile = 0.99) => ({
  format: formatDuration,
  measure: ({ delta }) => delta?.quantile(metric, quantile, selector),
});

/** The rate of requests and connections that this member rejects because of overload. */
export const REJECTED = {
  label: "Rejected",
  note: "limit exceeded or mailbox full",
  ...rate([
    "callboard_requests_refused_total",
    "callboard_connections_refused_total",
    "callboard_mailbox_rejected_total",
  ]),
  levelOf: isAbove(0),
};

const STATS = [
  {
    label: "Key changes",
    note: "cluster-wide",
    ...rate(["etcd_mvcc_put_total", "etcd_mvcc_delete_total"]),
  },
  {
    label: "WAL fsync",
    note: "p99 latency",
    ...latency("etcd_disk_wal_fsync_duration_seconds"),
    levelOf: isAbove(0.1, 0.01),
  },
  {
    label: "Entries per fsync",
    note: "higher is better under load",
    format: (number) => formatNumber(Math.round(number * 10) / 10),
    scaleMin: 2,
    measure: ({ delta }) => delta?.mean("callboard_wal_batch_entries"),
  },
  {
    label: "CPU",
    note: "100% is one core",
    ...rate(["process_cpu_seconds_total"]),
    format: formatPercent,
    scaleMin: 0.1,
  },
  {
    label: "Memory",
    note: "resident",
    ...value("process_resident_memory_bytes"),
    format: formatSize,
  },
  { label: "Connections", note: "from clients", ...value("callboard_connections") },
  { label: "Watches", note: "on keys and prefixes", ...value("etcd_debugging_mvcc_watcher_total") },
  {
    label: "Watch streams",
    note: "each carries multiple watches",
    ...value("etcd_debugging_mvcc_watch_stream_total"),
  },
  REJECTED,
];
const PEER_ROUND_TRIP = {
  label: "Peer round trip",
  note: "p99 latency",
  ...latency("etcd_network_peer_round_trip_time_seconds"),
};

/**
 * Returns the series for a member: the headline `stats`, and table rows of series for each request
 * class and each mailbox. `capacities` lists the mailboxes' capacities.
 */
export function seriesOf(now) {
  const rows = (descriptions, metric, label, columns) => {
    const known = now.byLabel(metric, label);
    const names = Object.keys(descriptions).filter((name) => known.has(name));
    return names.map((name) => ({
      name,
      description: descriptions[name],
      series: columns({ [label]: name }),
    }));
  };
  const requests = rows(CLASSES, "callboard_request_seconds_count", "class", (selector) => ({
    Rate: rate(["callboard_request_seconds_count"], selector),
    "Median latency": latency("callboard_request_seconds", selector, 0.5),
    "p99 latency": latency("callboard_request_seconds", selector),
  }));
  const contents = Object.fromEntries(
    Object.entries(MAILBOXES).map(([name, { holds }]) => [name, holds]),
  );
  const mailboxes = rows(contents, "callboard_mailbox_capacity", "mailbox", (selector) => {
    const capacity = now.value("callboard_mailbox_capacity", selector);
    const format = (number) => `${formatNumber(number)} of ${formatNumber(capacity)}`;
    const levelOf = (load) => conditionOf({ ...selector, capacity, ...load })?.level ?? "";
    return {
      Depth: {
        ...value(depthGauge(selector.mailbox), selector),
        format,
        scaleMin: Math.min(capacity, Math.max(capacity / 20, 8)),
        levelOf: (depth) => levelOf({ depth }),
      },
      "p99 queue time": latency("callboard_mailbox_queue_seconds", selector),
      Overflows: {
        ...rate([OVERFLOWS], selector),
        levelOf: (perSecond) => levelOf({ overflows_per_second: perSecond }),
      },
    };
  });
  for (const { name, series } of [...requests, ...mailboxes]) {
    for (const [column, entry] of Object.entries(series)) entry.label = `${name}: ${column}`;
  }
  const hasPeers = now.has("etcd_network_peer_round_trip_time_seconds_bucket");
  const capacities = now.samples("callboard_mailbox_capacity").map(({ value }) => value);
  return { stats: hasPeers ? [...STATS, PEER_ROUND_TRIP] : STATS, requests, mailboxes, capacities };
}

/** Evaluates every series and returns a `Map` from label to value. */
export function measure({ stats, requests, mailboxes }, reading) {
  const all = [
    ...stats,
    ...[...requests, ...mailboxes].flatMap(({ series }) => Object.values(series)),
  ];
  return new Map(all.map(({ label, measure }) => [label, measure(reading) ?? null]));
}

/**
 * Counts requests as `[count, failed]`: v3 requests by RPC, and v2 and plain HTTP requests by kind.
 */
export function countRequestTypes(delta) {
  const kinds = new Map();
  const add = (kind, count, isFailed) => {
    const [all, failed] = kinds.get(kind) ?? [0, 0];
    if (count > 0) kinds.set(kind, [all + count, failed + (isFailed ? count : 0)]);
  };
  for (const { labels, value } of delta?.find("grpc_server_handled_total") ?? []) {
    // Canceling is the normal way for a client to end a stream.
    add(labels.grpc_method, value, !["OK", "Canceled"].includes(labels.grpc_code));
  }
  for (const { labels, value } of delta?.find("callboard_http_v2_requests_total") ?? []) {
    add(`HTTP ${labels.kind}`, value, !labels.code.startsWith("2"));
  }
  return kinds;
}
