// Describes the actors' mailboxes, and judges the load on each.

/** The fraction of its capacity above which a mailbox is nearly full, as in `callboard doctor`. */
const NEARLY_FULL = 0.8;

/** What each mailbox holds, and what happens when it is full. `level` defaults to `bad`. */
export const MAILBOXES = {
  "raft-node": { holds: "Writes", whenFull: "writes are rejected" },
  "wal-writer": {
    holds: "Batches to append to the WAL",
    whenFull: "writes wait for the disk",
    level: "warning",
  },
  apply: {
    holds: "Committed entries to apply",
    whenFull: "writes wait for the store",
    level: "warning",
  },
  store: { holds: "New watches", whenFull: "new watches wait", level: "warning" },
  snapshotter: { holds: "Snapshot requests", whenFull: "snapshots are delayed" },
  watch: {
    holds: "Revisions for the fullest watch stream",
    whenFull: "the watcher catches up from history",
    level: "",
  },
  "large-reads": {
    holds: "Large reads waiting to run",
    whenFull: "large reads are rejected",
  },
  peer: { holds: "Batches to other members", whenFull: "batches are dropped and resent" },
  "peer-inbox": { holds: "Batches from other members", whenFull: "batches are dropped and resent" },
  dns: { holds: "DNS queries", whenFull: "queries get SERVFAIL" },
};

/** The counter of messages that a full mailbox has rejected or delayed. */
export const OVERFLOWS = "callboard_mailbox_overflows_total";

/** Returns the name of the gauge with the depth of a mailbox. */
export function depthGauge(mailbox) {
  return mailbox === "watch" ? "callboard_mailbox_watch_depth" : "callboard_mailbox_depth";
}

/** Returns the load on each mailbox of a scrape, in the form in which `/cluster` reports it. */
export function mailboxesOf({ now, delta, seconds }) {
  return [...now.byLabel("callboard_mailbox_capacity", "mailbox")].map(([mailbox, capacity]) => ({
    mailbox,
    depth: now.value(depthGauge(mailbox), { mailbox }),
    peak: now.value("callboard_mailbox_peak", { mailbox }),
    capacity,
    overflows: now.value(OVERFLOWS, { mailbox }),
    overflows_per_second: delta && delta.value(OVERFLOWS, { mailbox }) / seconds,
    waited_seconds: delta?.quantile("callboard_mailbox_queue_seconds", 0.99, { mailbox }),
  }));
}

/** Returns `{ text, level, isFull }` for a mailbox that is running out of room, or `null`. */
export function conditionOf({ mailbox, depth, capacity, overflows_per_second }) {
  const isOverflowing = overflows_per_second > 0;
  const level = MAILBOXES[mailbox]?.level ?? "bad";
  if (!level) {
    return isOverflowing ? { text: "catching up", level } : null;
  }
  if (isOverflowing) return { text: "overflowing", level, isFull: true };
  if (depth >= capacity) return { text: "full", level, isFull: true };
  return depth > capacity * NEARLY_FULL ? { text: "nearly full", level: "warning" } : null;
}
