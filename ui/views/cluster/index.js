// The view "cluster": what is wrong, the members, and the load of the member that serves this page.
//
// It sends a request every two seconds while the tab is visible: mostly for the metrics of this member, every fifth time
// for the state of the cluster, for which this member asks the others.

import { getJson, pause, request, visibleTab } from "../../api/client.js";
import { createLoadPart } from "./load.js";
import { showFacts, showMembers, showProblems } from "./status.js";
import { fill, h } from "../../util/dom.js";
import { Timeline } from "./graph.js";
import { countKinds, measure, seriesOf } from "./series.js";
import { Metrics } from "./metrics.js";

const PERIOD = 2000;
const STATE_PERIODS = 5;
/** After a longer time without a reading, rates begin anew. */
const GAP_SECONDS = 12;

// These outlive the view, so the graphs are there when the user comes back.
const timeline = new Timeline();
let last = null; // reading

/** Shows the view. */
export function show(element) {
  const stop = new AbortController();
  const { signal } = stop;
  const parts = {
    problems: h("section", { class: "problems", "aria-label": "Problems" }, h("p", { class: "muted" }, "Asking the members…")),
    facts: h("dl", { class: "facts" }),
    members: h("section", { class: "panel", "aria-labelledby": "members-title", hidden: true }),
    load: createLoadPart(timeline),
  };
  fill(element, h("div", { class: "cluster-page" }, h("h1", { class: "visually-hidden" }, "Cluster"), parts.problems, parts.facts, parts.members, parts.load.element), timeline.tip);
  poll(parts, signal);
  return {
    update() {},
    close() {
      stop.abort();
      timeline.graphs.clear();
    },
  };
}

async function poll(parts, signal) {
  let isAsking = false;
  let hasMetrics = true;
  for (let period = 0; !signal.aborted; period++) {
    await visibleTab(signal);
    const next = pause(PERIOD, signal);
    if (period % STATE_PERIODS === 0 && !isAsking) {
      isAsking = true;
      loadState(parts, signal).finally(() => (isAsking = false));
    }
    if (hasMetrics && (period % STATE_PERIODS !== 0 || period === 0)) hasMetrics = await loadMetrics(parts, signal);
    await next;
  }
}

async function loadState(parts, signal) {
  try {
    const state = await getJson("/cluster", { signal });
    if (signal.aborted) return;
    showProblems(parts.problems, state);
    showFacts(parts.facts, state);
    showMembers(parts.members, state);
    parts.members.hidden = false;
    parts.load.setMember(state.members.find((member) => member.id === state.member_id)?.name);
  } catch (error) {
    // While the member does not answer, the top of the page says so, and what was known stays.
    if (!signal.aborted && (error.status !== 0 || parts.members.hidden)) showProblems(parts.problems, null, error);
  }
}

/** Resolves to whether to ask again: not if the user may not see the metrics, or if this port has none. */
async function loadMetrics(parts, signal) {
  try {
    const text = await (await request("/metrics", { signal })).text();
    const time = Date.now() / 1000;
    const now = new Metrics(text);
    const seconds = time - last?.time;
    const changes = seconds < GAP_SECONDS ? now.since(last.now) : null;
    last = { time, now };
    const series = seriesOf(now);
    timeline.add({ time, seconds, values: measure(series, { now, changes, seconds }), kinds: countKinds(changes) });
    parts.load.update(series);
  } catch (error) {
    if (!signal.aborted) parts.load.update(null, error);
    return ![401, 403, 404].includes(error.status);
  }
  return true;
}
