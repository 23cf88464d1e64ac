// Draws the actors of one member, the messages between them, and the load on their mailboxes.
//
// The diagram is text in reading order. The style sheet arranges it and turns messages into arrows.

import { h, update } from "../../util/dom.js";
import { formatDuration, formatNumber } from "../../util/format.js";
import { MAILBOXES, conditionOf } from "./mailboxes.js";

/** The maximum number of segments in a gauge. A smaller mailbox has one for each message. */
const SEGMENTS_MAX = 32;

/** The boxes of the diagram. `sends` lists the recipient, the message and the arrow's direction. */
const BOXES = {
  clients: {
    name: "Clients",
    job: "gRPC, v2 and /kv",
    isAuxiliary: true,
    sends: [["http", "requests", "down"]],
  },
  http: {
    name: "HTTP Server",
    job: "Handles requests and holds long polls",
    mailboxes: ["large-reads", "watch"],
    sends: [
      ["raft", "writes, reads", "right"],
      ["store", "watches, leases", "right"],
    ],
  },
  raft: {
    name: "Raft Node",
    job: "Orders and replicates writes",
    mailboxes: ["raft-node"],
    sends: [
      ["wal", "log entries", "right"],
      ["store", "committed entries", "down"],
      ["peers", "Raft messages", "up"],
    ],
  },
  wal: { name: "WAL Writer", job: "Syncs the log to disk", mailboxes: ["wal-writer"] },
  store: {
    name: "Store",
    job: "Applies writes and wakes watchers",
    mailboxes: ["apply", "store"],
    sends: [
      ["http", "events", "left"],
      ["snapshotter", "state", "right"],
    ],
  },
  snapshotter: {
    name: "Snapshotter",
    job: "Saves the state to shorten the log",
    mailboxes: ["snapshotter"],
    sends: [["wal", "snapshot saved", "up"]],
  },
  peers: { name: "Peer connections", isAuxiliary: true, mailboxes: ["peer", "peer-inbox"] },
  dns: { name: "DNS Server", isAuxiliary: true, isOptional: true, mailboxes: ["dns"] },
};

/** Creates the actors section of the Cluster view. */
export function createActorsSection() {
  const title = h("h2", { id: "actors-title" });
  const picker = h("div", { class: "member-picker", role: "group", "aria-label": "Member" });
  const summary = h("p", { class: "actors-summary", role: "status" });
  const diagram = h("div", { class: "actors" });
  const element = h(
    "section",
    { class: "panel actors-panel", "aria-labelledby": "actors-title", hidden: true },
    h("div", { class: "actors-head" }, h("div", null, title, summary), picker),
    diagram,
    legend(),
  );
  let members = []; // kept while the status is unknown, so that the selection remains
  let status = null;
  let scrape = null;
  let selectedId = null;

  const loadsOf = (id) => (id === scrape?.id ? scrape.mailboxes : (status?.mailboxes?.[id] ?? []));

  function select(event) {
    selectedId = event.currentTarget.dataset.id;
    render();
  }

  function memberButton({ id, name, role }) {
    const isOverloaded = loadsOf(id).some((load) => conditionOf(load)?.level);
    return h(
      "button",
      { type: "button", "data-id": id, "aria-pressed": String(id === selectedId), onclick: select },
      name || id,
      status && role !== "follower" && h("span", { class: "note" }, ` ${role}`),
      isOverloaded &&
        h("span", { class: "overload", role: "img", "aria-label": "overloaded" }, "!"),
    );
  }

  function render() {
    const member = members.find(({ id }) => id === selectedId);
    element.hidden = !member;
    if (!member) return;
    const name = member.name || member.id;
    const loads = loadsOf(selectedId);
    picker.hidden = members.length < 2;
    update(title, `Actors on ${name}`);
    update(picker, members.map(memberButton));
    update(summary, loads.length > 0 ? summarize(loads) : `No metrics from ${name}.`);
    update(
      diagram,
      Object.keys(BOXES).map((id) => renderBox(id, loads)),
    );
  }

  return {
    element,
    /** Whether the selected member's figures come from the cluster status, not from the scrape. */
    needsStatus: () => status !== null && selectedId !== scrape?.id,
    /** Shows a response of `/cluster`. `null` means that the request failed. */
    setStatus(state) {
      status = state;
      members = state?.members ?? members;
      if (!members.some(({ id }) => id === selectedId)) selectedId = state?.member_id;
      render();
    },
    /** Shows the `mailboxes` of the member `id`. `null` means that the scrape failed. */
    setScrape(latest) {
      scrape = latest;
      render();
    },
  };
}

/** Says where messages wait. It has no figures, so that screen readers announce only changes. */
function summarize(loads) {
  const known = loads.filter(({ mailbox }) => mailbox in MAILBOXES);
  const strained = known.filter((load) => conditionOf(load)?.level);
  if (strained.length === 0) return "No mailbox is overloaded.";
  return strained.map((load) => {
    const { text, level, isFull } = conditionOf(load);
    const effect = isFull ? `, so ${MAILBOXES[load.mailbox].whenFull}` : "";
    return h("span", { class: level }, `The ${load.mailbox} mailbox is ${text}${effect}. `);
  });
}

function renderBox(id, loads) {
  const { name, job, isAuxiliary, isOptional, mailboxes = [], sends } = BOXES[id];
  const loadOf = (mailbox) => loads.find((load) => load.mailbox === mailbox);
  if (isOptional && !mailboxes.some(loadOf)) return null;
  const message = ([recipient, text, direction]) =>
    h(
      "li",
      { class: `${direction} to-${recipient}` },
      h("span", { class: "recipient" }, `To ${BOXES[recipient].name}: `),
      h("span", { class: "payload" }, text),
    );
  return h(
    "div",
    {
      class: `actor actor-${id} ${isAuxiliary ? "is-auxiliary" : ""}`,
      role: "group",
      "aria-label": name,
    },
    h("div", { class: "actor-head" }, h("h3", null, name), job && h("div", { class: "note" }, job)),
    mailboxes.map((mailbox) => renderMailbox(loadOf(mailbox) ?? { mailbox })),
    sends && h("ul", { class: "messages" }, sends.map(message)),
  );
}

function renderMailbox(load) {
  const { mailbox, depth, peak, capacity, overflows, waited_seconds } = load;
  const { holds, whenFull } = MAILBOXES[mailbox];
  const condition = conditionOf(load);
  const figure = (name, value, format = formatNumber) =>
    h("div", null, h("dt", null, name), h("dd", null, value == null ? "–" : format(value)));
  return h(
    "div",
    {
      class: `mailbox ${condition?.level ? `is-${condition.level}` : ""}`,
      "data-mailbox": mailbox,
      title: `When this mailbox is full, ${whenFull}.`,
    },
    h(
      "div",
      { class: "mailbox-head" },
      h("code", null, `mailbox-${mailbox}`),
      condition && h("span", { class: "condition" }, condition.text),
    ),
    h("div", { class: "note" }, holds),
    gauge(load),
    h(
      "dl",
      null,
      figure("Depth", depth, () => [
        formatNumber(depth),
        h("span", { class: "note" }, ` of ${formatNumber(capacity)}`),
      ]),
      figure("Peak", peak),
      figure("Wait", waited_seconds, formatDuration),
      figure("Overflows", overflows),
    ),
  );
}

/** Draws the depth and the peak. Both are rounded up, so that a single message is visible. */
function gauge({ mailbox, depth, peak, capacity }) {
  if (depth == null) return h("div", { class: "gauge is-unknown" });
  const length = Math.min(capacity, SEGMENTS_MAX);
  const segment = (_, index) => {
    const start = (index * capacity) / length;
    return h("span", { class: depth > start ? "is-queued" : peak > start && "is-peak" });
  };
  return h(
    "div",
    {
      class: "gauge",
      role: "meter",
      "aria-label": `Depth of ${mailbox}`,
      "aria-valuemin": 0,
      "aria-valuemax": capacity,
      // Lease requests may exceed the capacity, and a reload may lower it.
      "aria-valuenow": Math.min(depth, capacity),
      "aria-valuetext": `${formatNumber(depth)} of ${formatNumber(capacity)}`,
    },
    Array.from({ length }, segment),
  );
}

function legend() {
  return h(
    "ul",
    { class: "actors-legend note" },
    h("li", null, h("span", { class: "swatch is-queued" }), "Waiting now"),
    h("li", null, h("span", { class: "swatch is-peak" }), "Peak of the last 1–2 minutes"),
    h("li", null, "Wait is the p99 queue time. Overflows count since startup."),
    h(
      "li",
      null,
      "Each ",
      h("code", null, "mailbox-…"),
      " option sets a capacity and is reloadable.",
    ),
  );
}
