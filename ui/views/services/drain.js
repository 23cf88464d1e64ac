// The buttons that drain and resume instances and hosts, by writing and deleting keys.

import { keyUrl, request } from "../../api/client.js";
import { formatError } from "../../api/errors.js";
import { confirmAction, enable, notify } from "../../components/widgets.js";
import { h } from "../../util/dom.js";
import { displayKey, textToKey } from "../../util/keys.js";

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
    const attributes = {
      type: "button",
      "aria-label": `${verb} ${subject}`,
      "data-change": JSON.stringify({ verb, subject, keys }),
      onclick: (event) => change(JSON.parse(event.currentTarget.dataset.change)),
    };
    const element = h("button", attributes, verb + noun);
    enable(element, true, !access || keys.every((key) => access.allowsKey(key)));
    return element;
  };
  const ofInstance = drains.filter((key) => key === instanceKey);
  const ofHost = drains.filter((key) => key !== instanceKey);
  return [
    render("", displayKey(`${service}/${id}`), instanceKey, ofInstance),
    render(" host", `host ${instance.host}`, `${prefix}_drained/hosts/${host}`, ofHost),
  ];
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
    notify(`${isDrain ? "Drained" : "Resumed"} ${subject}.`);
  } catch (error) {
    notify(formatError(`${verb} failed`, error), "error");
  }
}
