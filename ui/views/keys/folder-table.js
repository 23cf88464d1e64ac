// The live table of a folder's subfolders and keys, one page at a time.

import { getJson, keyUrl, nextRoute } from "../../api/client.js";
import { formatError, isTemporary } from "../../api/errors.js";
import { revisionTimes } from "../../api/revisions.js";
import { responsiveTable } from "../../components/widgets.js";
import { button, h, update } from "../../util/dom.js";
import { formatCount, formatDuration, formatSize, formatTime } from "../../util/format.js";
import { decodeBase64, displayBytes, displayKey, nameOf } from "../../util/keys.js";
import { folderRoute, keyRoute } from "../../util/routes.js";
import { sleep } from "../../util/wait.js";

const PAGE_ENTRIES = 100;
const PREVIEW_BYTES = 160;
/** The minimum interval between two loads that changes cause. */
const RELOAD_MILLISECONDS = 500;
/** How often TTLs are fetched again. A renewal causes no event. */
const TTL_SECONDS = 3;
const HEADINGS = ["Name", "Value", "Size", "TTL", "Modified"];

/** Displays the direct children of a folder in `element`. `titleId` is the ID of its heading. */
export class FolderTable {
  constructor(folder, titleId) {
    this.folder = folder;
    this.titleId = titleId;
    // The routes of the pages up to the current one.
    this.routes = [keyUrl(folder, `folders&ttl&preview=${PREVIEW_BYTES}&limit=${PAGE_ENTRIES}`)];
    this.page = null;
    this.error = null;
    this.times = new Map(); // by revision; `undefined` if the revision has been compacted
    this.stop = new AbortController();
    this.content = h("div", { class: "folder-table" });
    this.previous = button("Previous page", () => this.goToPage(this.routes.slice(0, -1)));
    this.next = button("Next page", () => this.goToPage([...this.routes, nextRoute(this.page)]));
    this.pager = h("div", { class: "buttons", hidden: true }, this.previous, this.next);
    this.element = h("div", null, this.content, this.pager);
    this.timer = setInterval(() => this.tick(), 1000);
    this.load();
  }

  goToPage(routes) {
    this.routes = routes;
    this.previous.disabled = this.next.disabled = true;
    this.load();
  }

  /** Loads the current page, and loads it again if that was requested in the meantime. */
  async load() {
    this.isStale = true;
    if (this.isLoading) return;
    this.isLoading = true;
    const { signal } = this.stop;
    while (this.isStale && !signal.aborted) {
      this.isStale = false;
      const { routes } = this;
      try {
        const page = await getJson(routes.at(-1), { signal });
        await this.loadTimes(page);
        if (routes !== this.routes) continue;
        [this.page, this.error] = [page, null];
      } catch (error) {
        if (signal.aborted) return;
        this.error = error;
      }
      this.loadedAt = Date.now();
      this.draw();
      await sleep(RELOAD_MILLISECONDS, signal);
    }
    this.isLoading = false;
  }

  async loadTimes({ entries }) {
    const revisions = [...new Set(entries.flatMap((entry) => entry.mod_revision ?? []))];
    const missing = revisions.filter((revision) => !this.times.has(revision));
    const found = missing.length > 0 ? await revisionTimes(missing) : new Map();
    this.times = new Map(revisions.map((it) => [it, this.times.get(it) ?? found.get(it)]));
  }

  /** Counts the TTLs down, and retries after a temporary error. */
  tick() {
    if (document.hidden || this.isLoading) return;
    if (this.error) {
      if (isTemporary(this.error)) this.load();
      return;
    }
    const ttls = this.page.entries.flatMap((entry) => entry.ttl ?? []);
    if (ttls.length === 0) return;
    if (this.secondsSinceLoad() >= Math.min(TTL_SECONDS, ...ttls)) this.load();
    else this.draw();
  }

  secondsSinceLoad() {
    return Math.round((Date.now() - this.loadedAt) / 1000);
  }

  draw() {
    // While the member is unreachable, the page's banner says so and the last rows stay visible.
    const error = this.error?.status === 0 && this.page ? null : this.error;
    const rows = error ? [] : this.page.entries.map((entry) => this.row(entry));
    update(
      this.content,
      error && h("p", { class: "error", role: "alert" }, formatError("Failed to load", error)),
      rows.length > 0 && responsiveTable(this.titleId, HEADINGS, rows),
    );
    this.previous.disabled = this.routes.length === 1;
    this.next.disabled = error !== null || !this.page.next;
    this.pager.hidden = this.previous.disabled && this.next.disabled;
  }

  row({ folder, keys, key, size, preview, ttl, mod_revision }) {
    if (folder) {
      const link = h("a", { href: folderRoute(folder) }, displayKey(nameOf(folder)));
      return [link, h("span", { class: "muted" }, formatCount(keys, "key")), "", "", ""];
    }
    const name = key === this.folder ? "(no name)" : displayKey(nameOf(key));
    const left = ttl - this.secondsSinceLoad();
    const time = this.times.get(mod_revision);
    return [
      h("a", { href: keyRoute(key) }, name),
      renderPreview(decodeBase64(preview), size),
      formatSize(size),
      ttl === undefined ? "" : left >= 1 ? formatDuration(left) : "< 1 s",
      time ? formatTime(time) : `revision ${mod_revision}`,
    ];
  }

  close() {
    this.stop.abort();
    clearInterval(this.timer);
  }
}

/** Renders the first bytes of a value of `size` bytes on one line. */
function renderPreview(bytes, size) {
  const isTruncated = bytes.length < size;
  const text = decodeText(bytes, isTruncated);
  if (!text) return h("span", { class: "muted" }, text === "" ? "empty" : "binary");
  const line = displayBytes(new TextEncoder().encode(text.replace(/[ \t\r\n]+/g, " ")));
  return h("code", { class: "preview" }, line, isTruncated && "…");
}

/** Returns `null` if the bytes are not text. If `isTruncated`, they may end inside a character. */
function decodeText(bytes, isTruncated) {
  try {
    const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
    return bytes.includes(0) ? null : decoder.decode(bytes, { stream: isTruncated });
  } catch {
    return null;
  }
}
