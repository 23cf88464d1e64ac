// The banner that shows a problem of the cluster in every view. Its checks also record the other
// members, because the page cannot ask for them once its own member has failed.

import { call, checkSession, request } from "../api/client.js";
import { isReadingLocally, lastCurrentTime, setQuorum } from "../api/quorum.js";
import { currentSession, perUser } from "../api/session.js";
import { h, update } from "../util/dom.js";
import { formatTime } from "../util/format.js";
import { sleep, waitUntilVisible } from "../util/wait.js";

const POLL_MILLISECONDS = 5000;
/** Without a quorum, the member is checked more often, so that its return is noticed soon. */
const LOCAL_POLL_MILLISECONDS = 2000;
/** How long a check for a quorum may take. A member without one responds only at its timeout. */
const QUORUM_CHECK_MILLISECONDS = 3000;

const lastKnown = perUser(() => ({ others: [] }));

/** Returns the `name` and the client `urls` of the other members that serve clients. */
export function otherMembers() {
  return lastKnown().others;
}

/**
 * Keeps the banner in `element` up to date until the session ends. The polls also detect the end of
 * the token, which an open stream outlives.
 */
export async function monitorHealth(element) {
  const { signal, prompt } = currentSession();
  let problems = [];
  let mayReadStatus = !prompt;
  let pause = new AbortController();
  const showNews = () => {
    show(element, problems);
    pause.abort();
  };
  for (const type of ["quorumchange", "stale"]) addEventListener(type, showNews, { signal });
  show(element, problems);
  for (;;) {
    await waitUntilVisible(signal);
    if (signal.aborted) return;
    try {
      if (!mayReadStatus && !prompt) await Promise.all([checkSession(), loadMembers()]);
      problems = mayReadStatus ? await loadProblems() : await checkQuorum();
    } catch (error) {
      // If the member is unreachable, another banner says so.
      if (error.status === 403) {
        mayReadStatus = false;
        continue;
      }
    }
    if (signal.aborted) return;
    show(element, problems);
    pause = new AbortController();
    await sleep(isReadingLocally() ? LOCAL_POLL_MILLISECONDS : POLL_MILLISECONDS, pause.signal);
  }
}

async function loadProblems() {
  const known = lastKnown();
  const state = await (await request("/cluster")).json();
  known.others = state.members
    .filter(({ id, role }) => id !== state.member_id && role !== "learner")
    .map(({ name, endpoints }) => ({ name, urls: endpoints.map(({ url }) => url) }));
  const own = state.members.find(({ id }) => id === state.member_id);
  // A member that sheds load can fail the read although it has a quorum.
  if (own?.read_seconds != null) setQuorum(true);
  else if (own?.role === "no leader") setQuorum(false);
  return state.healthy ? [] : state.problems.filter(({ severity }) => severity !== "advice");
}

/** Records the other members, for a user who may not read the status of the cluster. */
async function loadMembers() {
  const known = lastKnown();
  const list = await call("cluster/member/list", {}).catch(() => null);
  if (!list) return;
  known.others = list.members
    .filter(({ ID, isLearner }) => ID !== list.header.member_id && !isLearner)
    .map(({ name, clientURLs = [] }) => ({ name, urls: clientURLs }));
}

/** Checks what anyone may know, for a user who may not read the status of the cluster. */
async function checkQuorum() {
  const signal = AbortSignal.timeout(QUORUM_CHECK_MILLISECONDS);
  try {
    await request("/readyz/linearizable_read", { signal });
    setQuorum(true);
  } catch (error) {
    if (error.status === 503 || signal.aborted) setQuorum(false);
  }
  return [];
}

function show(element, problems) {
  const [first, ...others] = problems;
  element.className = isReadingLocally() || first?.severity === "error" ? "is-error" : "";
  update(
    element,
    isReadingLocally() &&
      h(
        "p",
        null,
        h("strong", null, "No quorum. "),
        "Keys and services are this member's local data: read-only, and possibly stale.",
        lastCurrentTime() && ` Last known to be current at ${formatTime(lastCurrentTime())}.`,
      ),
    first &&
      h(
        "p",
        { class: "cluster-problem" },
        `Cluster problem: ${first.message}${others.length > 0 ? ` (and ${others.length} more)` : ""}. `,
        h("a", { href: "#/cluster" }, "Show problems"),
      ),
  );
}
