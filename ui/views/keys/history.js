// The earlier values of a key, as far back as the store keeps them.

import { request } from "../../api/client.js";
import { button, confirmAction, fill, h, notify } from "../../util/dom.js";
import { formatSize, formatTime } from "../../util/format.js";
import { download } from "./copy-menu.js";
import { shownDifference } from "../../components/diff.js";
import { explained, readKey, readPast, revisionTimes, writeKey } from "../../api/kv.js";
import { bytesOfBase64, bytesOfKey } from "../../util/keys.js";

const PAGE_CHANGES = 20;

/**
 * Lists the changes of a key, the newest first: `{ revision, until, version, size, isDeletion }`. `until` is the last
 * revision with the same value, 0 for the present one: it is there even if `revision` is compacted.
 */
class Changes {
  constructor(key) {
    this.key = key;
    this.next = 0; // the revision at which the next older value is read
    this.older = null; // the changes before the key was created last
    this.end = null; // why there are no more
  }

  /** Returns the next changes. At the end, there are fewer than a page. */
  async page() {
    const changes = [];
    while (changes.length < PAGE_CHANGES && !this.end) {
      if (this.older) {
        changes.push(...this.older.splice(0, PAGE_CHANGES - changes.length));
        if (this.older.length === 0) this.end = this.olderEnd;
        continue;
      }
      const value = await readPast(this.key, this.next, true);
      if (value === undefined) {
        this.end = "Earlier values are compacted.";
      } else if (value) {
        changes.push({ revision: value.revision, until: this.next, version: value.version, size: value.size });
        this.next = value.revision - 1;
      }
      if (value === null || value?.version === 1) await this.readOlder(value?.revision ?? Infinity);
    }
    return changes;
  }

  /** Reads all changes before a revision, from `first` on. A key that was deleted has no later one that leads to them. */
  async readOlder(before, first = 1) {
    const older = [];
    for await (const { events = [], canceled, compact_revision, watch_id } of watch(this.key, first)) {
      if (canceled) return this.readOlder(before, Number(compact_revision));
      for (const { type, kv } of events) {
        const revision = Number(kv.mod_revision);
        if (older.length > 0) older.at(-1).until = revision - 1;
        const change = { revision, until: revision, version: Number(kv.version), size: bytesOfBase64(kv.value ?? "").length };
        older.push({ ...change, isDeletion: type === "DELETE" });
      }
      if (watch_id === "-1" || older.at(-1)?.revision >= before) break;
    }
    this.older = older.filter(({ revision }) => revision < before).reverse();
    this.olderEnd = first > 1 ? `Changes before revision ${first} are compacted.` : "This is the first change.";
    if (this.older.length === 0) this.end = this.olderEnd;
  }
}

/** Yields the events of a key from a revision on. The response with the watch id -1 follows the last one. */
async function* watch(key, start) {
  const stop = new AbortController();
  const create = { key: btoa(String.fromCharCode(...bytesOfKey(key))), start_revision: start };
  const body = `${JSON.stringify({ create_request: create })}{"progress_request":{}}`;
  const response = await request("/v3/watch", { method: "POST", body, signal: stop.signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      const lines = (rest + value).split("\n");
      rest = lines.pop();
      for (const line of lines) if (line) yield JSON.parse(line).result ?? {};
    }
  } finally {
    stop.abort();
    reader.cancel().catch(() => {});
  }
}

/** The list of changes as an element. */
export class History {
  constructor(key) {
    this.key = key;
    this.news = h("p", { role: "status" });
    this.list = h("ol", { class: "changes", "aria-label": "Changes" });
    this.foot = h("p", { class: "muted", role: "status" });
    this.element = h("div", null, this.news, this.list, this.foot);
    this.restart();
  }

  /** Lists the changes from the newest on. */
  restart() {
    this.changes = new Changes(this.key);
    fill(this.news);
    fill(this.list);
    this.showMore();
  }

  /** Tells that the key has changed. The list stays as it is until the user wants the new one. */
  tellNews() {
    if (!this.news.hasChildNodes()) fill(this.news, "The key has changed. ", button("Show the new list", () => this.restart()));
  }

  async showMore() {
    const { changes } = this;
    fill(this.foot, "Loading…");
    try {
      const page = await changes.page();
      const times = await revisionTimes(page.map(({ revision }) => revision));
      if (changes !== this.changes) return;
      const isFirst = !this.list.hasChildNodes();
      if (isFirst && page.length > 0) page[0].isNewest = true;
      this.list.append(...page.map((change) => this.item(change, times.get(change.revision))));
      if (isFirst && page.length > 0) this.list.querySelector("details").open = true;
      fill(this.foot, changes.end ?? button("Show earlier changes", () => this.showMore()));
    } catch (error) {
      if (changes === this.changes) fill(this.foot, explained("The history was not read", error));
    }
  }

  item(change, time) {
    const content = h("div", { class: "change" });
    const kind = change.isDeletion ? "deleted" : change.version === 1 ? "created" : "changed";
    const summary = h(
      "summary",
      null,
      time && h("span", { class: "time" }, formatTime(time)),
      h("span", { class: `kind ${kind}` }, kind),
      h("span", { class: "muted" }, `revision ${change.revision}`, !change.isDeletion && ` · ${formatSize(change.size)}`),
    );
    const details = h("details", { ontoggle: () => details.open && !content.hasChildNodes() && this.showChange(change, content) }, summary, content);
    return h("li", null, details);
  }

  /** Shows what a change has changed, and offers its value. */
  async showChange(change, content) {
    fill(content, h("p", { class: "muted" }, "Loading…"));
    try {
      const before = change.version === 1 ? null : await readPast(this.key, change.revision - 1);
      const after = change.isDeletion ? null : await readPast(this.key, change.until);
      const note = (before === undefined && "The value before is compacted.") || (after === undefined && "This value is compacted.");
      const buttons = after && [
        !change.isNewest && button("Put this back", () => this.putBack(after)),
        button("Download", () => download(this.key, after.bytes)),
      ];
      const difference = shownDifference(before?.bytes ?? null, after?.bytes ?? null);
      fill(content, note && h("p", { class: "muted" }, note), difference, buttons && h("div", { class: "buttons" }, buttons));
    } catch (error) {
      fill(content, h("p", { class: "error" }, explained("Not read", error)));
    }
  }

  /** Makes an earlier value the present one, after a look at the difference. */
  async putBack(earlier) {
    try {
      const current = await readKey(this.key);
      const difference = shownDifference(current && current.bytes, earlier.bytes);
      if (!(await confirmAction(`Put the value of revision ${earlier.revision} back?`, difference, "Put it back"))) return;
      const revision = await writeKey(this.key, earlier.bytes, current ? current.revision : null, current?.lease);
      if (revision === null) notify("Not put back: somebody else has changed the key at this moment. Look again.", "error");
      else notify(`Put back as revision ${revision}.`);
      this.restart();
    } catch (error) {
      notify(explained("Not put back", error), "error");
    }
  }
}
