// Drains and resumes instances and hosts by writing and deleting keys, and lists those keys.

import { getJson, keyUrl, nextRoute, request } from "../../api/client.js";
import { formatError } from "../../api/errors.js";
import { confirmAction, enable, notify } from "../../components/widgets.js";
import { h } from "../../util/dom.js";
import { displayKey, textToKey } from "../../util/keys.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";

const POLL_MILLISECONDS = 2000;
const PAGE_KEYS = 10_000;
/** The key of a drain, below the folder of the drains. */
const DRAIN_KEY = /^(?:hosts\/(?<host>[^/]+)|instances\/(?<instance>[^/]+\/.+))$/;

/**
 * Follows the drains that the user may read. `/services` reports only those of registered instances.
 * Calls `onResult(drains)` with the `key` and the `subject` of each, and `onError(error)` after each
 * failure. Runs until `signal` is aborted or the request is denied.
 */
export async function followDrains(prefix, signal, { onResult, onError }) {
  let pause = new AbortController();
  addEventListener("drainchange", () => pause.abort(), { signal });
  while (!signal.aborted) {
    await waitUntilVisible(signal);
    pause = new AbortController();
    try {
      onResult(await listDrains(`${prefix}_drained/`, signal));
    } catch (error) {
      if (signal.aborted) return;
      if (error.status === 403) return onResult([]);
      onError(error);
    }
    if (!pause.signal.aborted) await sleep(POLL_MILLISECONDS, pause.signal);
  }
}

async function listDrains(folder, signal) {
  const drains = [];
  // Unlike a list, a search does not need permission to read the whole folder.
  let route = keyUrl(folder, `prefix&keys_only&contains=/&limit=${PAGE_KEYS}`);
  while (route) {
    const page = await getJson(route, { signal });
    for (const { key } of page.keys) {
      const { host, instance } = DRAIN_KEY.exec(key.slice(folder.length))?.groups ?? {};
      if (host) drains.push({ key, subject: `host ${displayKey(host)}` });
      if (instance) drains.push({ key, subject: displayKey(instance) });
    }
    route = nextRoute(page);
  }
  return drains;
}

/** Renders the button that resumes a drain from `followDrains`. */
export function resumeButton({ key, subject }, access) {
  return changeButton("Resume", { verb: "Resume", subject, keys: [key] }, access);
}

/**
 * Renders the buttons for an instance and for its host. `prefix` and `service` are encoded like
 * keys. `access` is the user's `WriteAccess`, if it is known yet.
 */
export function drainButtons(prefix, service, instance, access) {
  const [id, host] = [textToKey(instance.id), textToKey(instance.host)];
  const instanceKey = `${prefix}_drained/instances/${service}/${id}`;
  const drains = (instance.drained_by ?? []).map(textToKey);
  const render = (noun, subject, key, existing) => {
    const verb = existing.length > 0 ? "Resume" : "Drain";
    const keys = existing.length > 0 ? existing : [key];
    return changeButton(verb + noun, { verb, subject, keys }, access);
  };
  const ofInstance = drains.filter((key) => key === instanceKey);
  const ofHost = drains.filter((key) => key !== instanceKey);
  return [
    render("", displayKey(`${service}/${id}`), instanceKey, ofInstance),
    render(" host", `host ${instance.host}`, `${prefix}_drained/hosts/${host}`, ofHost),
  ];
}

function changeButton(label, { verb, subject, keys }, access) {
  const attributes = {
    type: "button",
    "aria-label": `${verb} ${subject}`,
    "data-change": JSON.stringify({ verb, subject, keys }),
    onclick: (event) => change(JSON.parse(event.currentTarget.dataset.change)),
  };
  const element = h("button", attributes, label);
  enable(element, true, !access || keys.every((key) => access.allowsKey(key)));
  return element;
}

async function change({ verb, subject, keys }) {
  const isDrain = verb === "Drain";
  const effect = h("p", null, "It receives no traffic until it is resumed, even after a restart.");
  if (isDrain && !(await confirmAction(`Drain ${subject}?`, effect, "Drain"))) return;
  try {
    for (const key of keys) {
      await request(keyUrl(key), { method: isDrain ? "PUT" : "DELETE" }).catch((error) => {
        if (error.status !== 404) throw error; // another client has resumed it
      });
    }
    notify(`${isDrain ? "Drained" : "Resumed"} ${subject}.`, "info", subject);
  } catch (error) {
    notify(formatError(`Failed to ${verb.toLowerCase()} ${subject}`, error), "error", subject);
  }
  dispatchEvent(new Event("drainchange"));
}
