// The History tab: the previous values of a key, back to the last compaction.

import { formatError, request } from "../../api/client.js";
import { readKey, readKeyAt, writeKey } from "../../api/kv.js";
import { writeAccess } from "../../api/permissions.js";
import { revisionTimes } from "../../api/revisions.js";
import { renderDiff } from "../../components/diff.js";
import { confirmAction, enable, notify } from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { formatSize, formatTime } from "../../util/format.js";
import { decodeBase64, keyToBytes } from "../../util/keys.js";
import { download } from "./files.js";

const PAGE_CHANGES = 20;

/**
 * Pages through the changes to a key, newest first, as
 * `{ revision, until, version, size, isDeletion }`. `until` is the last revision that has this
 * value, or 0 for the current value. The value can be read at `until` even if `revision` is
 * compacted.
 */
class ChangePager {
  constructor(key) {
    this.key = key;
    this.next = 0; // the revision at which to read the next older value
    this.older = null; // the changes before the key's most recent creation
    this.endMessage = null; // once the history is exhausted, a message that says why
  }

  /** Returns the next page of changes. The last page may be short. */
  async page() {
    const changes = [];
    while (changes.length < PAGE_CHANGES && !this.endMessage) {
      if (this.older) {
        changes.push(...this.older.splice(0, PAGE_CHANGES - changes.length));
        if (this.older.length === 0) this.endMessage = this.olderEndMessage;
        continue;
      }
      const value = await readKeyAt(this.key, this.next, true);
      if (value === undefined) {
        this.endMessage = "Earlier values have been compacted.";
      } else if (value) {
        changes.push({
          revision: value.revision,
          until: this.next,
          version: value.version,
          size: value.size,
        });
        this.next = value.revision - 1;
      }
      if (value === null || value?.version === 1) await this.readOlder(value?.revision ?? Infinity);
    }
    return changes;
  }

  /**
   * Reads all changes from revision `first` up to `before`. This needs a watch, because versions
   * cannot be followed backward across a deletion.
   */
  async readOlder(before, first = 1) {
    const older = [];
    for await (const { events = [], canceled, compact_revision, watch_id } of watch(
      this.key,
      first,
    )) {
      if (canceled) return this.readOlder(before, Number(compact_revision));
      for (const { type, kv } of events) {
        const revision = Number(kv.mod_revision);
        if (older.length > 0) older.at(-1).until = revision - 1;
        const change = {
          revision,
          until: revision,
          version: Number(kv.version),
          size: decodeBase64(kv.value ?? "").length,
        };
        older.push({ ...change, isDeletion: type === "DELETE" });
      }
      if (watch_id === "-1" || older.at(-1)?.revision >= before) break;
    }
    this.older = older.filter(({ revision }) => revision < before).reverse();
    this.olderEndMessage =
      first > 1 ? `Changes before revision ${first} have been compacted.` : "No earlier changes.";
    if (this.older.length === 0) this.endMessage = this.olderEndMessage;
  }
}

/**
 * Yields watch responses for a key, starting at a revision. A response with watch ID -1 follows the
 * last event.
 */
async function* watch(key, start) {
  const stop = new AbortController();
  const create = { key: btoa(String.fromCharCode(...keyToBytes(key))), start_revision: start };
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

/** Renders the history of a key into `element`. */
export class KeyHistory {
  constructor(key) {
    this.key = key;
    this.changedNotice = h("p", { role: "status" });
    this.list = h("ol", { class: "changes", "aria-label": "Changes" });
    this.footer = h("p", { class: "muted", role: "status" });
    this.element = h("div", null, this.changedNotice, this.list, this.footer);
    this.restart();
  }

  /** Reloads the list, starting with the newest change. */
  restart() {
    this.changes = new ChangePager(this.key);
    fill(this.changedNotice);
    fill(this.list);
    this.showMore();
  }

  /** Reports that the key has changed. The list is not updated until the user refreshes it. */
  showChangedNotice() {
    if (!this.changedNotice.hasChildNodes()) {
      fill(
        this.changedNotice,
        "The key has changed. ",
        button("Refresh", () => this.restart()),
      );
    }
  }

  async showMore() {
    const { changes } = this;
    fill(this.footer, "Loading…");
    try {
      const page = await changes.page();
      const times = await revisionTimes(page.map(({ revision }) => revision));
      if (changes !== this.changes) return;
      const isFirst = !this.list.hasChildNodes();
      if (isFirst && page.length > 0) page[0].isNewest = true;
      this.list.append(...page.map((change) => this.item(change, times.get(change.revision))));
      if (isFirst && page.length > 0) this.list.querySelector("details").open = true;
      fill(
        this.footer,
        changes.endMessage ?? button("Show earlier changes", () => this.showMore()),
      );
    } catch (error) {
      if (changes === this.changes) {
        fill(this.footer, formatError("Failed to load the history", error));
      }
    }
  }

  item(change, time) {
    const content = h("div", { class: "change" });
    const kind = change.isDeletion ? "deleted" : change.version === 1 ? "created" : "modified";
    const summary = h(
      "summary",
      null,
      time && h("span", { class: "time" }, formatTime(time)),
      h("span", { class: `kind ${kind}` }, kind),
      h(
        "span",
        { class: "muted" },
        `revision ${change.revision}`,
        !change.isDeletion && ` · ${formatSize(change.size)}`,
      ),
    );
    const details = h(
      "details",
      {
        ontoggle: () =>
          details.open && !content.hasChildNodes() && this.showChange(change, content),
      },
      summary,
      content,
    );
    return h("li", null, details);
  }

  /** Renders the diff of a change, with buttons to restore or download its value. */
  async showChange(change, content) {
    fill(content, h("p", { class: "muted" }, "Loading…"));
    try {
      const before = change.version === 1 ? null : await readKeyAt(this.key, change.revision - 1);
      const after = change.isDeletion ? null : await readKeyAt(this.key, change.until);
      const note =
        (before === undefined && "The previous value has been compacted.") ||
        (after === undefined && "This value has been compacted.");
      const restore = button("Restore…", () => this.restore(after));
      enable(restore, true, (await writeAccess()).allowsKey(this.key));
      const buttons = after && [
        !change.isNewest && restore,
        button("Download", () => download(this.key, after.bytes)),
      ];
      const difference = renderDiff(before?.bytes ?? null, after?.bytes ?? null);
      fill(
        content,
        note && h("p", { class: "muted" }, note),
        difference,
        buttons && h("div", { class: "buttons" }, buttons),
      );
    } catch (error) {
      fill(content, h("p", { class: "error" }, formatError("Failed to load", error)));
    }
  }

  /** Restores a previous value after the user confirms the diff. */
  async restore(earlier) {
    try {
      const current = await readKey(this.key);
      const difference = renderDiff(current && current.bytes, earlier.bytes);
      const warning =
        earlier.lease && !current?.lease
          ? h("p", { class: "warning" }, "The key had a lease or TTL then, but will not expire.")
          : null;
      if (
        !(await confirmAction(
          `Restore the value from revision ${earlier.revision}?`,
          [warning, difference],
          "Restore",
        ))
      ) {
        return;
      }
      const revision = await writeKey(
        this.key,
        earlier.bytes,
        current ? current.revision : null,
        current?.lease,
      );
      if (revision === null) {
        notify(
          "Restore failed: another client modified the key. Review it and try again.",
          "error",
        );
      } else {
        notify(`Restored as revision ${revision}.`);
      }
      this.restart();
    } catch (error) {
      notify(formatError("Restore failed", error), "error");
    }
  }
}
