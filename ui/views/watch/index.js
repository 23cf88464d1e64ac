// The Watch view: changes to the keys under a prefix, newest first.
//
// The route sets the starting point: `#/watch/app/?since=10m` (or `30s`, `2h`, `1d`), `?since=1234`
// (after that revision) or `?since=all` (the entire retained history).

import { getJson, keyUrl, watchKeys } from "../../api/client.js";
import { readablePrefixes } from "../../api/permissions.js";
import { isQuorumError, isReadingLocally } from "../../api/quorum.js";
import {
  allRevisionTimes,
  currentRevision,
  firstRevision,
  revisionAt,
} from "../../api/revisions.js";
import { copyText } from "../../components/clipboard.js";
import { fill, h, update } from "../../util/dom.js";
import { formatCount, formatNumber, formatTime } from "../../util/format.js";
import { displayKey, textToKey } from "../../util/keys.js";
import { routeTo } from "../../util/routes.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";
import { createChangeList } from "./change-list.js";
import { Change, ChangeLog } from "./change-log.js";

const UNITS = { s: 1e3, m: 60e3, h: 3600e3, d: 86400e3 };
const STARTS = {
  "": "now",
  "1m": "1 minute ago",
  "10m": "10 minutes ago",
  "1h": "1 hour ago",
  "1d": "1 day ago",
  all: "the beginning",
};
const COMPACTED_NOTE = "Some changes are missing: they have been compacted.";
/** The minimum interval between redraws. */
const REDRAW_MILLISECONDS = 250;
const RETRY_MILLISECONDS = 2000;

/** Renders the view into `element`. */
export function show(element, route) {
  const view = new WatchView(element);
  view.open(route);
  return { update: (route) => view.open(route), close: () => view.close() };
}

class WatchView {
  constructor(element) {
    this.log = new ChangeLog();
    this.folder = h("input", {
      name: "folder",
      class: "mono",
      spellcheck: "false",
      autocapitalize: "off",
      autocomplete: "off",
      placeholder: "all keys",
    });
    this.since = h("select", { name: "since", onchange: () => this.navigate() });
    this.text = h("input", {
      type: "search",
      name: "text",
      placeholder: "in keys and values",
      spellcheck: "false",
      oninput: () => this.list.showNewest(),
    });
    this.kind = h(
      "select",
      { name: "kind", onchange: () => this.list.showNewest() },
      h("option", { value: "" }, "all"),
      h("option", { value: "put" }, "puts"),
      h("option", { value: "delete" }, "deletes"),
    );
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
      loadTimes: allRevisionTimes,
    });
    fill(
      element,
      h("h1", { class: "visually-hidden" }, "Watch"),
      h(
        "form",
        { class: "watch-bar", onsubmit: (event) => (event.preventDefault(), this.navigate()) },
        h("label", { class: "watch-field" }, "Key prefix", this.folder),
        h("label", null, "Since", this.since),
        h("label", { class: "watch-field" }, "Filter", this.text),
        h("label", null, "Type", this.kind),
        h(
          "div",
          { class: "watch-buttons" },
          this.pauseButton,
          h("button", { type: "button", onclick: () => this.copy() }, "Copy as JSON"),
        ),
        h("button", { hidden: true }), // lets Enter submit the form
      ),
      h("div", { class: "watch-status" }, this.state, this.counts),
      this.list.element,
    );
  }

  /** Starts watching the prefix in the route. */
  open({ key, parameters }) {
    this.close();
    this.stop = new AbortController();
    this.key = key;
    this.start = parameters.get("since") ?? "";
    this.folder.value = displayKey(key);
    const starts =
      this.start in STARTS
        ? STARTS
        : {
            ...STARTS,
            [this.start]: /^\d+$/.test(this.start)
              ? `revision ${formatNumber(this.start)}`
              : this.start,
          };
    fill(
      this.since,
      Object.entries(starts).map(([value, text]) => h("option", { value }, text)),
    );
    this.since.value = this.start;
    this.notes = [];
    this.log.clear();
    this.countDrawn = 0;
    this.frozen = null;
    this.run(this.stop.signal);
  }

  /** Closes the watch stream. */
  close() {
    this.stop?.abort();
    clearTimeout(this.timer);
    this.timer = null;
  }

  /** Navigates to the route that the form describes. */
  navigate() {
    const isSame = this.folder.value === displayKey(this.key);
    location.hash = this.routeSince(
      this.since.value,
      isSame ? this.key : textToKey(this.folder.value),
    );
  }

  routeSince(since, key = this.key) {
    const route = routeTo("watch", key);
    return route + (since && `${route.includes("?") ? "&" : "?"}since=${since}`);
  }

  /** Streams changes while the tab is visible. */
  async run(signal) {
    this.setState("Connecting…");
    try {
      let since = await this.waitForStart(signal);
      while (!signal.aborted) {
        await waitUntilVisible(signal);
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
      // On an open stream, the error arrives as an event and has no HTTP status.
      if (error.status === 403 || /permission denied/.test(error.message)) {
        await this.showForbidden(signal);
      } else if (error.status === 401) {
        this.setState("Sign in to view changes.", "warning");
      } else {
        this.setState(`Watch failed: ${error.message}`, "error");
      }
    }
  }

  /** Reports that access to the prefix is denied, and lists the prefixes that the user can read. */
  async showForbidden(signal) {
    const scope = this.key ? ` under ${displayKey(this.key)}` : "";
    this.setState(`You do not have permission to read all keys${scope}.`, "error");
    const prefixes = await readablePrefixes(signal).catch(() => []);
    if (signal.aborted || prefixes.length === 0) return;
    this.notes.push([
      h("span", null, "Readable prefixes: "),
      prefixes
        .slice(0, 20)
        .map((key) => [
          h("a", { class: "in-text", href: routeTo("watch", key) }, displayKey(key) || "all keys"),
          " ",
        ]),
    ]);
    this.draw();
  }

  /**
   * Streams the changes after `since` until `signal` is aborted. Returns the last revision seen.
   */
  async follow(since, signal) {
    let isResyncing = false; // after a reset, the server resends unchanged keys
    this.historyEnd = await this.latestRevision(signal).catch(() => 0);
    const add = (type) => (data) => {
      if (isResyncing) return;
      this.log.add(
        new Change(type, data, data.mod_revision <= this.historyEnd ? null : new Date()),
      );
      this.redraw();
    };
    const handlers = {
      open: () => this.setState("Live", "good"),
      interrupted: () => this.setState("Reconnecting…", "warning"),
      stale: () => this.setState("Stale: changes resume when the member has a quorum.", "warning"),
      current: () => this.setState("Live", "good"),
      put: add("put"),
      delete: add("delete"),
      reset: () => {
        isResyncing = true;
        this.note(COMPACTED_NOTE);
      },
      synced: () => (isResyncing = false),
      progress: (id) => (since = Number(id)),
    };
    try {
      await watchKeys(this.key, { query: `since=${since}`, signal, handlers });
    } catch (error) {
      if (error.status !== 410) throw error;
      this.note(COMPACTED_NOTE);
      since = (await firstRevision(signal)) - 1;
    }
    return since;
  }

  /** Returns the store's revision or, without a quorum, that of the member's local data. */
  async latestRevision(signal) {
    if (!isReadingLocally()) return currentRevision(signal);
    return (await getJson(keyUrl(this.key, "prefix&keys_only&limit=1"), { signal })).revision;
  }

  /** Like `resolveStart`, but retries while there is no quorum. */
  async waitForStart(signal) {
    for (;;) {
      try {
        const since = await this.resolveStart(signal);
        if (since !== null) return since;
      } catch (error) {
        if (signal.aborted || !isQuorumError(error)) throw error;
      }
      this.setState("Waiting for a quorum…", "warning");
      await sleep(RETRY_MILLISECONDS, signal);
    }
  }

  /**
   * Resolves the starting point to the revision after which the watch starts, or to `null` if that
   * needs a quorum and there is none.
   */
  async resolveStart(signal) {
    if (/^\d+$/.test(this.start)) return Math.min(this.start, await this.latestRevision(signal));
    const [, number, unit] = /^(\d+)([smhd])$/.exec(this.start) ?? [];
    if (!number && this.start !== "all") return this.latestRevision(signal);
    if (isReadingLocally()) return null;
    const revision = number && (await revisionAt(Date.now() - number * UNITS[unit], signal));
    if (revision) return revision;
    const first = await firstRevision(signal);
    if (isReadingLocally()) return null; // the history then appears to be empty
    const time = (await allRevisionTimes([first])).get(first);
    this.note(time ? `History starts at ${formatTime(time)}.` : "There is no history yet.");
    return first - 1;
  }

  filter() {
    const [text, kind] = [this.text.value.toLowerCase(), this.kind.value];
    return (change) => (!kind || change.type === kind) && (!text || change.contains(text));
  }

  setPaused(isPaused) {
    if (isPaused === Boolean(this.frozen)) return;
    // Exclude changes that have not been drawn yet, so that the rows do not shift.
    this.frozen = isPaused
      ? this.log.changes.slice(0, this.log.changes.length - (this.log.count - this.countDrawn))
      : null;
    this.draw();
  }

  togglePause() {
    this.isScrolled = false;
    this.setPaused(!this.frozen);
    if (!this.frozen) this.list.showNewest();
  }

  copy() {
    const changes = this.list.matching(Infinity).reverse();
    copyText(
      changes.map((change) => JSON.stringify(change.toJson())).join("\n") + "\n",
      formatCount(changes.length, "change"),
    );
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

  /**
   * Schedules a redraw that batches the changes arriving until then. Backs off when the browser
   * falls behind.
   */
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
    const { count, droppedCount } = this.log;
    if (!this.frozen) this.countDrawn = count;
    const waiting = count - this.countDrawn;
    this.pauseButton.textContent = this.frozen
      ? `Resume${waiting > 0 ? ` (${formatNumber(waiting)} new)` : ""}`
      : "Pause";
    this.pauseButton.classList.toggle("primary", Boolean(this.frozen));
    const { text, level } = this.frozen ? { text: "Paused", level: "warning" } : this.connection;
    update(this.state, h("span", { class: level }, text));
    update(
      this.counts,
      (this.isLive || count > 0) && h("span", null, formatCount(count, "change")),
      droppedCount > 0 && h("span", null, `oldest ${formatNumber(droppedCount)} discarded`),
      this.notes.map((note) => h("span", null, note)),
    );
    this.list.draw();
  }

  /** Returns the placeholder for an empty list. */
  emptyText() {
    if (!this.isLive) return "";
    if (this.log.changes.length > 0) return "No changes match the filter.";
    const earlier = h(
      "a",
      { class: "in-text", href: this.routeSince("10m") },
      "Show the last 10 minutes",
    );
    return ["Changes appear here as they happen. ", this.start === "" && earlier];
  }
}
