// Lists the deployments that are on trial, and those that the cluster has undone.

import { keyToBytes, prefixRangeEnd } from "../util/keys.js";
import { call } from "./client.js";
import { isReadingLocally } from "./quorum.js";

/**
 * @typedef {object} Trials
 * @property {{ revision: number, user: string }[]} open The trials of the selected keys.
 * @property {boolean} releasesKeys Whether a write takes only its own key out of a trial.
 * @property {Set<number>} reverts The revisions in which the cluster has restored previous values.
 * @property {Map<number, number>} failed For each revision of a failed deployment, the one that has
 *   undone it.
 */

/**
 * @typedef {object} Listing A response of `ListTrials`.
 * @property {{ revision: string, user?: string, keys?: string[] }[]} [open]
 * @property {{ state: string, end_revision: string, revisions: string[] }[]} [undone]
 * @property {boolean} [releases_keys]
 */

/** @param {Uint8Array} bytes */
function encodeBase64(bytes) {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

/**
 * Lists the open trials of a key or folder, and the trials that were undone after `endedAfter`. That
 * needs a quorum, and the result is empty without one.
 *
 * @param {string} key
 * @param {boolean} isFolder
 * @param {{ endedAfter?: number, signal?: AbortSignal, precedesWrite?: boolean }} options
 * @returns {Promise<Trials>}
 */
export async function listTrials(key, isFolder, options = {}) {
  const { endedAfter = Number.MAX_SAFE_INTEGER, ...requestOptions } = options;
  const message = {
    key: encodeBase64(keyToBytes(key || "%00")),
    range_end: isFolder ? encodeBase64(prefixRangeEnd(key)) : "",
    ended_after: String(endedAfter),
  };
  /** @type {Listing} */
  const listing = isReadingLocally() ? {} : await call("trials/list", message, requestOptions);
  const { open = [], undone = [] } = listing;
  const reverted = undone.filter(({ state }) => state !== "REPLACED");
  return {
    open: open
      .filter(({ keys }) => keys)
      .map(({ revision, user = "" }) => ({ revision: Number(revision), user })),
    releasesKeys: listing.releases_keys ?? false,
    reverts: new Set(reverted.map((trial) => Number(trial.end_revision))),
    failed: new Map(
      undone.flatMap((trial) =>
        trial.revisions.map((revision) => [Number(revision), Number(trial.end_revision)]),
      ),
    ),
  };
}
