// The Cluster view: problems, members, actors, and the load on the member that serves the page.
//
// While the tab is visible, the view fetches this member's metrics every two seconds. The cluster
// status, for which this member queries the others, is fetched every ten seconds, and as soon as the
// metrics show another leader, a lost peer, or the start or end of rejections. While the diagram of
// actors shows another member, the status is fetched every two seconds too.

import { getJson, request } from "../../api/client.js";
import { perSession } from "../../api/session.js";
import { onConnectionChange } from "../../api/transport.js";
import { fill, h } from "../../util/dom.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";
import { createActivitySection } from "./activity.js";
import { createActorsSection } from "./actors.js";
import { Timeline } from "./graph.js";
import { createLoadSection } from "./load.js";
import { mailboxesOf } from "./mailboxes.js";
import { Metrics } from "./metrics.js";
import { REJECTED, countRequestTypes, measure, seriesOf } from "./series.js";
import { showMembers, showProblems, showSummary, showUnknownStatus } from "./status.js";

const POLL_MILLISECONDS = 2000;
const STATUS_PERIODS = 5;
/** If two scrapes are further apart than this, no rates are computed between them. */
const GAP_SECONDS = 12;

// This state outlives the view, so the graphs are intact when the user returns.
const measurements = perSession(() => ({ timeline: new Timeline(), lastScrape: null }));

/** Renders the view into `element`. */
export function show(element) {
  const stop = new AbortController();
  const { signal } = stop;
  const { timeline } = measurements();
  const sections = {
    status: null, // the last response of `/cluster`, unless it is outdated
    rejections: 0, // this member's current rate
    problems: h(
      "section",
      { class: "problems", "aria-label": "Problems" },
      h("p", { class: "muted" }, "Querying members…"),
    ),
    facts: h("dl", { class: "facts" }),
    members: h("section", { class: "panel", "aria-labelledby": "members-title", hidden: true }),
    actors: createActorsSection(),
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
      sections.actors.element,
      sections.load.element,
      createActivitySection(signal),
    ),
    timeline.tip,
  );
  poll(sections, signal);
  // The last status says nothing about a member that has stopped responding since.
  const stopListening = onConnectionChange((problem) => {
    if (problem) hideStatus(sections, { message: "the member is not responding" });
  });
  return {
    update() {},
    close() {
      stopListening();
      stop.abort();
      timeline.graphs.clear();
    },
  };
}

async function poll(sections, signal) {
  let isLoadingStatus = false;
  let hasMetrics = true;
  let shownTopology = null;
  for (let period = 0; !signal.aborted; period++) {
    await waitUntilVisible(signal);
    const next = sleep(POLL_MILLISECONDS, signal);
    if (hasMetrics) hasMetrics = await loadMetrics(sections, signal);
    if (signal.aborted) return;
    if (sections.status) showProblems(sections.problems, sections.status, sections.rejections);
    const { lastScrape } = measurements();
    const topology = lastScrape && `${topologyOf(lastScrape.now)} ${sections.rejections > 0}`;
    const isOutdated = topology !== shownTopology || (hasMetrics && sections.isStatusLost);
    const isDue = period % STATUS_PERIODS === 0 || sections.actors.needsStatus();
    if ((isOutdated || isDue) && !isLoadingStatus) {
      isLoadingStatus = true;
      shownTopology = topology;
      loadStatus(sections, signal).finally(() => (isLoadingStatus = false));
    }
    await next;
  }
}

/** Returns a text that changes when the leader does, or when a peer is lost or found. */
function topologyOf(metrics) {
  return [
    metrics.value("etcd_server_has_leader"),
    metrics.value("etcd_server_leader_changes_seen_total"),
    metrics.value("etcd_network_active_peers"),
  ].join();
}

async function loadStatus(sections, signal) {
  try {
    const state = await getJson("/cluster", { signal });
    if (signal.aborted) return;
    sections.status = state;
    showProblems(sections.problems, state, sections.rejections);
    showSummary(sections.facts, state);
    showMembers(sections.members, state);
    sections.members.hidden = false;
    sections.isStatusLost = false;
    sections.actors.setStatus(state);
    sections.load.setMembers(state.members);
  } catch (error) {
    if (!signal.aborted) hideStatus(sections, error);
  }
}

/** Replaces the status with the reason why it is unknown. */
function hideStatus(sections, error) {
  sections.status = null;
  showUnknownStatus(sections.problems, error);
  fill(sections.facts);
  sections.members.hidden = true;
  sections.actors.setStatus(null);
  sections.isStatusLost = error.status !== 403;
}

/**
 * Scrapes the metrics and resolves to whether to keep polling. Polling stops if access is denied or
 * this port serves no metrics.
 */
async function loadMetrics(sections, signal) {
  const kept = measurements();
  const { timeline, lastScrape } = kept;
  try {
    const text = await (await request("/metrics", { signal })).text();
    const time = Date.now() / 1000;
    const now = new Metrics(text);
    const seconds = time - lastScrape?.time;
    const delta = seconds < GAP_SECONDS ? now.since(lastScrape.now) : null;
    // A load balancer may switch members, whose measurements must not share a graph.
    if (now.memberId !== lastScrape?.now.memberId) timeline.points = [];
    kept.lastScrape = { time, now };
    sections.rejections = REJECTED.measure({ delta, seconds }) ?? 0;
    const series = seriesOf(now);
    timeline.add({
      time,
      seconds,
      memberId: now.memberId,
      values: measure(series, { now, delta, seconds }),
      kinds: countRequestTypes(delta),
    });
    sections.load.update(series);
    sections.actors.setScrape({
      id: now.memberId,
      mailboxes: mailboxesOf({ now, delta, seconds }),
    });
  } catch (error) {
    if (!signal.aborted) sections.load.update(null, error);
    sections.rejections = 0;
    sections.actors.setScrape(null);
    return ![403, 404].includes(error.status);
  }
  return true;
}
