// The Cluster view: problems, members, and the load on the member that serves the dashboard.
//
// While the tab is visible, the view sends a request every two seconds. Most fetch this member's
// metrics. Every fifth fetches the cluster status, for which this member queries the others.

import { getJson, request } from "../../api/client.js";
import { fill, h } from "../../util/dom.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";
import { createActivitySection } from "./activity.js";
import { Timeline } from "./graph.js";
import { createLoadSection } from "./load.js";
import { Metrics } from "./metrics.js";
import { countRequestTypes, measure, seriesOf } from "./series.js";
import { showMembers, showProblems, showSummary } from "./status.js";

const POLL_MILLISECONDS = 2000;
const STATUS_PERIODS = 5;
/** If two scrapes are further apart than this, no rates are computed between them. */
const GAP_SECONDS = 12;

// This state outlives the view, so the graphs are intact when the user returns.
const timeline = new Timeline();
let lastScrape = null; // the previous scrape

/** Renders the view into `element`. */
export function show(element) {
  const stop = new AbortController();
  const { signal } = stop;
  const sections = {
    problems: h(
      "section",
      { class: "problems", "aria-label": "Problems" },
      h("p", { class: "muted" }, "Querying members…"),
    ),
    facts: h("dl", { class: "facts" }),
    members: h("section", { class: "panel", "aria-labelledby": "members-title", hidden: true }),
    load: createLoadSection(timeline),
  };
  fill(
    element,
    h(
      "div",
      { class: "cluster-page" },
      h("h1", { class: "visually-hidden" }, "Cluster"),
      sections.problems,
      sections.facts,
      sections.members,
      sections.load.element,
      createActivitySection(signal),
    ),
    timeline.tip,
  );
  poll(sections, signal);
  return {
    update() {},
    close() {
      stop.abort();
      timeline.graphs.clear();
    },
  };
}

async function poll(sections, signal) {
  let isLoadingStatus = false;
  let hasMetrics = true;
  for (let period = 0; !signal.aborted; period++) {
    await waitUntilVisible(signal);
    const next = sleep(POLL_MILLISECONDS, signal);
    if (period % STATUS_PERIODS === 0 && !isLoadingStatus) {
      isLoadingStatus = true;
      loadStatus(sections, signal).finally(() => (isLoadingStatus = false));
    }
    if (hasMetrics && (period % STATUS_PERIODS !== 0 || period === 0)) {
      hasMetrics = await loadMetrics(sections, signal);
    }
    await next;
  }
}

async function loadStatus(sections, signal) {
  try {
    const state = await getJson("/cluster", { signal });
    if (signal.aborted) return;
    showProblems(sections.problems, state);
    showSummary(sections.facts, state);
    showMembers(sections.members, state);
    sections.members.hidden = false;
    sections.load.setMember(state.members.find((member) => member.id === state.member_id)?.name);
  } catch (error) {
    // If the member is unreachable, the page banner reports it and the last status stays visible.
    if (!signal.aborted && (error.status !== 0 || sections.members.hidden)) {
      showProblems(sections.problems, null, error);
    }
  }
}

/**
 * Scrapes the metrics and resolves to whether to keep polling. Polling stops if access is denied or
 * this port serves no metrics.
 */
async function loadMetrics(sections, signal) {
  try {
    const text = await (await request("/metrics", { signal })).text();
    const time = Date.now() / 1000;
    const now = new Metrics(text);
    const seconds = time - lastScrape?.time;
    const delta = seconds < GAP_SECONDS ? now.since(lastScrape.now) : null;
    lastScrape = { time, now };
    const series = seriesOf(now);
    timeline.add({
      time,
      seconds,
      values: measure(series, { now, delta, seconds }),
      kinds: countRequestTypes(delta),
    });
    sections.load.update(series);
  } catch (error) {
    if (!signal.aborted) sections.load.update(null, error);
    return ![401, 403, 404].includes(error.status);
  }
  return true;
}
