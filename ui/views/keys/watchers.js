// The line that says how many clients watch a key or a folder, and what they have applied.

import { getJson } from "../../api/client.js";
import { writeAccess } from "../../api/permissions.js";
import { isReadingLocally } from "../../api/quorum.js";
import { listTrials } from "../../api/trials.js";
import { h, update } from "../../util/dom.js";
import { formatNumber } from "../../util/format.js";
import { ancestorsOf, displayKey, displayText } from "../../util/keys.js";
import { keyRoute } from "../../util/routes.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";
import { RejectionFinder } from "./rejections.js";

const POLL_MILLISECONDS = 3000;
/** The maximum number of watchers that are named. */
const NAMED_MAX = 3;
const MEANING =
  "A watcher is current once the change is written to its connection. " +
  "Its program may not have applied it yet.";
const WITHHELD = "Watchers and their rejections are shown only to users who may write here";

/**
 * Creates the line for a key or a folder, and keeps it up to date until `signal` is aborted. Rejected
 * versions are marked in `history`, if that is given.
 */
export function watchersLine(key, isFolder, signal, history) {
  const element = h("p", { class: "watchers muted", title: MEANING });
  const show = (report, rejections) => {
    update(element, report && describe(report, rejections, isFolder));
    const known = [...rejections].filter(([, rejection]) => rejection);
    history?.markRejected(known.map(([{ name }, rejection]) => ({ name, ...rejection })));
  };
  writeAccess().then(async (access) => {
    const mayList =
      isReadingLocally() || (isFolder ? access.allowsAllIn(key) : access.allowsKey(key));
    if (mayList) await poll({ key, isFolder }, access, signal, show);
    await pollTrials({ key, isFolder }, signal, element);
  });
  return element;
}

/** Shows the open trials to a user who may not list the watchers. */
async function pollTrials({ key, isFolder }, signal, element) {
  while (!signal.aborted) {
    await waitUntilVisible(signal);
    try {
      const { open } = await listTrials(key, isFolder, { signal });
      update(element, WITHHELD, open.map(describeTrial));
    } catch (error) {
      update(element, WITHHELD, error.status === 403 && ". Trials are shown for each key");
      if (error.status === 403) return;
    }
    await sleep(POLL_MILLISECONDS, signal);
  }
}

/** Calls `show` with each report, and with a `Map` from its rejecting watchers to what they reject. */
async function poll({ key, isFolder }, access, signal, show) {
  const target = `/watchers?${isFolder ? "prefix" : "key"}=${key}&limit=${NAMED_MAX}`;
  const folders = ancestorsOf(key).concat(isFolder ? key : []);
  const scope = folders.find((folder) => access.allowsAllIn(folder));
  const finder = scope === undefined ? null : new RejectionFinder({ key, isFolder }, scope, signal);
  while (!signal.aborted) {
    await waitUntilVisible(signal);
    try {
      const report = await getJson(target, { signal });
      const rejecting = report.named.watchers.filter(({ state }) => state === "rejected");
      // The rejection matters more than its revision, which the user may be unable to read.
      const found = await finder?.find(rejecting, report.revision).catch(() => null);
      show(report, new Map(rejecting.map((watcher, at) => [watcher, found?.[at]])));
    } catch (error) {
      show(null, new Map());
      if (error.status === 403) return;
    }
    await sleep(POLL_MILLISECONDS, signal);
  }
}

function describe(report, rejections, isFolder) {
  const { total, behind, watchers, named, unavailable, trials = [] } = report;
  const names = watchers.filter((watcher) => watcher.behind).map(({ address }) => address);
  const more = behind > names.length ? ", …" : "";
  const missing = unavailable.map(({ member }) => displayText(member)).join(", ");
  const lag = `${formatNumber(behind)} behind (${names.join(", ")}${more})`;
  // A named watcher that has been sent a change may still have older values.
  const isCurrent = behind === 0 && !named?.rejected && !named?.pending;
  const watched = [
    `Watched by ${formatNumber(total)}`,
    behind > 0 && [", ", h("span", { class: "bad" }, lag)],
    isCurrent && ", all current",
  ];
  const unwatched = missing ? "No known watchers" : "Not watched";
  return [
    total === 0 ? unwatched : watched,
    named?.watchers.length > 0 && describeNamed(named, rejections),
    missing && h("span", { class: "warning" }, ` (no report from ${missing})`),
    describeRevisions(rejections, isFolder),
    trials.map(describeTrial),
  ];
}

function describeTrial({ revision, user }) {
  const author = user ? ` by ${displayText(user)}` : "";
  const text = `Revision ${revision}${author} is on trial, and is reverted unless its job accepts it`;
  return [". ", h("span", { class: "warning" }, text)];
}

function describeNamed(named, rejections) {
  const isElsewhere =
    named.rejected === rejections.size &&
    [...rejections.values()].every((rejection) => rejection && !rejection.isOfSelection);
  const part = (state) => {
    const isBad = state === "rejected" && !isElsewhere;
    const listed = named.watchers.filter((watcher) => watcher.state === state);
    const names = listed.map(({ name, reason }) =>
      displayText(isBad && reason ? `${name}: ${reason}` : name),
    );
    const more = named[state] > names.length ? "; …" : "";
    const who = names.length > 0 ? ` (${names.join("; ")}${more})` : "";
    const what = state === "rejected" && isElsewhere ? " a change elsewhere" : "";
    const text = `${formatNumber(named[state])} ${state}${what}${who}`;
    return named[state] > 0 && [", ", h("span", { class: isBad && "bad" }, text)];
  };
  return ["applied", "pending", "rejected"].map(part);
}

/** Names each range of rejected revisions and its keys. */
function describeRevisions(rejections, isFolder) {
  const known = [...rejections.values()].filter(Boolean);
  const byRevision = new Map(known.map((it) => [`${it.first} ${it.revision}`, it]));
  const link = (key, at) => [
    at > 0 && ", ",
    h("a", { class: "in-text", href: keyRoute(key, "history") }, displayKey(key)),
  ];
  return [...byRevision.values()].map(({ first, revision, keys, hasMoreKeys, isOfSelection }) => [
    (first ?? revision) < revision
      ? `. The rejected revisions ${first} to ${revision} changed `
      : `. The rejected revision ${revision} changed `,
    keys.map(link),
    hasMoreKeys && " and other keys",
    !isOfSelection && `, but not this ${isFolder ? "folder" : "key"}`,
    first === null && "; an earlier revision may be the cause",
  ]);
}
