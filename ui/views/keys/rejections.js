// Finds the revisions that a named watcher rejects, and the keys that they have changed.
//
// A watcher rejects the state of its keys, so any change since its last confirmation may be the cause.
// The report on watchers does not name the last of them, but with `changed_after` it counts a watcher
// as rejecting only if its keys have changed later. A binary search therefore finds that revision.

import { readChanges } from "../../api/changes.js";
import { getJson } from "../../api/client.js";

/** The maximum number of watchers that each step of the search reads. */
const WATCHERS_MAX = 100;
/** The maximum number of keys that are named for a revision. */
const KEYS_MAX = 5;
/** The maximum number of changes that are read to find the first rejected one. */
const CHANGES_MAX = 20;

/** @typedef {{ name: string, user: string, state: string, applied_revision?: number }} NamedWatcher */

/**
 * @typedef {object} Report A response of `/watchers`.
 * @property {number} revision
 * @property {{ key: string }[]} watchers
 * @property {{ watchers: NamedWatcher[] }} named
 */

/**
 * @typedef {object} Rejection
 * @property {number | null} first The first revision that may be the cause, if that is known.
 * @property {number} revision The last one.
 * @property {string[]} keys The first keys that these revisions have changed.
 * @property {boolean} hasMoreKeys
 * @property {boolean} isOfSelection Whether a change to the selected key or folder may be the cause.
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
    for (const watcher of watchers) {
      found.set(idOf(watcher), await this.findOne(watcher, revision, report));
    }
    this.known = found;
    return [...found.values()];
  }

  /**
   * @param {NamedWatcher} rejecting
   * @param {number} current
   * @param {(filter: string) => Promise<Report>} report
   */
  async findOne(rejecting, current, report) {
    const id = idOf(rejecting);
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
    return this.describe(await findFirstFalse(current, rejectsLater), rejecting.applied_revision);
  }

  /**
   * Looks up the changes up to `revision` since the one that was `applied`. Returns `null` if the
   * history no longer has any.
   *
   * @param {number} revision
   * @param {number | undefined} applied
   * @returns {Promise<Rejection | null>}
   */
  async describe(revision, applied) {
    const { key, isFolder } = this.selection;
    const after = Math.min(applied ?? revision, revision - 1);
    const { changes, isComplete } = await changesBetween(this.scope, true, after, revision);
    if (changes.length === 0) return null;
    const keys = [...new Set(changes.map((change) => change.key))];
    const first = isComplete ? changes[0].revision : after + 1;
    const own = await changesBetween(key, isFolder, after, revision);
    return {
      first: applied === undefined ? null : first,
      revision,
      keys: keys.slice(0, KEYS_MAX),
      hasMoreKeys: keys.length > KEYS_MAX || !isComplete,
      isOfSelection: applied === undefined || own.changes.length > 0 || !own.isComplete,
    };
  }
}

/**
 * Returns the last changes after the revision `after` and up to `last`, oldest first, and whether
 * those are all.
 *
 * @param {string} key
 * @param {boolean} isFolder
 * @param {number} after
 * @param {number} last
 */
async function changesBetween(key, isFolder, after, last) {
  const page = await readChanges(key, isFolder, CHANGES_MAX, { revision: last + 1 });
  /** @type {{ key: string, revision: number }[]} */
  const listed = page.changes;
  const changes = listed.filter(({ revision }) => revision > Math.max(after, page.compactRevision));
  const isCut = page.hasMore && changes.length === listed.length;
  return { changes: changes.reverse(), isComplete: !isCut && after >= page.compactRevision };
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
