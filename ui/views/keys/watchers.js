// The line that says how many clients watch a key or a folder, and what they have applied.

import { peek } from "../../api/client.js";
import { writeAccess } from "../../api/permissions.js";
import { isReadingLocally } from "../../api/quorum.js";
import { h, update } from "../../util/dom.js";
import { formatNumber } from "../../util/format.js";
import { displayText } from "../../util/keys.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";

const POLL_MILLISECONDS = 3000;
/** The maximum number of watchers that are named. */
const NAMED_MAX = 3;
const MEANING =
  "A watcher is current once the change is written to its connection. " +
  "Its program may not have applied it yet.";

/** Creates the line for a key or a folder, and keeps it up to date until `signal` is aborted. */
export function watchersLine(key, isFolder, signal) {
  const element = h("p", { class: "watchers muted", title: MEANING });
  poll(element, key, isFolder, signal);
  return element;
}

async function poll(element, key, isFolder, signal) {
  const access = await writeAccess();
  if (!isReadingLocally() && !(isFolder ? access.allowsAllIn(key) : access.allowsKey(key))) return;
  const target = `/watchers?${isFolder ? "prefix" : "key"}=${key}&limit=${NAMED_MAX}`;
  while (!signal.aborted) {
    await waitUntilVisible(signal);
    try {
      const response = await peek(target, { signal });
      update(element, describe(await response.json()));
    } catch (error) {
      update(element);
      if ([401, 403].includes(error.status)) return;
    }
    await sleep(POLL_MILLISECONDS, signal);
  }
}

function describe({ total, behind, watchers, named, unavailable }) {
  const names = watchers.filter((watcher) => watcher.behind).map(({ address }) => address);
  const more = behind > names.length ? ", …" : "";
  const missing = unavailable.map(({ member }) => displayText(member)).join(", ");
  const lag = `${formatNumber(behind)} behind (${names.join(", ")}${more})`;
  // A watcher that rejects a change has been sent it, but keeps older values.
  const isCurrent = behind === 0 && !named?.rejected;
  const watched = [
    `Watched by ${formatNumber(total)}`,
    behind > 0 && [", ", h("span", { class: "bad" }, lag)],
    isCurrent && ", all current",
  ];
  const unwatched = missing ? "No known watchers" : "Not watched";
  return [
    total === 0 ? unwatched : watched,
    named?.watchers.length > 0 && describeNamed(named),
    missing && h("span", { class: "warning" }, ` (no report from ${missing})`),
  ];
}

function describeNamed(named) {
  const part = (state) => {
    const listed = named.watchers.filter((watcher) => watcher.state === state);
    const names = listed.map(({ name, reason }) =>
      displayText(state === "rejected" && reason ? `${name}: ${reason}` : name),
    );
    const more = named[state] > names.length ? "; …" : "";
    const who = names.length > 0 ? ` (${names.join("; ")}${more})` : "";
    const text = `${formatNumber(named[state])} ${state}${who}`;
    return named[state] > 0 && [", ", h("span", state === "rejected" ? { class: "bad" } : {}, text)];
  };
  return ["applied", "pending", "rejected"].map(part);
}
