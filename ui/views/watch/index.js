// The view "watch": the changes of the keys below a folder, the newest first.
//
// The address tells where it begins: `#/watch/app/?since=10m` (also `30s`, `2h`, `1d`), `?since=1234` (after a revision)
// or `?since=all` (as far as the history goes).

import { visibleTab, watchKeys } from "../../api/client.js";
import { Change, ChangeLog } from "./change-log.js";
import { createChangeList } from "./change-list.js";
import { fill, h, update } from "../../util/dom.js";
import { countOf, formatNumber, formatTime } from "../../util/format.js";
import { copyText } from "../keys/copy-menu.js";
import { addressOf, keyOfText, shownKey } from "../../util/keys.js";
import { readablePrefixes } from "../../api/permissions.js";
import { firstRevision, presentRevision, revisionAt, timesOf } from "../../api/revisions.js";

const UNITS = { s: 1e3, m: 60e3, h: 3600e3, d: 86400e3 };
const STARTS = { "": "now", "1m": "1 minute ago", "10m": "10 minutes ago", "1h": "1 hour ago", "1d": "1 day ago", all: "the beginning" };
const MISSING = "Some changes are missing: the history does not reach back to them.";
/** The shortest time between two redraws. */
const REDRAW_MILLISECONDS = 250;

/** Shows the view. */
export function show(element, address) {
  const view = new WatchView(element);
  view.open(address);
  return { update: (address) => view.open(address), close: () => view.close() };
}

class WatchView {
  constructor(element) {
    this.log = new ChangeLog();
    this.folder = h("input", { name: "folder", class: "mono", spellcheck: "false", autocapitalize: "off", autocomplete: "off", placeholder: "all keys" });
    this.since = h("select", { name: "since", onchange: () => this.go() });
    this.text = h("input", { type: "search", name: "text", placeholder: "in keys and values", spellcheck: "false", oninput: () => this.list.showNewest() });
    this.kind = h("select", { name: "kind", onchange: () => this.list.showNewest() }, h("option", { value: "" }, "all"), h("option", { value: "put" }, "puts"), h("option", { value: "delete" }, "deletes"));
    this.pauseButton = h("button", { type: "button", onclick: () => this.togglePause() }, "Pause");
    this.state = h("span", { role: "status" });
    this.counts = h("span");
    this.connection = {};
    this.list = createChangeList({
      changes: () => this.frozen ?? this.log.changes,
      matches: () => this.filter(),
      emptyText: () => this.emptyText(),
      hold: (isScrolled) => {
        if (!this.frozen || !isScrolled) this.isScrolled = isScrolled;
        this.setPaused(true);
      },
      release: () => this.isScrolled && this.setPaused(false),
      loadTimes: timesOf,
    });
    fill(
      element,
      h("h1", { class: "visually-hidden" }, "Watch"),
      h(
        "form",
        { class: "watch-bar", onsubmit: (event) => (event.preventDefault(), this.go()) },
        h("label", { class: "watch-field" }, "Keys beginning with", this.folder),
        h("label", null, "From", this.since),
        h("label", { class: "watch-field" }, "Filter", this.text),
        h("label", null, "Kind", this.kind),
        h("div", { class: "watch-buttons" }, this.pauseButton, h("button", { type: "button", onclick: () => this.copy() }, "Copy as JSON")),
        h("button", { hidden: true }) // so that Enter submits,
      ),
      h("div", { class: "watch-status" }, this.state, this.counts),
      this.list.element,
    );
  }

  /** Begins to watch what the address names. */
  open({ key, parameters }) {
    this.close();
    this.stop = new AbortController();
    this.key = key;
    this.start = parameters.get("since") ?? "";
    this.folder.value = shownKey(key);
    const starts = this.start in STARTS ? STARTS : { ...STARTS, [this.start]: /^\d+$/.test(this.start) ? `revision ${formatNumber(this.start)}` : this.start };
    fill(this.since, Object.entries(starts).map(([value, text]) => h("option", { value }, text)));
    this.since.value = this.start;
    this.notes = [];
    this.log.clear();
    this.countDrawn = 0;
    this.frozen = null;
    this.run(this.stop.signal);
  }

  /** Ends the stream. */
  close() {
    this.stop?.abort();
    clearTimeout(this.timer);
    this.timer = null;
  }

  /** Changes the address to what the fields say. */
  go() {
    const isSame = this.folder.value === shownKey(this.key);
    location.hash = this.addressSince(this.since.value, isSame ? this.key : keyOfText(this.folder.value));
  }

  addressSince(since, key = this.key) {
    const address = addressOf("watch", key);
    return address + (since && `${address.includes("?") ? "&" : "?"}since=${since}`);
  }

  /** Follows the changes while the tab is visible. */
  async run(signal) {
    this.setState("Connecting…");
    try {
      let since = await this.resolveStart(signal);
      while (!signal.aborted) {
        await visibleTab(signal);
        const hidden = new AbortController();
        const onHidden = () => document.hidden && hidden.abort();
        document.addEventListener("visibilitychange", onHidden);
        try {
          since = await this.follow(since, AbortSignal.any([signal, hidden.signal]));
        } finally {
          document.removeEventListener("visibilitychange", onHidden);
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      // A stream that is open already ends with an event, which has no status.
      if (error.status === 403 || /permission denied/.test(error.message)) await this.showForbidden(signal);
      else if (error.status === 401) this.setState("Sign in to see changes.", "warning");
      else this.setState(`The changes cannot be shown: ${error.message}`, "error");
    }
  }

  /** Says that the user may not read all keys below the folder, and which folders the user may read. */
  async showForbidden(signal) {
    this.setState(`This user may not read all keys ${this.key ? `below ${shownKey(this.key)}` : ""}.`, "error");
    const prefixes = await readablePrefixes(signal).catch(() => []);
    if (signal.aborted || prefixes.length === 0) return;
    this.notes.push([h("span", null, "Allowed: "), prefixes.slice(0, 20).map((key) => [h("a", { href: addressOf("watch", key) }, shownKey(key) || "all keys"), " "])]);
    this.draw();
  }

  /** Follows the changes after a revision until the signal. Returns the last revision that was seen. */
  async follow(since, signal) {
    let isRepeating = false; // of keys that have not changed
    this.pastUntil = await presentRevision(signal).catch(() => 0);
    const add = (type) => (data) => {
      if (isRepeating) return;
      this.log.add(new Change(type, data, data.mod_revision <= this.pastUntil ? null : new Date()));
      this.redraw();
    };
    const handlers = {
      open: () => this.setState("Live", "good"),
      interrupted: () => this.setState("Connecting again…", "warning"),
      put: add("put"),
      delete: add("delete"),
      reset: () => {
        isRepeating = true;
        this.note(MISSING);
      },
      synced: () => (isRepeating = false),
      progress: (id) => (since = Number(id)),
    };
    try {
      await watchKeys(this.key, { query: `since=${since}`, signal, handlers });
    } catch (error) {
      if (error.status !== 410) throw error;
      this.note(MISSING);
      since = (await firstRevision(signal)) - 1;
    }
    return since;
  }

  /** Finds the revision after which to begin. */
  async resolveStart(signal) {
    if (/^\d+$/.test(this.start)) return Math.min(this.start, await presentRevision(signal));
    const [, number, unit] = /^(\d+)([smhd])$/.exec(this.start) ?? [];
    if (!number && this.start !== "all") return presentRevision(signal);
    const found = number && (await revisionAt(Date.now() - number * UNITS[unit], signal));
    if (found) return found;
    const first = await firstRevision(signal);
    const time = (await timesOf([first])).get(first);
    this.note(time ? `The history begins at ${formatTime(time)}.` : "There is no history yet.");
    return first - 1;
  }

  filter() {
    const [text, kind] = [this.text.value.toLowerCase(), this.kind.value];
    return (change) => (!kind || change.type === kind) && (!text || change.contains(text));
  }

  setPaused(isPaused) {
    if (isPaused === Boolean(this.frozen)) return;
    // Changes that are not drawn yet are left out, so that nothing moves.
    this.frozen = isPaused ? this.log.changes.slice(0, this.log.changes.length - (this.log.count - this.countDrawn)) : null;
    this.draw();
  }

  togglePause() {
    this.isScrolled = false;
    this.setPaused(!this.frozen);
    if (!this.frozen) this.list.showNewest();
  }

  copy() {
    const changes = this.list.found(Infinity).reverse();
    copyText(changes.map((change) => JSON.stringify(change.toJson())).join("\n") + "\n", countOf(changes.length, "change"));
  }

  get isLive() {
    return this.connection.level === "good";
  }

  setState(text, level = "muted") {
    this.connection = { text, level };
    this.draw();
  }

  note(text) {
    if (!this.notes.includes(text)) this.notes.push(text);
    this.draw();
  }

  /** Draws soon, together with the changes that come until then; less often if the browser is late. */
  redraw() {
    if (this.timer) return;
    const due = Math.max(performance.now(), this.nextDraw ?? 0);
    this.timer = setTimeout(() => {
      this.draw();
      this.nextDraw = performance.now() + REDRAW_MILLISECONDS + 3 * (performance.now() - due);
    }, due - performance.now());
  }

  draw() {
    clearTimeout(this.timer);
    this.timer = null;
    const { count, forgotten } = this.log;
    if (!this.frozen) this.countDrawn = count;
    const waiting = count - this.countDrawn;
    this.pauseButton.textContent = this.frozen ? `Continue${waiting > 0 ? ` (${formatNumber(waiting)} new)` : ""}` : "Pause";
    this.pauseButton.classList.toggle("primary", Boolean(this.frozen));
    const { text, level } = this.frozen ? { text: "Paused", level: "warning" } : this.connection;
    update(this.state, h("span", { class: level }, text));
    update(
      this.counts,
      (this.isLive || count > 0) && h("span", null, countOf(count, "change")),
      forgotten > 0 && h("span", null, `the first ${formatNumber(forgotten)} are no longer kept`),
      this.notes.map((note) => h("span", null, note)),
    );
    this.list.draw();
  }

  /** Says why the list is empty. */
  emptyText() {
    if (!this.isLive) return "";
    if (this.log.changes.length > 0) return "No change matches the filter.";
    const earlier = h("a", { href: this.addressSince("10m") }, "Show the last 10 minutes");
    return ["Changes appear here as they happen. ", this.start === "" && earlier];
  }
}
