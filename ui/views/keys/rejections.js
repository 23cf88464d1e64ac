// Finds the revision that a named watcher rejects, and the keys that this revision has changed.
//
// A watcher rejects the state of its keys, which is the state since their last change. The report on
// watchers does not name that revision, but with `changed_after` it counts a watcher as rejecting
// only if its keys have changed later. A binary search therefore finds the revision.

import { readChanges } from "../../api/changes.js";
import { getJson } from "../../api/client.js";

/** The maximum number of watchers that each step of the search reads. */
const WATCHERS_MAX = 100;
/** The maximum number of keys that are named for a revision. */
const KEYS_MAX = 5;

/** @typedef {{ name: string, user: string, state: string }} NamedWatcher */

/**
 * @typedef {object} Report A response of `/watchers`.
 * @property {number} revision
 * @property {{ key: string }[]} watchers
 * @property {{ watchers: NamedWatcher[] }} named
 */

/**
 * @typedef {object} Rejection
 * @property {number} revision
 * @property {string[]} keys The first keys that the revision has changed.
 * @property {boolean} hasMoreKeys
 * @property {boolean} isOfSelection Whether it has changed the selected key or folder.
 */

/** @param {NamedWatcher} watcher */
function idOf({ user, name }) {
  return JSON.stringify([user, name]);
}

/** Finds the rejections by the watchers of one key or folder, and remembers the last results. */
export class RejectionFinder {
  /**
   * @param {{ key: string, isFolder: boolean }} selection
   * @param {string} scope The outermost folder around it whose watchers the user may list.
   * @param {AbortSignal} signal
   */
  constructor(selection, scope, signal) {
    this.selection = selection;
    this.scope = scope;
    this.signal = signal;
    /** @type {Map<string, Rejection | null>} */
    this.known = new Map();
  }

  /**
   * Returns what each of some watchers rejects as of `revision`, or `null` where that is unknown.
   *
   * @param {NamedWatcher[]} watchers
   * @param {number} revision
   */
  async find(watchers, revision) {
    /** @type {Map<string, Promise<Report>>} */
    const reports = new Map();
    /** @param {string} filter */
    const report = (filter) => {
      const route = `/watchers?prefix=${this.scope}&revision=${revision}&limit=${WATCHERS_MAX}`;
      const result = reports.get(filter) ?? getJson(route + filter, { signal: this.signal });
      reports.set(filter, result);
      return result;
    };
    /** @type {Map<string, Rejection | null>} */
    const found = new Map();
    for (const id of watchers.map(idOf)) found.set(id, await this.findOne(id, revision, report));
    this.known = found;
    return [...found.values()];
  }

  /**
   * @param {string} id
   * @param {number} current
   * @param {(filter: string) => Promise<Report>} report
   */
  async findOne(id, current, report) {
    /** @param {Report} report */
    const isRejecting = ({ named }) =>
      named.watchers.some((watcher) => idOf(watcher) === id && watcher.state === "rejected");
    /** @param {number} revision */
    const rejectsLater = async (revision) =>
      revision < current && isRejecting(await report(`&changed_after=${revision}`));
    const known = this.known.get(id);
    if (known && !(await rejectsLater(known.revision))) return known;
    const all = await report("");
    // The rejected change could be outside the scope, and then a harmless one would be blamed.
    const isContained = all.watchers.every(({ key }) => key.startsWith(this.scope));
    if (!isContained || !isRejecting(all)) return null;
    return this.describe(await findFirstFalse(current, rejectsLater));
  }

  /**
   * Looks up the keys of a revision. Returns `null` if the history no longer has them.
   *
   * @param {number} revision
   * @returns {Promise<Rejection | null>}
   */
  async describe(revision) {
    const { key, isFolder } = this.selection;
    const keys = await changedKeys(this.scope, true, revision, KEYS_MAX + 1);
    if (keys.length === 0) return null;
    return {
      revision,
      keys: keys.slice(0, KEYS_MAX).reverse(),
      hasMoreKeys: keys.length > KEYS_MAX,
      isOfSelection: (await changedKeys(key, isFolder, revision, 1)).length > 0,
    };
  }
}

/**
 * Returns up to `limit` of the keys that a revision has changed, unless it has been compacted.
 *
 * @param {string} key
 * @param {boolean} isFolder
 * @param {number} revision
 * @param {number} limit
 * @returns {Promise<string[]>}
 */
async function changedKeys(key, isFolder, revision, limit) {
  const page = await readChanges(key, isFolder, limit, { revision: revision + 1 });
  /** @type {{ key: string, revision: number }[]} */
  const changes = revision > page.compactRevision ? page.changes : [];
  return changes.filter((change) => change.revision === revision).map((change) => change.key);
}

/**
 * Returns the first number for which `test` is false, given that it is false from there to `last`.
 * The search begins at `last`, because a report on recent revisions is the cheapest.
 *
 * @param {number} last
 * @param {(number: number) => Promise<boolean>} test
 */
async function findFirstFalse(last, test) {
  let [below, first] = [0, last];
  for (let step = 1; first - below > 1; step *= 2) {
    const probe = Math.max(first - step, Math.floor((below + first) / 2));
    if (await test(probe)) below = probe;
    else first = probe;
  }
  return first;
}
