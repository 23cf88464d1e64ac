// Lists the past changes to a key or a folder.

import { bytesToKey, decodeBase64, keyToBytes } from "../util/keys.js";
import { call } from "./client.js";
import { isReadingLocally } from "./quorum.js";

/**
 * Reads up to `limit` changes, newest first, that precede the change `last` if that is given. Returns
 * `{ changes, hasMore, isTracked, compactRevision }`.
 *
 * A change is `{ key, revision, position, time, user, before, after }`. `before` and `after` are
 * `{ bytes, revision, version, lease }`, or `null` if the key did not exist. `before` is `undefined`
 * if it was not kept.
 */
export async function readChanges(key, isFolder, limit, last) {
  const page = await call("history/changes", {
    key: btoa(Array.from(keyToBytes(key), (byte) => String.fromCharCode(byte)).join("")),
    prefix: isFolder,
    limit,
    before_revision: last?.revision,
    before_position: last?.position,
    prev_kv: true,
    serializable: isReadingLocally(),
  });
  return {
    changes: (page.changes ?? []).map(parseChange),
    hasMore: page.more ?? false,
    isTracked: page.tracked ?? false,
    compactRevision: Number(page.compact_revision ?? 0),
  };
}

function parseChange({ kv, deleted, position = 0, time, user, prev_kv, prev_kv_unknown }) {
  return {
    key: bytesToKey(decodeBase64(kv.key)),
    revision: Number(kv.mod_revision),
    position,
    time: time && new Date(Number(time) / 1e6),
    user,
    before: prev_kv ? parseVersion(prev_kv) : prev_kv_unknown ? undefined : null,
    after: deleted ? null : parseVersion(kv),
  };
}

function parseVersion({ value = "", mod_revision, version, lease }) {
  return {
    bytes: decodeBase64(value),
    revision: Number(mod_revision),
    version: Number(version),
    lease,
  };
}
