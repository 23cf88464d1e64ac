// The line that says how many clients watch a key, and what has become of its last change.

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

/** Creates the line for a key, and keeps it up to date until `signal` is aborted. */
export function watchersLine(key, signal) {
  const element = h("p", { class: "watchers muted", title: MEANING });
  poll(element, key, signal);
  return element;
}

async function poll(element, key, signal) {
  if (!isReadingLocally() && !(await writeAccess()).allowsKey(key)) return;
  while (!signal.aborted) {
    await waitUntilVisible(signal);
    try {
      const response = await peek(`/watchers?key=${key}&limit=${NAMED_MAX}`, { signal });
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
  const state =
    behind > 0
      ? h("span", { class: "bad" }, `${formatNumber(behind)} behind (${names.join(", ")}${more})`)
      : "all current";
  return [
    total === 0 ? (missing ? "No known watchers" : "Not watched") : [`Watched by ${formatNumber(total)}, `, state],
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
