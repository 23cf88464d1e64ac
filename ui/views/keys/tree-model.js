// The folders and keys that the page knows: loaded page by page, and kept current by the changes of a stream.
//
// A folder's `items` are in key order: keys `{ key, mod_revision, … }`, folders, and gaps, which stand for the entries
// that are not loaded yet. So a place in the middle of a large folder can be shown at once.

import { call, getJson, keyUrl } from "../../api/client.js";
import { explained } from "../../api/kv.js";
import { bytesOfBase64, bytesOfKey, compareKeys, endOfPrefix, justBefore, keyOfBytes, parentOf } from "../../util/keys.js";

const PAGE_ENTRIES = 1000;
/** How long a change stays marked. */
const MARK_MILLISECONDS = 1600;

/** A folder. Its key ends in a slash; the top's key is empty. */
export class Folder {
  constructor(key, parent, keys = null, revision = 0) {
    this.key = key;
    this.parent = parent;
    this.keys = keys;
    this.revision = revision; // `keys` is the number at this revision, with the later changes
    this.items = null;
    this.isOpen = false;
    this.error = null;
  }
}

/** The tree. `onChange()` is called after each change that should be drawn. */
export class KeyTree {
  constructor(onChange) {
    this.onChange = onChange;
    this.top = new Folder("", null);
    this.top.isOpen = true;
    this.folders = new Map([["", this.top]]);
    this.loads = new Map(); // running requests, by folder or gap
    this.lateChanges = []; // changes that came while requests run
    this.marked = new Set();
    this.rowCache = null;
  }

  /** Returns the visible entries in order: keys, folders, gaps, and notes `{ note, parent }`. */
  rows() {
    if (!this.rowCache) {
      this.rowCache = [];
      appendRows(this.top, this.rowCache);
    }
    return this.rowCache;
  }

  /** Opens a folder that is known. */
  async open(folder) {
    folder.isOpen = true;
    this.changed();
    if (!folder.items) await this.load(folder);
  }

  /** Closes a folder. */
  close(folder) {
    folder.isOpen = false;
    this.changed();
  }

  /** Opens all folders above a key or folder, and loads the page that has it. Returns its entry, or `null`. */
  async reveal(key, isFolder) {
    let folder = this.top;
    if (key === "") return folder;
    for (;;) {
      if (folder.isOpen === false || !folder.items) await this.open(folder);
      const next = childOf(folder, key);
      const at = folder.items && (await this.loadPlace(folder, next));
      if (!at?.item) return null;
      if (next === key && at.item instanceof Folder === isFolder) return at.item;
      if (!(at.item instanceof Folder)) return null;
      folder = at.item;
    }
  }

  /** Loads the page of a folder that has, or would have, an entry. Returns its place. */
  async loadPlace(folder, key) {
    let at = place(folder, key);
    // The gap may already be loading from its other side, so once may not be enough.
    for (let tries = 0; at.gap && tries < 4; tries++) {
      await this.fillGap(at.gap, { from: key });
      at = place(folder, key);
    }
    return at;
  }

  /** Loads a page of a folder, the first one unless `after` is given. What is known of other pages is forgotten. */
  load(folder, after = null) {
    return this.once(folder, async () => {
      const page = await list(folder.key, after);
      const before = folder.items;
      folder.items = [];
      this.merge(folder, page, newGap(folder, null, null), after, before);
    });
  }

  /** Loads a page of a gap: its beginning; its end with `isBackward`; or the page that begins with the key `from`. */
  fillGap(gap, { isBackward = false, from = null } = {}) {
    const folder = gap.parent;
    return this.once(gap, async () => {
      let after = gap.after;
      if (from) after = justBefore(from);
      else if (isBackward) after = await this.pageBefore(gap);
      const page = await list(folder.key, after);
      if (folder.items?.includes(gap)) this.merge(folder, page, gap, after);
    });
  }

  /** Returns the key after which the last page of a gap begins. */
  async pageBefore(gap) {
    const folder = gap.parent;
    const start = folder.key ? bytesOfKey(folder.key) : Uint8Array.of(0);
    const end = gap.before ? bytesOfKey(gap.before) : endOfPrefix(folder.key);
    const query = { key: base64(start), range_end: base64(end), limit: PAGE_ENTRIES / 2, keys_only: true };
    try {
      const { kvs } = await call("kv/range", { ...query, sort_order: "DESCEND", sort_target: "KEY" });
      const first = childOf(folder, keyOfBytes(bytesOfBase64(kvs.at(-1).key)));
      return gap.after && compareKeys(first, gap.after) <= 0 ? gap.after : justBefore(first);
    } catch {
      return gap.after; // a user who may not read the whole range
    }
  }

  /** Runs one request for an owner at a time. Its error is kept in the owner. */
  once(owner, load) {
    const running = this.loads.get(owner);
    if (running) return running;
    const promise = load()
      .then(() => (owner.error = null), (error) => (owner.error = error))
      .finally(() => {
        this.loads.delete(owner);
        if (this.loads.size === 0) this.lateChanges = [];
        this.changed();
      });
    this.loads.set(owner, promise);
    return promise;
  }

  /** Puts a page into the place of a gap, with smaller gaps for what is still missing. `before` are the folder's old items. */
  merge(folder, page, gap, after, before) {
    const entries = page.entries.filter((entry) => !gap.before || compareKeys(entry.folder ?? entry.key, gap.before) < 0);
    const isEnd = !page.next || entries.length < page.entries.length;
    const known = new Map(before?.map((item) => [item.key, item]));
    const isNews = before?.every((item) => !item.isGap);
    const filled = entries.map((entry) => this.itemOf(folder, entry, page.revision, known, isNews));
    const items = filled.slice();
    if (after !== gap.after) items.unshift(newGap(folder, gap.after, items[0]?.key ?? gap.before, after));
    if (!isEnd) items.push(newGap(folder, page.next.match(/[?&]after=([^&]*)/)[1], gap.before, gap.until));
    const at = folder.items.indexOf(gap);
    folder.items = at < 0 ? items : folder.items.slice(0, at).concat(items, folder.items.slice(at + 1));
    folder.keys = page.keys;
    folder.revision = page.revision;
    this.applyLateChanges(folder, page.revision, filled);
  }

  itemOf(folder, entry, revision, known, isNews) {
    if (entry.folder) {
      let item = this.folders.get(entry.folder);
      if (item?.parent !== folder) {
        item = new Folder(entry.folder, folder);
        this.folders.set(entry.folder, item);
      }
      return Object.assign(item, { keys: entry.keys, revision });
    }
    const item = known.get(entry.key) ?? { key: entry.key, parent: folder };
    if (isNews && item.mod_revision !== entry.mod_revision) this.mark(item, item.mod_revision ? "changed" : "added");
    item.mod_revision = entry.mod_revision;
    return item;
  }

  /** Applies what changed after the revision of a page and before it arrived. */
  applyLateChanges(folder, revision, filled) {
    const late = this.lateChanges.filter((change) => change.revision > revision && change.key.startsWith(folder.key));
    if (late.length === 0) return;
    const fresh = new Set(filled);
    for (const change of late) {
      folder.keys += change.difference;
      const isKnown = this.folders.has(childOf(folder, change.key));
      const below = this.applyToItems(folder, change);
      if (below && !isKnown) fresh.add(below);
      if (fresh.has(below)) below.keys += change.difference;
    }
  }

  /** Applies changes `{ key, revision, difference }` in order; `difference` is that of the number of keys. */
  apply(changes) {
    if (this.loads.size > 0) this.lateChanges = this.lateChanges.concat(changes);
    for (const change of changes) {
      for (let folder = this.top; folder; ) {
        if (change.revision > folder.revision) folder.keys += change.difference;
        const below = folder.items && this.applyToItems(folder, change);
        if (change.difference !== 0 || !folder.isOpen) this.mark(folder, "changed");
        folder = below;
      }
    }
    this.changed();
    this.removeMarksSoon();
  }

  /** Applies a change to a folder's items. Returns the folder below that has the key, too. */
  applyToItems(folder, { key, revision, difference }) {
    const child = childOf(folder, key);
    const { item, at, gap } = place(folder, child);
    if (gap) return null;
    const isFolder = child !== key || (key.endsWith("/") && key !== folder.key);
    if (!item) {
      if (difference < 1) return null;
      const added = isFolder ? new Folder(child, folder, 0, revision - 1) : { key, parent: folder, mod_revision: revision };
      if (isFolder) this.folders.set(child, added);
      folder.items.splice(at, 0, added);
      this.rowCache = null;
      this.mark(added, "added");
      return isFolder ? added : null;
    }
    if (isFolder) return item;
    if (item.mod_revision >= revision) return null;
    item.mod_revision = revision;
    this.mark(item, difference < 0 ? "deleted" : difference > 0 ? "added" : "changed");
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

  /** Removes old marks, and the entries that were deleted. */
  removeMarks() {
    const gone = new Set();
    for (const item of this.marked) {
      if (item.markedAt + MARK_MILLISECONDS > Date.now()) continue;
      this.marked.delete(item);
      if (item !== this.top && (item.mark === "deleted" || item.keys <= 0)) gone.add(item);
      item.mark = null;
    }
    for (const folder of new Set(Array.from(gone, (item) => item.parent))) {
      folder.items = folder.items?.filter((item) => !gone.has(item));
    }
    if (this.marked.size > 0) this.removeMarksSoon();
    this.changed();
  }

  /**
   * Loads all open folders again, each around the key that `keyInView(folder)` names. Returns the oldest revision. It
   * is not finite if something has to be read again.
   */
  async refresh(keyInView, folder = this.top) {
    const from = keyInView(folder);
    await this.load(folder, from && justBefore(from));
    if (folder.error) return folder.error.status >= 400 && folder.error.status < 500 ? Infinity : NaN;
    let oldest = folder.revision;
    for (const item of folder.items) {
      if (item.isOpen) oldest = Math.min(oldest, await this.refresh(keyInView, item));
      else item.items &&= null; // loaded again when it is opened
    }
    this.removeMarksSoon();
    return oldest;
  }

  /** Draws again. */
  changed() {
    this.rowCache = null;
    this.onChange();
  }
}

/** Returns a gap between two entries, which may be `null`. It is known that no entry is between `until` and `before`. */
function newGap(folder, after, before, until = null) {
  return { isGap: true, key: after ?? "", parent: folder, after, before, until, error: null };
}

function list(key, after) {
  return getJson(keyUrl(key, `folders&limit=${PAGE_ENTRIES}${after ? `&after=${after}` : ""}`));
}

/** Returns the entry of a folder that is a key, or the folder that contains it. */
function childOf(folder, key) {
  const slash = key.indexOf("/", folder.key.length);
  return slash < 0 ? key : key.slice(0, slash + 1);
}

/** Finds the entry with a key: `item`; the `gap` that may contain it; and its index `at`. */
function place(folder, key) {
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
  const isRefused = folder.error?.status >= 400 && folder.error.status < 500;
  if (isRefused || (folder.error && !folder.items)) rows.push({ note: explained("Not read", folder.error), parent: folder, isError: true });
  else if (!folder.items) rows.push({ note: "Loading…", parent: folder });
  else if (folder.items.length === 0) rows.push({ note: "There are no keys.", parent: folder });
  for (const item of folder.items ?? []) {
    rows.push(item);
    if (item.isOpen) appendRows(item, rows);
  }
}

function base64(bytes) {
  return btoa(String.fromCharCode(...bytes));
}

/** Returns how deep an entry is: 1 for the entries of the top. */
export function depthOf(item) {
  let depth = 0;
  for (let folder = item.parent; folder; folder = folder.parent) depth++;
  return depth;
}

/** Returns all folders above a key, from the top. */
export function foldersAbove(key) {
  const folders = [];
  for (let folder = key; folder !== ""; ) {
    folder = parentOf(folder);
    folders.unshift(folder);
  }
  return folders;
}
