// The Services view: the registered services and the drains, next to the instances of the selected one.

import { formatError } from "../../api/errors.js";
import { writeAccess } from "../../api/permissions.js";
import { perSession } from "../../api/session.js";
import { BASE_PATH } from "../../api/transport.js";
import { responsiveTable } from "../../components/widgets.js";
import { fill, h, update } from "../../util/dom.js";
import { formatCount, formatDuration, formatNumber } from "../../util/format.js";
import { displayKey, displayText, textToKey } from "../../util/keys.js";
import { folderRoute, keyRoute, routeTo } from "../../util/routes.js";
import { drainButtons, followDrains, resumeButton } from "./drain.js";
import { follow } from "./follow.js";
import { followTtls } from "./ttls.js";

/** The maximum number of services or instances displayed. The filter finds the others. */
const ROWS_MAX = 200;
const HEADINGS = ["Instance", "Address", "TTL", "Weight", "Tags", "Metadata", "Traffic"];
/** The maximum number of services that stay listed after they have lost their instances. */
const KNOWN_MAX = 10_000;

// This outlives the view, so a service that has lost its last instance stays listed as empty.
const knownNames = perSession(() => new Set());

/** Renders the view into `element`. The route's key is a slash and the name of a service. */
export function show(element, route) {
  const view = new ServicesView(element);
  view.update(route);
  return view;
}

/** The latest response of a route, and the error if the latest request failed. */
class LiveResult {
  constructor(route, onChange) {
    this.json = null;
    this.error = null;
    this.stop = new AbortController();
    follow(route, this.stop.signal, {
      onResult: (json) => {
        [this.json, this.error] = [json, null];
        onChange();
      },
      onError: (error) => {
        // While the member is unreachable, the page's banner says so and the result stays visible.
        if (error.status !== 0 || !this.json) [this.json, this.error] = [null, error];
        onChange();
      },
    });
  }

  /** Renders what to show as long as there is no response. */
  placeholder() {
    if (!this.error) return h("p", { class: "muted late" }, "Loading…");
    const text =
      this.error.status === 403
        ? "You do not have permission to read these services."
        : formatError("Failed to load", this.error);
    return h("p", { class: "error", role: "alert" }, text);
  }
}

class ServicesView {
  constructor(element) {
    this.name = null; // of the selected service, encoded like a key
    this.instances = null;
    this.ttls = null; // by key; `null` until they are followed
    this.access = null;
    this.drains = null; // `null` until they are followed
    this.drainsError = null;
    this.serviceFilter = searchField("Filter services", () => {
      this.drawServices();
      this.drawDrains();
    });
    this.instanceFilter = searchField("Filter instances", () => this.drawInstances());
    this.list = h("nav", { class: "service-list", "aria-label": "Services" });
    this.drainList = h("section", { class: "drain-list", "aria-label": "Drains", hidden: true });
    this.title = h("h1", { id: "service-title" });
    this.summary = h("span", { class: "muted" });
    this.header = h("header", null, this.title, this.summary, this.instanceFilter);
    this.body = h("div");
    fill(
      element,
      h("section", { class: "services-side" }, this.serviceFilter, this.list, this.drainList),
      h("section", { class: "service-detail", "aria-label": "Instances" }, this.header, this.body),
    );
    this.services = new LiveResult("/services", () => this.draw());
  }

  update({ key }) {
    this.select(key.slice(1) || null);
    this.draw();
  }

  select(name) {
    if (name === this.name) return;
    this.name = name;
    this.ttls = null;
    this.instanceFilter.value = "";
    this.instances?.stop.abort();
    this.instances = name && new LiveResult(`/services/${name}`, () => this.drawInstances());
  }

  draw() {
    const first = this.services.json && listedServices(this.services.json)[0];
    if (this.name === null && first) this.select(textToKey(first.name));
    if (this.services.json && !this.drains) this.followDrains(this.services.json.prefix);
    this.drawServices();
    this.drawInstances();
    writeAccess().then((access) => {
      this.access = access;
      this.drawInstances();
      this.drawDrains();
    });
  }

  followDrains(prefix) {
    this.drains = [];
    followDrains(textToKey(prefix), this.services.stop.signal, {
      onResult: (drains) => {
        [this.drains, this.drainsError] = [drains, null];
        this.drawDrains();
      },
      onError: (error) => {
        if (error.status !== 0) [this.drains, this.drainsError] = [[], error];
        this.drawDrains();
      },
    });
  }

  drawDrains() {
    const { drains, drainsError: error } = this;
    this.drainList.hidden = !drains?.length && !error;
    const matches = filter(drains ?? [], this.serviceFilter, ({ subject }) => subject);
    const item = (drain) =>
      h("li", null, h("span", null, drain.subject), resumeButton(drain, this.access));
    update(
      this.drainList,
      h("h2", null, "Drains"),
      h("p", { class: "muted" }, "A drain stays in force after its instances have stopped."),
      h("ul", null, matches.slice(0, ROWS_MAX).map(item)),
      error
        ? h("p", { class: "error", role: "alert" }, formatError("Failed to load", error))
        : countNote(matches.length, "drains"),
    );
  }

  drawServices() {
    const { json } = this.services;
    if (!json) return update(this.list, this.services.placeholder());
    const matches = filter(listedServices(json), this.serviceFilter, ({ name }) => name);
    const links = matches.slice(0, ROWS_MAX).map((service) => serviceLink(service, this.name));
    const strays = json.skipped?.keys.filter(({ key }) => serviceOf(json, key) === null) ?? [];
    const skipped = strays.length > 0 && skippedKeys({ count: strays.length, keys: strays });
    update(this.list, links, countNote(matches.length, "services"), skipped);
  }

  drawInstances() {
    const catalog = this.services.json;
    this.header.hidden = this.name === null;
    if (this.name === null) {
      return update(this.body, catalog && instructions(catalog.prefix));
    }
    const { json } = this.instances;
    const folder = catalog && `${textToKey(catalog.prefix)}${this.name}/`;
    update(this.title, displayKey(this.name));
    const drained = json?.instances.filter((instance) => instance.drained_by).length;
    update(
      this.summary,
      json && formatCount(json.instances.length, "instance"),
      drained > 0 && `, ${formatNumber(drained)} drained`,
      json && folder && [" · ", h("a", { href: folderRoute(folder) }, "Show keys and TTLs")],
    );
    if (!json) return update(this.body, this.instances.placeholder());
    if (folder && !this.ttls) {
      this.ttls = new Map();
      followTtls(folder, this.instances.stop.signal, (ttls) => {
        this.ttls = ttls;
        this.drawInstances();
      });
    }
    const matches = filter(json.instances, this.instanceFilter, (instance) =>
      [instance.id, addressOf(instance), ...instance.tags, ...metadataOf(instance)].join("\n"),
    );
    const rows = matches
      .slice(0, ROWS_MAX)
      .map((instance) => [
        ...instanceRow(instance, folder, this.ttls?.get(folder + textToKey(instance.id))),
        catalog && drainButtons(textToKey(catalog.prefix), this.name, instance, this.access),
      ]);
    const table = rows.length > 0 && responsiveTable(this.title.id, HEADINGS, rows);
    update(this.body, table, countNote(matches.length, "instances"), skippedKeys(json.skipped));
  }

  close() {
    this.services.stop.abort();
    this.instances?.stop.abort();
  }
}

/**
 * Returns the services of a catalog by name, including as empty those that had instances earlier
 * or have only invalid registrations.
 */
function listedServices(catalog) {
  const listed = new Map(catalog.services.map((service) => [service.name, service]));
  const known = knownNames();
  for (const name of listed.keys()) if (known.size < KNOWN_MAX) known.add(name);
  const invalid = catalog.skipped?.keys.map(({ key }) => serviceOf(catalog, key)) ?? [];
  const names = new Set([...listed.keys(), ...known, ...invalid.filter(Boolean)]);
  return [...names].sort().map((name) => listed.get(name) ?? { name, instances: 0 });
}

/** Renders a service with its number of instances, which is marked if none receives traffic. */
function serviceLink({ name, instances, drained = 0 }, selected) {
  const note = drained > 0 ? `, ${formatNumber(drained)} drained` : "";
  const label = instances > 0 ? formatCount(instances, "instance") + note : "empty";
  return h(
    "a",
    {
      href: routeTo("services", `/${textToKey(name)}`),
      "aria-current": textToKey(name) === selected && "true",
      "aria-label": `${name}, ${label}`,
    },
    h("span", { class: "name" }, displayText(name)),
    " ", // so that the label contains the visible text
    h(
      "span",
      { class: instances > drained ? "count" : "count bad" },
      instances > 0 ? formatNumber(instances) + note : "empty",
    ),
  );
}

/** Returns the name of the service in whose folder a key is, or `null` if there is none. */
function serviceOf({ prefix }, key) {
  const [name, ...rest] = key.slice(prefix.length).split("/");
  return rest.length > 0 && !["", ".", "..", "_drained"].includes(name) ? name : null;
}

function searchField(label, oninput) {
  return h("input", { type: "search", placeholder: label, "aria-label": label, oninput });
}

/** Returns the items whose text contains the text of a search field, ignoring case. */
function filter(items, field, textOf) {
  const part = field.value.trim().toLowerCase();
  return part ? items.filter((item) => textOf(item).toLowerCase().includes(part)) : items;
}

/** Says so if a list is empty or truncated. */
function countNote(count, noun) {
  if (count > 0 && count <= ROWS_MAX) return null;
  const text =
    count === 0
      ? `No ${noun}.`
      : `Showing ${ROWS_MAX} of ${formatNumber(count)} ${noun}. Use the filter to find others.`;
  return h("p", { class: "muted" }, text);
}

/** `ttl` is `null` if the instance has none, and `undefined` if that is unknown. */
function instanceRow(instance, folder, ttl) {
  const { id, weight, tags } = instance;
  const labels = (texts) => texts.map((text) => h("span", { class: "tag" }, displayText(text)));
  return [
    [
      h("a", { href: folder && keyRoute(folder + textToKey(id)) }, displayText(id)),
      instance.drained_by && [" ", h("span", { class: "tag warning" }, "drained")],
    ],
    h("code", null, addressOf(instance)),
    ttl === undefined ? "" : ttl === null ? "none" : ttl >= 1 ? formatDuration(ttl) : "< 1 s",
    formatNumber(weight),
    labels(tags),
    labels(metadataOf(instance)),
  ];
}

function addressOf({ scheme, host, port }) {
  return `${scheme ? `${scheme}://` : ""}${host.includes(":") ? `[${host}]` : host}:${port}`;
}

function metadataOf({ meta }) {
  return Object.entries(meta).map(([name, value]) => `${name}=${value}`);
}

/** Explains how to register the first instance. */
function instructions(prefix) {
  const key = `${textToKey(prefix)}web/a`;
  const route = key.startsWith("/") ? `/kv${key}?ttl=60` : `/kv?key=${key}&ttl=60`;
  return [
    h("h1", null, "No services are registered"),
    h("p", null, "This command registers an instance for 60 seconds. Repeat it as a heartbeat."),
    h(
      "pre",
      { class: "value" },
      `curl -X PUT -d 10.0.0.5:8080 '${location.origin}${BASE_PATH}${route}'`,
    ),
  ];
}

/** Lists keys below the services prefix that do not describe an instance. */
function skippedKeys(skipped) {
  if (!skipped) return null;
  const { count, keys } = skipped;
  const item = ({ key, error }) =>
    h("li", null, h("a", { href: keyRoute(textToKey(key)) }, displayText(key)), `: ${error}`);
  return h(
    "section",
    { class: "skipped-keys" },
    h("h2", { class: "warning" }, `${formatCount(count, "invalid registration")} skipped`),
    h("ul", null, keys.map(item)),
    count > keys.length && h("p", { class: "muted" }, `Showing the first ${keys.length}.`),
  );
}
