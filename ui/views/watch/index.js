// The Watch view: changes to the keys under a prefix, newest first.
//
// The route sets the starting point: `#/watch/app/?since=10m` (or `30s`, `2h`, `1d`), `?since=1234`
// (after that revision) or `?since=all` (the entire retained history).
//
// The last watch outlives the view and an expired token. It continues from its position when the user
// returns, so the list includes the changes in between.

import { ApiError, getJson, keyUrl, watchKeys } from "../../api/client.js";
import { formatError, isTemporary } from "../../api/errors.js";
import { readablePrefixes } from "../../api/permissions.js";
import { isQuorumError, isReadingLocally } from "../../api/quorum.js";
import { firstRevision, readTimes, revisionAt } from "../../api/revisions.js";
import { perUser } from "../../api/session.js";
import { copyText } from "../../components/clipboard.js";
import { fill, h, update } from "../../util/dom.js";
import { formatCount, formatNumber, formatTime } from "../../util/format.js";
import { displayKey, textToKey } from "../../util/keys.js";
import { routeTo } from "../../util/routes.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";
import { createChangeList } from "./change-list.js";
import { Change, ChangeLog, loadTimes } from "./change-log.js";

const UNITS = { s: 1e3, m: 60e3, h: 3600e3, d: 86400e3 };
const STARTS = {
  "": "now",
  "1m": "1 minute ago",
  "10m": "10 minutes ago",
  "1h": "1 hour ago",
  "1d": "1 day ago",
  all: "the beginning",
};
const REVISION = /^\d+$/;
const DURATION = /^(\d+)([smhd])$/;
/** The minimum interval between redraws. */
const REDRAW_MILLISECONDS = 250;
const RETRY_MILLISECONDS = 2000;
/** How long copying waits for the times of the changes. */
const COPY_MILLISECONDS = 3000;

const kept = perUser(() => ({ watch: null }));

/** Renders the view into `element`. */
export function show(element, route) {
  const view = new WatchView(element);
  view.open(chooseWatch(route, kept().watch));
  return {
    update: (route) => view.open(chooseWatch(route, null)),
    close: () => view.close(),
  };
}

/**
 * Returns the watch for a route. `last` is the watch that was open when the user left the view. The
 * link back to the view has the key that is selected in the Keys view and no starting point, so a
 * watch of a narrower or wider prefix starts where the last one did.
 */
function chooseWatch({ key, parameters }, last) {
  const since = parameters.get("since");
  if (last?.key === key && (since ?? last.start) === last.start) return last;
  const overlaps = last && (key.startsWith(last.key) || last.key.startsWith(key));
  return {
    key,
    start: since ?? (overlaps ? String(last.origin ?? last.start) : ""),
    origin: null, // the revision to which `start` was resolved
    position: null, // the revision up to which all changes have been received
    notes: new Map(), // by topic
    log: new ChangeLog(),
  };
}

/** Fails immediately instead of at the timeout of a request that needs a quorum. */
function requireQuorum() {
  if (isReadingLocally()) throw new ApiError(503, "no leader");
}

class WatchView {
  constructor(element) {
    this.folder = h("input", {
      name: "folder",
      class: "mono",
      spellcheck: "false",
      autocapitalize: "off",
      autocomplete: "off",
      placeholder: "all keys",
      oninput: () => this.draw(),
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

  /** Starts or continues a watch. */
  open(watch) {
    kept().watch = watch;
    this.watch = watch;
    ({ key: this.key, start: this.start, notes: this.notes, log: this.log } = watch);
    history.replaceState(history.state, "", this.routeSince(this.start));
    this.folder.value = displayKey(this.key);
    const label = REVISION.test(this.start) ? `revision ${formatNumber(this.start)}` : this.start;
    const starts = Object.hasOwn(STARTS, this.start) ? STARTS : { ...STARTS, [this.start]: label };
    fill(
      this.since,
      Object.entries(starts).map(([value, text]) => h("option", { value }, text)),
    );
    this.since.value = this.start;
    this.needsTimes = true;
    this.frozen = null;
    this.connect();
  }

  /** Starts the stream, or starts it again from the position that it has reached. */
  connect() {
    this.close();
    this.stop = new AbortController();
    this.notes.delete("permission");
    const { start } = this;
    if (Object.hasOwn(STARTS, start) || REVISION.test(start) || DURATION.test(start)) {
      this.run(this.stop.signal);
    } else {
      const advice = "Choose another start, or use a revision, a duration such as 10m, or all.";
      this.setState(`Invalid value for since: "${start}". ${advice}`, "error");
    }
  }

  /** Closes the watch stream. */
  close() {
    this.stop?.abort();
    clearTimeout(this.timer);
    this.timer = null;
  }

  /** Navigates to the route that the form describes. If that is the current one, retries it. */
  navigate() {
    const isSameKey = !this.isPrefixEdited;
    if (isSameKey && this.since.value === this.start) {
      if (!this.isLive) this.connect();
      return;
    }
    location.hash = this.routeSince(
      this.since.value,
      isSameKey ? this.key : textToKey(this.folder.value),
    );
  }

  routeSince(since, key = this.key) {
    const route = routeTo("watch", key);
    return route + (since && `${route.includes("?") ? "&" : "?"}since=${since}`);
  }

  /** Streams changes until `signal` is aborted or a permanent error occurs. */
  async run(signal) {
    this.setState("Connecting…");
    const { watch } = this;
    let hasGap = false;
    while (!signal.aborted) {
      try {
        if (hasGap) watch.position = await this.skipGap(watch.position, signal);
        hasGap = false;
        watch.origin ??= await this.resolveStart(signal);
        watch.position ??= watch.origin;
        await this.followWhileVisible(signal);
      } catch (error) {
        if (signal.aborted) return;
        if (error.status === 410) {
          hasGap = true;
        } else if (isTemporary(error)) {
          const text = isQuorumError(error) ? "Waiting for a quorum…" : "Reconnecting…";
          this.setState(text, "warning");
          await sleep(RETRY_MILLISECONDS, signal);
        } else if (error.status === 403) {
          return this.showForbidden(signal);
        } else {
          return this.setState(formatError("Watch failed", error), "error");
        }
      }
    }
  }

  /** Reports that access to the prefix is denied, and lists the prefixes that the user can read. */
  async showForbidden(signal) {
    const scope = this.key ? ` under ${displayKey(this.key)}` : "";
    this.setState(`You do not have permission to read all keys${scope}.`, "error");
    const prefixes = await readablePrefixes(signal).catch(() => []);
    if (signal.aborted || prefixes.length === 0) return;
    this.note("permission", [
      h("span", null, "Readable prefixes: "),
      prefixes
        .slice(0, 20)
        .map((key) => [
          h("a", { class: "in-text", href: routeTo("watch", key) }, displayKey(key) || "all keys"),
          " ",
        ]),
    ]);
  }

  /** Waits until the tab is visible, and then streams changes until it is hidden. */
  async followWhileVisible(signal) {
    const { watch } = this;
    await waitUntilVisible(signal);
    const hidden = new AbortController();
    const either = AbortSignal.any([signal, hidden.signal]);
    document.addEventListener("visibilitychange", () => hidden.abort(), { signal: either });
    const add = (type) => (data) => {
      watch.log.add(new Change(type, data));
      this.needsTimes = true;
      this.redraw();
    };
    const handlers = {
      open: () => this.setState("Live", "good"),
      interrupted: () => this.setState("Reconnecting…", "warning"),
      stale: () => this.setState("Stale: changes resume when the member has a quorum.", "warning"),
      current: () => this.setState("Live", "good"),
      put: add("put"),
      delete: add("delete"),
      progress: (revision) => (watch.position = revision),
    };
    try {
      await watchKeys(watch.key, watch.position, { signal: either, handlers });
    } finally {
      hidden.abort();
    }
  }

  /** Returns the store's revision or, without a quorum, that of the member's local data. */
  async latestRevision(signal) {
    return (await getJson(keyUrl(this.key, "prefix&keys_only&limit=1"), { signal })).revision;
  }

  /** Returns the revision after which the history continues, if it does not from `position`. */
  async skipGap(position, signal) {
    const latest = await this.latestRevision(signal);
    if (latest < position) {
      this.note("restore", `The store is back at revision ${formatNumber(latest)}.`);
      return latest;
    }
    requireQuorum();
    const compacted = Math.max(position, (await firstRevision(latest, signal)) - 1);
    const revision = formatNumber(compacted);
    // A restore raises the revision and compacts the history, so it looks like any other gap.
    this.note(
      "gap",
      `Changes up to revision ${revision} may be missing: they were compacted. ` +
        "If the cluster was restored, the listed changes before that may have been undone.",
    );
    if (compacted === position) await sleep(RETRY_MILLISECONDS, signal);
    signal.throwIfAborted();
    return compacted;
  }

  /** Resolves the starting point to the revision after which the watch starts. */
  async resolveStart(signal) {
    const latest = await this.latestRevision(signal);
    if (this.start === "") return latest;
    if (REVISION.test(this.start)) {
      if (Number(this.start) <= latest) return Number(this.start);
      this.note("start", `The store has only reached revision ${formatNumber(latest)}.`);
      return latest;
    }
    requireQuorum();
    const [, number, unit] = DURATION.exec(this.start) ?? [];
    const since = Date.now() - number * UNITS[unit];
    const revision = since > 0 && (await revisionAt(since, signal));
    if (revision) return revision;
    const first = await firstRevision(latest, signal);
    const time = (await readTimes([first], signal)).get(first);
    const text = time ? `History starts at ${formatTime(time)}.` : "There is no history yet.";
    this.note("start", text);
    return first - 1;
  }

  /** Loads the times of all changes now, because a compaction discards them. */
  async loadTimes() {
    if (!this.needsTimes || this.isLoadingTimes) return;
    const { signal } = this.stop;
    [this.needsTimes, this.isLoadingTimes] = [false, true];
    try {
      requireQuorum();
      await loadTimes(this.log.changes, signal);
    } catch {
      this.needsTimes = true;
      if (!signal.aborted) await sleep(RETRY_MILLISECONDS, signal);
    }
    this.isLoadingTimes = false;
    if (!this.stop.signal.aborted) this.redraw();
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

  async copy() {
    const changes = this.list.matching(Infinity).reverse();
    await loadTimes(changes, AbortSignal.timeout(COPY_MILLISECONDS)).catch(() => {});
    copyText(
      changes.map((change) => JSON.stringify(change.toJson())).join("\n") + "\n",
      formatCount(changes.length, "change"),
    );
  }

  get isLive() {
    return this.connection.level === "good";
  }

  /** Whether the field has another prefix than the one that is being watched. */
  get isPrefixEdited() {
    const { value } = this.folder;
    return value !== displayKey(this.key) && textToKey(value) !== this.key;
  }

  /** Returns the parts of the status. "Live" appears only if the list follows what the form says. */
  statusParts() {
    const listed = this.key ? `under ${displayKey(this.key)}` : "to all keys";
    const warnings = [
      this.frozen && this.connection.level !== "error" && "Paused",
      this.isPrefixEdited && `Press Enter to watch this prefix. The list has changes ${listed}.`,
    ].filter(Boolean);
    const parts = warnings.map((text) => ({ text, level: "warning" }));
    return this.isLive && parts.length > 0 ? parts : [this.connection, ...parts];
  }

  setState(text, level = "muted") {
    this.connection = { text, level };
    this.draw();
  }

  note(topic, content) {
    this.notes.set(topic, content);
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
    update(
      this.state,
      this.statusParts().map(({ text, level }) => h("span", { class: level }, text)),
    );
    update(
      this.counts,
      (this.isLive || count > 0) && h("span", null, formatCount(count, "change")),
      droppedCount > 0 && h("span", null, `oldest ${formatNumber(droppedCount)} discarded`),
      Array.from(this.notes.values(), (note) => h("span", null, note)),
    );
    this.list.draw();
    this.loadTimes();
  }

  /** Returns the placeholder for an empty list. */
  emptyText() {
    if (!this.isLive || this.isPrefixEdited) return "";
    if (this.log.changes.length > 0) return "No changes match the filter.";
    const earlier = h(
      "a",
      { class: "in-text", href: this.routeSince("10m") },
      "Show the last 10 minutes",
    );
    return ["Changes appear here as they happen. ", this.start === "" && earlier];
  }
}
