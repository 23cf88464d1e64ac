// The panels of the Cluster view that show the busiest clients and prefixes, and the watchers.

import { getJson } from "../../api/client.js";
import { formatError } from "../../api/errors.js";
import { isRoot } from "../../api/permissions.js";
import { responsiveTable } from "../../components/widgets.js";
import { h, update } from "../../util/dom.js";
import { formatDuration, formatNumber, formatRate, formatSize } from "../../util/format.js";
import { displayKey, displayText } from "../../util/keys.js";
import { folderRoute, keyRoute } from "../../util/routes.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";

const POLL_MILLISECONDS = 5000;
const ROWS_MAX = 10;
const ROOT_ONLY = "Only the root user can view clients, prefixes and watchers.";

/** Creates the panels, and keeps them up to date until `signal` is aborted. */
export function createActivitySection(signal) {
  const element = h("div", { class: "cluster-part activity" });
  poll(element, signal);
  return element;
}

async function poll(element, signal) {
  const deny = () => update(element, h("p", { class: "muted" }, ROOT_ONLY));
  if (!(await isRoot())) return deny();
  while (!signal.aborted) {
    await waitUntilVisible(signal);
    try {
      // One at a time, because a browser has few connections to the member.
      const reports = [];
      for (const route of ["clients", "usage", "watchers"]) {
        reports.push(await getJson(`/${route}?limit=${ROWS_MAX}`, { signal }));
      }
      const [clients, usage, watchers] = reports;
      update(
        element,
        clientsPanel(clients),
        usagePanels(usage),
        watchersPanel(watchers),
        namedPanel(watchers.named),
      );
    } catch (error) {
      if (signal.aborted) return;
      if (error.status === 403) return deny();
      // If the member is unreachable, the page's banner says so and the last rows stay visible.
      if (error.status !== 0) {
        update(element, h("p", { class: "error" }, formatError("Failed to load clients", error)));
      }
    }
    await sleep(POLL_MILLISECONDS, signal);
  }
}

function panel(id, title, note, headings, rows, unavailable = []) {
  const titleId = `${id}-title`;
  const missing = ({ member, error }) =>
    h("p", { class: "warning" }, displayText(`No report from ${member}: ${error}`));
  return h(
    "section",
    { class: "panel", "aria-labelledby": titleId },
    h(
      "div",
      { class: "panel-head" },
      h("h2", { id: titleId }, title),
      h("span", { class: "note" }, note),
    ),
    unavailable.map(missing),
    rows.length > 0 ? responsiveTable(titleId, headings, rows) : h("p", { class: "muted" }, "None"),
  );
}

function shown(count, total) {
  return `${count < total ? `the first ${count} of` : "all"} ${formatNumber(total)}`;
}

function clientCell({ user, address, agent, forwarded_for }) {
  const note = (text) => h("div", { class: "note" }, displayText(text));
  return [
    displayText(user ? `${user} at ${address}` : address),
    agent && note(agent),
    forwarded_for && note(`forwarded for ${forwarded_for} (unverified)`),
  ];
}

function clientsPanel({ clients, total, unavailable }) {
  const rows = clients.map((client) => [
    clientCell(client),
    formatNumber(client.connections),
    formatNumber(client.watches),
    formatRate(client.requests_per_second),
    `${formatSize(client.received_bytes_per_second)}/s`,
    `${formatSize(client.sent_bytes_per_second)}/s`,
    formatRate(client.rejections_per_second),
    formatRate(client.queued_reads_per_second),
  ]);
  return panel(
    "clients",
    "Clients",
    `${shown(rows.length, total)} in the cluster, with rates over the last minute`,
    ["Client", "Connections", "Watches", "Requests", "In", "Out", "Rejected", "Queued reads"],
    rows,
    unavailable,
  );
}

function usagePanels({ prefixes, total, most_rewritten }) {
  const prefixRows = prefixes.map(({ prefix, keys, bytes, history_bytes, writes_per_second }) => [
    h("a", { href: folderRoute(prefix) }, displayKey(prefix) || "(no slash)"),
    formatNumber(keys),
    formatSize(bytes),
    formatSize(history_bytes),
    formatRate(writes_per_second),
  ]);
  const keyRows = most_rewritten.map(({ key, writes, history_bytes, writes_per_second }) => [
    h("a", { href: keyRoute(key) }, displayKey(key)),
    formatNumber(writes),
    formatSize(history_bytes),
    formatRate(writes_per_second),
  ]);
  return [
    panel(
      "prefixes",
      "Prefixes",
      `${shown(prefixRows.length, total)}, by recent writes and then by size`,
      ["Prefix", "Keys", "Size", "History", "Recent writes"],
      prefixRows,
    ),
    panel(
      "rewritten",
      "Most rewritten keys",
      "in the retained history",
      ["Key", "Writes", "History", "Recent writes"],
      keyRows,
    ),
  ];
}

function watchersPanel({ watchers, total, behind, unavailable }) {
  const rows = watchers.map((watcher) => [
    clientCell(watcher),
    displayText(`${watcher.api}${watcher.long_poll ? " poll" : ""} on ${watcher.member}`),
    [watcher.key, watcher.range_end].filter(Boolean).map(displayKey).join(" to "),
    formatDuration(Math.max(1, watcher.age_seconds)),
    formatNumber(watcher.sent_revision),
    [
      watcher.behind ? h("span", { class: "bad" }, "behind") : "current",
      watcher.state === "between_polls" && ", between polls",
      watcher.state === "ahead" && ", starts at a future revision",
    ],
  ]);
  return panel(
    "watchers",
    "Watchers",
    `${shown(rows.length, total)}, ${formatNumber(behind)} behind; sent means written to the connection`,
    ["Client", "API", "Keys", "Age", "Last sent", "State"],
    rows,
    unavailable,
  );
}

/** Returns nothing if no watcher has a name. */
function namedPanel(named) {
  if (!named.watchers.length) return null;
  const rows = named.watchers.map((watcher) => [
    [
      displayText(watcher.name),
      watcher.user && h("div", { class: "note" }, displayText(watcher.user)),
    ],
    displayText(watcher.member),
    [
      watcher.state === "rejected" ? h("span", { class: "bad" }, "rejected") : watcher.state,
      watcher.lock === "holding" && ", holds the rolling lock",
      watcher.lock === "waiting" && ", waits for the rolling lock",
      watcher.absent_seconds >= 1 && `, last seen ${formatDuration(watcher.absent_seconds)} ago`,
    ],
    displayText(watcher.pending_reason ?? watcher.reason ?? ""),
  ]);
  const states = ["applied", "pending", "rejected"];
  const counts = states.map((state) => `${formatNumber(named[state])} ${state}`).join(", ");
  return panel("named", "Named watchers", counts, ["Name", "Member", "State", "Reason"], rows);
}
