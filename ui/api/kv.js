// Reads and writes single keys.

import { call, keyUrl, request } from "./client.js";

/**
 * Reads a key: `{ key, bytes, size, revision, version, lease }`, or `null` if there is none. `rev` reads it at an earlier
 * revision; `isHead` leaves out `bytes`; `known` is an earlier result, and returned if it is still right.
 */
export async function readKey(key, { rev, isHead = false, known = null, signal } = {}) {
  try {
    const headers = known ? { "If-None-Match": `"${known.revision}"` } : {};
    const response = await request(keyUrl(key, rev ? `rev=${rev}` : ""), { method: isHead ? "HEAD" : "GET", headers, signal });
    if (response.status === 304) return known;
    const header = (name) => response.headers.get(name);
    const bytes = isHead ? null : new Uint8Array(await response.arrayBuffer());
    return {
      key,
      bytes,
      size: bytes ? bytes.length : Number(header("Content-Length")),
      revision: revisionOf(response.headers),
      version: Number(header("Callboard-Version")),
      lease: header("Callboard-Lease"),
    };
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

/** Reads a key at an earlier revision, like `readKey`. Returns `undefined` if that revision is compacted. */
export async function readPast(key, rev, isHead) {
  try {
    return await readKey(key, { rev, isHead });
  } catch (error) {
    if (error.status !== 410) throw error;
  }
}

/**
 * Writes a key if it still has the revision `expected`, or, with `null`, if it does not exist. Returns the new revision,
 * or `null` if the condition is false.
 */
export async function writeKey(key, body, expected, lease) {
  const condition = expected === null ? { "If-None-Match": "*" } : { "If-Match": `"${expected}"` };
  return unlessChanged(request(keyUrl(key, lease ? `lease=${lease}` : ""), { method: "PUT", body, headers: condition }));
}

/** Deletes a key if it still has the revision `expected`. Returns the new revision, or `null` if it has another one. */
export function deleteKey(key, expected) {
  return unlessChanged(request(keyUrl(key), { method: "DELETE", headers: { "If-Match": `"${expected}"` } }));
}

async function unlessChanged(response) {
  try {
    const { headers } = await response;
    return revisionOf(headers) || Number(headers.get("Callboard-Revision"));
  } catch (error) {
    if (error.status === 412) return null;
    throw error;
  }
}

function revisionOf(headers) {
  return Number((headers.get("ETag") ?? "").replace(/\D/g, ""));
}

/** Returns when revisions were made, as a map of dates. It has only those that the member knows. */
export async function revisionTimes(revisions) {
  const { revisions: known = [] } = await call("history/revisiontimes", { revisions }).catch(() => ({}));
  return new Map(known.map(({ revision, time }) => [Number(revision), new Date(Number(time) / 1e6)]));
}

/** Grants a lease of some seconds. Returns its ID. */
export async function grantLease(seconds) {
  return (await call("lease/grant", { TTL: seconds })).ID;
}

/** Returns the number of seconds that a lease has left, or `null` if that is not known. */
export async function leaseSecondsLeft(id) {
  const lease = await call("lease/timetolive", { ID: id }).catch(() => null);
  return lease && Number(lease.TTL);
}

/** Explains an error of a request to a person who wanted to do something: "Not deleted: …". */
export function explained(failure, error) {
  if (error.status === 403) return `${failure}: your user may not do this.`;
  return `${failure}: ${error.message}.`;
}
