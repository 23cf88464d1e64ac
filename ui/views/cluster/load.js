// Renders the load on the member that serves the dashboard: graphs, requests by type, and actor
// mailboxes.

import { formatError } from "../../api/errors.js";
import { responsiveTable } from "../../components/widgets.js";
import { fill, h, update } from "../../util/dom.js";
import { formatRate } from "../../util/format.js";
import { createGraph } from "./graph.js";

/** The maximum number of request types listed. */
const REQUEST_TYPES_MAX = 24;

/** Creates the load section of the Cluster view. */
export function createLoadSection(timeline) {
  const title = h("h2", { id: "load-title" }, "Load on this member");
  const notice = h("p", { class: "note", role: "status" }, "Loading metrics…");
  const graphs = h("div", { class: "cluster-part" });
  const kinds = h("section", { class: "panel", "aria-labelledby": "kinds-title", hidden: true });
  const head = h("div", { class: "panel-head" }, title, notice);
  let renderedLabels = "";
  let members = [];
  const showTitle = () => {
    const member = members.find(({ id }) => id === timeline.points.at(-1)?.memberId);
    update(title, `Load on ${member?.name ?? "this member"}`);
  };

  return {
    element: h("div", { class: "cluster-part" }, graphs, kinds),
    setMembers(latest) {
      members = latest;
      showTitle();
    },
    /** Renders the latest measurements, or the error if the scrape failed. */
    update(series, error) {
      showTitle();
      update(notice, error ? errorText(error) : "Hover over a graph to see earlier values.");
      // The graphs of a mailbox depend on its capacity, which a reload can change.
      const labels = series
        ? [...timeline.points.at(-1).values.keys(), ...series.capacities].join()
        : renderedLabels;
      if (labels !== renderedLabels || !graphs.hasChildNodes()) {
        timeline.graphs.clear();
        const stats = series?.stats.map((stat) => renderStat(stat, timeline));
        const tables = series && [
          graphTable(
            panelHead(
              "requests",
              "Requests",
              "latency is the time spent waiting for peers and the disk",
            ),
            series.requests,
            timeline,
          ),
          graphTable(
            panelHead(
              "mailboxes",
              "Actor mailboxes",
              "recent history, on the same member as the load above",
            ),
            series.mailboxes,
            timeline,
          ),
        ];
        fill(
          graphs,
          h(
            "section",
            { class: "panel", "aria-labelledby": "load-title" },
            head,
            h("div", { class: "figures" }, stats ?? []),
          ),
          tables,
        );
        renderedLabels = labels;
      }
      kinds.hidden = timeline.points.length < 2;
      showRequestTypes(kinds, timeline);
    },
  };
}

function errorText(error) {
  const reasons = {
    403: "Only the root user can view metrics.",
    404: "Metrics are served only on listen-metrics-urls, not on this port.",
  };
  return reasons[error.status] ?? formatError("Failed to load metrics", error);
}

function renderStat(series, timeline) {
  const { chart, output } = createGraph(timeline, series);
  return h(
    "div",
    { class: "figure" },
    h("div", { class: "figure-head" }, h("h3", null, series.label), output),
    chart,
    h("div", { class: "note" }, series.note),
  );
}

function panelHead(id, title, note) {
  return h(
    "div",
    { class: "panel-head" },
    h("h2", { id: `${id}-title` }, title),
    h("span", { class: "note" }, note),
  );
}

/** Renders a table panel with one graph per cell. */
function graphTable(head, rows, timeline) {
  if (rows.length === 0) return null;
  const cell = (series) => {
    const { chart, output } = createGraph(timeline, series);
    return h("div", { class: "graph-cell" }, output, chart);
  };
  const cells = rows.map(({ name, description, series }) => [
    [name, h("div", { class: "note" }, description)],
    ...Object.values(series).map(cell),
  ]);
  const titleId = head.firstChild.id;
  return h(
    "section",
    { class: "panel graph-table", "aria-labelledby": titleId },
    head,
    responsiveTable(titleId, ["Name", ...Object.keys(rows[0].series)], cells),
  );
}

/** Lists the RPCs and HTTP request types of the last few minutes, most frequent first. */
function showRequestTypes(element, { points }) {
  const sums = new Map();
  for (const [kind, [count]] of points.flatMap(({ kinds }) => [...kinds])) {
    sums.set(kind, (sums.get(kind) ?? 0) + count);
  }
  const kinds = [...sums]
    .sort(([a, sumA], [b, sumB]) => sumB - sumA || a.localeCompare(b))
    .slice(0, REQUEST_TYPES_MAX);
  const line = ([kind]) => {
    const { kinds, seconds } = points.at(-1);
    const [count, failed] = kinds.get(kind) ?? [0, 0];
    return h(
      "li",
      null,
      kind,
      h("span", { class: "rate" }, formatRate(count / seconds || 0)),
      failed > 0 && h("span", { class: "bad" }, `${formatRate(failed / seconds)} failed`),
    );
  };
  update(
    element,
    panelHead("kinds", "Requests by type", "v3 RPCs, and HTTP requests to v2 and /kv"),
    kinds.length > 0
      ? h("ul", { class: "kinds" }, kinds.map(line))
      : h("p", { class: "muted" }, "No recent requests"),
  );
}
