// The client-side model of the key tree, loaded page by page and kept current by a watch stream.
//
// A folder's `items` are in key order. Each is a key (`{ key, mod_revision, … }`), a folder, or a
// gap, which is a placeholder for entries that are not loaded yet. Gaps make it possible to jump
// straight to the middle of a large folder.

import { call, getJson, keyUrl } from "../../api/client.js";
import { formatError, isTemporary } from "../../api/errors.js";
import { isReadingLocally } from "../../api/quorum.js";
import {
  bytesToKey,
  compareKeys,
  decodeBase64,
  keyBefore,
  keyToBytes,
  prefixRangeEnd,
} from "../../util/keys.js";

const PAGE_ENTRIES = 1000;
/** How long a changed entry stays highlighted. */
const MARK_MILLISECONDS = 1600;

/** A folder. Its key ends in a slash, except for the root, whose key is empty. */
export class Folder {
  constructor(key, parent, keys = null, revision = 0) {
    this.key = key;
    this.parent = parent;
    this.keys = keys;
    this.revision = revision; // `keys` is the count at this revision plus later changes
    this.items = null;
    this.isOpen = false;
    this.error = null;
  }
}

/** The tree of folders and keys. `onChange()` is called whenever it needs to be redrawn. */
export class KeyTree {
  constructor(onChange) {
    this.onChange = onChange;
    this.root = new Folder("", null);
    this.root.isOpen = true;
    this.folders = new Map([["", this.root]]);
    this.loads = new Map(); // in-flight requests, by folder or gap
    this.lateChanges = []; // changes received while requests are in flight
    this.marked = new Set();
    this.rowCache = null;
  }

  /** Returns the visible rows in order: keys, folders, gaps and notes (`{ note, parent }`). */
  rows() {
    if (!this.rowCache) {
      this.rowCache = [];
      appendRows(this.root, this.rowCache);
    }
    return this.rowCache;
  }

  /** Expands a folder, loading it if necessary. */
  async open(folder) {
    folder.isOpen = true;
    this.changed();
    if (!folder.items) await this.load(folder);
  }

  /** Collapses a folder. */
  close(folder) {
    folder.isOpen = false;
    this.changed();
  }

  /**
   * Expands all ancestors of a key or folder and loads the page that contains it. Returns its
   * entry, or `null` if it does not exist.
   */
  async reveal(key, isFolder) {
    let folder = this.root;
    if (key === "") return folder;
    for (;;) {
      if (folder.isOpen === false || !folder.items) await this.open(folder);
      const next = childOf(folder, key);
      const at = folder.items && (await this.loadPageAt(folder, next));
      if (!at?.item) return null;
      if (next === key && at.item instanceof Folder === isFolder) return at.item;
      if (!(at.item instanceof Folder)) return null;
      folder = at.item;
    }
  }

  /** Loads the page of a folder where `key` is or would be. Returns its position, like `locate`. */
  async loadPageAt(folder, key) {
    let at = locate(folder, key);
    // The gap may already be loading from its other end, so one attempt may not be enough.
    for (let tries = 0; at.gap && tries < 4; tries++) {
      await this.fillGap(at.gap, { from: key });
      at = locate(folder, key);
    }
    return at;
  }

  /** Loads the first page of a folder, or the page after `after`. Discards all other pages. */
  load(folder, after = null) {
    return this.loadOnce(folder, async () => {
      const page = await list(folder.key, after);
      const before = folder.items;
      folder.items = [];
      this.merge(folder, page, newGap(folder, null, null), after, before);
    });
  }

  /**
   * Loads one page of a gap: by default the first, with `isBackward` the last, and with `from` the
   * page that starts at that key.
   */
  fillGap(gap, { isBackward = false, from = null } = {}) {
    const folder = gap.parent;
    return this.loadOnce(gap, async () => {
      let after = gap.after;
      if (from) after = keyBefore(from);
      else if (isBackward) after = await this.pageBefore(gap);
      const page = await list(folder.key, after);
      if (folder.items?.includes(gap)) this.merge(folder, page, gap, after);
    });
  }

  /** Returns the key after which the last page of a gap begins. */
  async pageBefore(gap) {
    const folder = gap.parent;
    const start = folder.key ? keyToBytes(folder.key) : Uint8Array.of(0);
    const end = gap.before ? keyToBytes(gap.before) : prefixRangeEnd(folder.key);
    const query = {
      key: base64(start),
      range_end: base64(end),
      limit: PAGE_ENTRIES / 2,
      keys_only: true,
      serializable: isReadingLocally(),
    };
    try {
      const { kvs } = await call("kv/range", {
        ...query,
        sort_order: "DESCEND",
        sort_target: "KEY",
      });
      const first = childOf(folder, bytesToKey(decodeBase64(kvs.at(-1).key)));
      return gap.after && compareKeys(first, gap.after) <= 0 ? gap.after : keyBefore(first);
    } catch {
      return gap.after; // the user may lack permission to read the whole range
    }
  }

  /**
   * Runs `load` unless a request for `owner` is already in flight. Stores any error in
   * `owner.error`.
   */
  loadOnce(owner, load) {
    const running = this.loads.get(owner);
    if (running) return running;
    const promise = load()
      .then(
        () => (owner.error = null),
        (error) => (owner.error = error),
      )
      .finally(() => {
        this.loads.delete(owner);
        if (this.loads.size === 0) this.lateChanges = [];
        this.changed();
      });
    this.loads.set(owner, promise);
    return promise;
  }

  /**
   * Replaces a gap with a page, adding smaller gaps for what is still missing. `before` holds the
   * folder's previous items.
   */
  merge(folder, page, gap, after, before) {
    const entries = page.entries.filter(
      (entry) => !gap.before || compareKeys(entry.folder ?? entry.key, gap.before) < 0,
    );
    const isEnd = !page.next || entries.length < page.entries.length;
    const known = new Map(before?.map((item) => [item.key, item]));
    const isReload = before?.every((item) => !item.isGap);
    const filled = entries.map((entry) =>
      this.itemOf(folder, entry, page.revision, known, isReload),
    );
    const items = filled.slice();
    if (after !== gap.after) {
      items.unshift(newGap(folder, gap.after, items[0]?.key ?? gap.before, after));
    }
    if (!isEnd) {
      items.push(newGap(folder, page.next.match(/[?&]after=([^&]*)/)[1], gap.before, gap.until));
    }
    const at = folder.items.indexOf(gap);
    folder.items =
      at < 0 ? items : folder.items.slice(0, at).concat(items, folder.items.slice(at + 1));
    folder.keys = page.keys;
    folder.revision = page.revision;
    this.applyLateChanges(folder, page.revision, filled);
  }

  itemOf(folder, entry, revision, known, isReload) {
    if (entry.folder) {
      let item = this.folders.get(entry.folder);
      if (item?.parent !== folder) {
        item = new Folder(entry.folder, folder);
        this.folders.set(entry.folder, item);
      }
      return Object.assign(item, { keys: entry.keys, revision });
    }
    const item = known.get(entry.key) ?? { key: entry.key, parent: folder };
    if (isReload && item.mod_revision !== entry.mod_revision) {
      this.mark(item, item.mod_revision ? "changed" : "added");
    }
    item.mod_revision = entry.mod_revision;
    return item;
  }

  /** Replays the changes that happened after a page's revision but before the page arrived. */
  applyLateChanges(folder, revision, filled) {
    const late = this.lateChanges.filter(
      (change) => change.revision > revision && change.key.startsWith(folder.key),
    );
    if (late.length === 0) return;
    const fresh = new Set(filled);
    for (const change of late) {
      folder.keys += change.countDelta;
      const isKnown = this.folders.has(childOf(folder, change.key));
      const subfolder = this.applyToItems(folder, change);
      if (subfolder && !isKnown) fresh.add(subfolder);
      if (fresh.has(subfolder)) subfolder.keys += change.countDelta;
    }
  }

  /**
   * Applies changes `{ key, revision, countDelta }` in order. `countDelta` is the change in the
   * number of keys.
   */
  apply(changes) {
    if (this.loads.size > 0) this.lateChanges = this.lateChanges.concat(changes);
    for (const change of changes) {
      for (let folder = this.root; folder;) {
        if (change.revision > folder.revision) folder.keys += change.countDelta;
        const subfolder = folder.items && this.applyToItems(folder, change);
        if (change.countDelta !== 0 || !folder.isOpen) this.mark(folder, "changed");
        folder = subfolder;
      }
    }
    this.changed();
    this.removeMarksSoon();
  }

  /** Applies a change to a folder's items. Returns the subfolder that contains the key, if any. */
  applyToItems(folder, { key, revision, countDelta }) {
    const child = childOf(folder, key);
    const { item, at, gap } = locate(folder, child);
    if (gap) return null;
    const isFolder = child !== key || (key.endsWith("/") && key !== folder.key);
    if (!item) {
      if (countDelta < 1) return null;
      const added = isFolder
        ? new Folder(child, folder, 0, revision - 1)
        : { key, parent: folder, mod_revision: revision };
      if (isFolder) this.folders.set(child, added);
      folder.items.splice(at, 0, added);
      this.rowCache = null;
      this.mark(added, "added");
      return isFolder ? added : null;
    }
    if (isFolder) return item;
    if (item.mod_revision >= revision) return null;
    item.mod_revision = revision;
    this.mark(item, countDelta < 0 ? "deleted" : countDelta > 0 ? "added" : "changed");
    return null;
  }

  mark(item, kind) {
    if (kind === "changed" && item.mark && item.mark !== kind) return;
    item.mark = kind;
    item.markedAt = Date.now();
    this.marked.add(item);
  }

  removeMarksSoon() {
    this.markTimer ??= setTimeout(() => {
      this.markTimer = null;
      this.removeMarks();
    }, MARK_MILLISECONDS / 2);
  }

  /** Clears expired highlights and removes deleted entries. */
  removeMarks() {
    const removed = new Set();
    for (const item of this.marked) {
      if (item.markedAt + MARK_MILLISECONDS > Date.now()) continue;
      this.marked.delete(item);
      if (item !== this.root && (item.mark === "deleted" || item.keys <= 0)) removed.add(item);
      item.mark = null;
    }
    for (const folder of new Set(Array.from(removed, (item) => item.parent))) {
      folder.items = folder.items?.filter((item) => !removed.has(item));
    }
    if (this.marked.size > 0) this.removeMarksSoon();
    this.changed();
  }

  /**
   * Reloads all expanded folders but `skipped`, each around the key that `keyInView(folder)` returns.
   * Returns the oldest revision read. The result is not finite if the caller has to retry.
   */
  async refresh(keyInView, skipped = null, folder = this.root) {
    const from = keyInView(folder);
    await this.load(folder, from && keyBefore(from));
    if (folder.error) return isTemporary(folder.error) ? NaN : Infinity;
    let oldest = folder.revision;
    for (const item of folder.items) {
      if (item.key === skipped) continue;
      if (item.isOpen) oldest = Math.min(oldest, await this.refresh(keyInView, skipped, item));
      else item.items &&= null; // reloaded when it is next expanded
    }
    this.removeMarksSoon();
    return oldest;
  }

  /** Invalidates the cached rows and requests a redraw. */
  changed() {
    this.rowCache = null;
    this.onChange();
  }
}

/**
 * Creates a gap between the entries `after` and `before`, either of which may be `null`. The range
 * from `until` to `before` is known to be empty.
 */
function newGap(folder, after, before, until = null) {
  return { isGap: true, key: after ?? "", parent: folder, after, before, until, error: null };
}

function list(key, after) {
  return getJson(keyUrl(key, `folders&limit=${PAGE_ENTRIES}${after ? `&after=${after}` : ""}`));
}

/** Returns the direct child of `folder` on the path to `key`: the key itself or a subfolder. */
function childOf(folder, key) {
  const slash = key.indexOf("/", folder.key.length);
  return slash < 0 ? key : key.slice(0, slash + 1);
}

/**
 * Searches a folder for a key. Returns the index `at`, along with the matching `item` or the `gap`
 * that may contain it.
 */
function locate(folder, key) {
  const items = folder.items;
  let [low, high] = [0, items.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (compareKeys(items[middle].key, key) < 0) low = middle + 1;
    else high = middle;
  }
  if (items[low]?.key === key && !items[low].isGap) return { item: items[low], at: low };
  const gap = items[low - 1]?.isGap && items[low - 1];
  if (gap && !(gap.until && compareKeys(key, gap.until) > 0)) return { gap, at: low };
  return { at: low };
}

function appendRows(folder, rows) {
  const isRejected = folder.error && !isTemporary(folder.error);
  if (isRejected || (folder.error && !folder.items)) {
    rows.push({ note: formatError("Failed to load", folder.error), parent: folder, isError: true });
  } else if (!folder.items) {
    rows.push({ note: "Loading…", parent: folder });
  } else if (folder.items.length === 0) {
    rows.push({ note: "No keys.", parent: folder });
  }
  for (const item of folder.items ?? []) {
    rows.push(item);
    if (item.isOpen) appendRows(item, rows);
  }
}

function base64(bytes) {
  return btoa(String.fromCharCode(...bytes));
}

/** Returns the depth of an entry. Children of the root have depth 1. */
export function depthOf(item) {
  let depth = 0;
  for (let folder = item.parent; folder; folder = folder.parent) depth++;
  return depth;
}
