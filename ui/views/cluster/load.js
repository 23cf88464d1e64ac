// Shows the load of the member that serves this page: graphs, requests by kind, and the queues between its actors.

import { blockTable, fill, h, update } from "../../util/dom.js";
import { formatRate } from "../../util/format.js";
import { createGraph } from "./graph.js";

/** More kinds of requests are not listed. */
const KINDS_MAX = 24;

/** Creates the part of the view. */
export function createLoadPart(timeline) {
  const title = h("h2", { id: "load-title" }, "Load of this member");
  const notice = h("p", { class: "note", role: "status" }, "Measuring…");
  const graphs = h("div", { class: "cluster-part" });
  const kinds = h("section", { class: "panel", "aria-labelledby": "kinds-title", hidden: true });
  const head = h("div", { class: "panel-head" }, title, notice);
  let shown = "";

  return {
    element: h("div", { class: "cluster-part" }, graphs, kinds),
    setMember(name) {
      title.textContent = `Load of ${name}`;
    },
    /** Shows new measurements of series, or the error that there was instead. */
    update(series, error) {
      update(notice, error ? missingText(error) : "Point at a graph to see earlier values.");
      const labels = [...(timeline.points.at(-1)?.values.keys() ?? [])].join();
      if (labels !== shown || !graphs.hasChildNodes()) {
        timeline.graphs.clear();
        const figures = series?.figures.map((one) => figure(one, timeline));
        const tables = series && [
          graphTable(panelHead("requests", "Requests", "with the time that each waited for other members and the disk"), series.requests, timeline),
          graphTable(panelHead("mailboxes", "Mailboxes of the actors", "the time is the 99th percentile; a full mailbox refuses requests"), series.mailboxes, timeline),
        ];
        fill(graphs, h("section", { class: "panel", "aria-labelledby": "load-title" }, head, h("div", { class: "figures" }, figures ?? [])), tables);
        shown = labels;
      }
      kinds.hidden = timeline.points.length < 2;
      showKinds(kinds, timeline);
    },
  };
}

function missingText({ status, message }) {
  if (status === 404) return "This port has no metrics: the member has them at the addresses of listen-metrics-urls.";
  if (status === 401 || status === 403) return "The load is shown to the user root alone.";
  return `The metrics are not known: ${message}`;
}

function figure(series, timeline) {
  const { picture, output } = createGraph(timeline, series);
  return h("div", { class: "figure" }, h("div", { class: "figure-head" }, h("h3", null, series.label), output), picture, h("div", { class: "note" }, series.note));
}

function panelHead(id, title, note) {
  return h("div", { class: "panel-head" }, h("h2", { id: `${id}-title` }, title), h("span", { class: "note" }, note));
}

/** Returns a panel with a graph for each series of each row. */
function graphTable(head, rows, timeline) {
  if (rows.length === 0) return null;
  const cell = (series) => {
    const { picture, output } = createGraph(timeline, series);
    return h("div", { class: "graph-cell" }, output, picture);
  };
  const cells = rows.map(({ name, description, series }) => [[name, h("div", { class: "note" }, description)], ...Object.values(series).map(cell)]);
  const titleId = head.firstChild.id;
  return h("section", { class: "panel graph-table", "aria-labelledby": titleId }, head, blockTable(titleId, ["Name", ...Object.keys(rows[0].series)], cells));
}

/** Shows the RPCs and the kinds of HTTP requests of the last minutes, the most frequent first. */
function showKinds(element, { points }) {
  const sums = new Map();
  for (const [kind, [count]] of points.flatMap(({ kinds }) => [...kinds])) sums.set(kind, (sums.get(kind) ?? 0) + count);
  const kinds = [...sums].sort(([a, sumA], [b, sumB]) => sumB - sumA || a.localeCompare(b)).slice(0, KINDS_MAX);
  const line = ([kind]) => {
    const { kinds, seconds } = points.at(-1);
    const [count, failed] = kinds.get(kind) ?? [0, 0];
    return h("li", null, kind, h("span", { class: "rate" }, formatRate(count / seconds || 0)), failed > 0 && h("span", { class: "bad" }, `${formatRate(failed / seconds)} failed`));
  };
  update(
    element,
    panelHead("kinds", "Requests by kind", "RPCs of v3, and the HTTP requests of v2 and /kv"),
    kinds.length > 0 ? h("ul", { class: "kinds" }, kinds.map(line)) : h("p", { class: "muted" }, "None in the last minutes"),
  );
}
