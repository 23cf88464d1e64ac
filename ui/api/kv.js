// Reads, writes and deletes keys, and inspects leases.

import { call, keyUrl, request } from "./client.js";
import { isOutcomeUnknown } from "./errors.js";
import { isReadingLocally } from "./quorum.js";

/**
 * Reads a key. Returns `{ key, bytes, size, revision, version, lease }`, or `null` if the key does
 * not exist. `rev` reads at an earlier revision, and `isHead` omits `bytes`. `cached` is a previous
 * result, which is returned if it is still current.
 */
export async function readKey(key, { rev, isHead = false, cached = null, signal } = {}) {
  try {
    const headers = cached ? { "If-None-Match": `"${cached.revision}"` } : {};
    const response = await request(keyUrl(key, rev ? `rev=${rev}` : ""), {
      method: isHead ? "HEAD" : "GET",
      headers,
      signal,
    });
    if (response.status === 304) return cached;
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
    // A 404 without a revision is not about the key: the route may be missing.
    if (error.status === 404 && error.headers.has("Callboard-Revision")) return null;
    throw error;
  }
}

/**
 * Writes a key if its revision is still `expected`, or, when `expected` is `null`, if the key does
 * not exist. The key expires with `lease`, or after `ttl` seconds, if either is given. Returns `null`
 * if the precondition fails, and otherwise `{ revision, isConfirmed }`. Without `isConfirmed`, the
 * key was found to have this value, which another client may have written too.
 */
export async function writeKey(key, body, expected, lease, ttl) {
  const condition = expected === null ? { "If-None-Match": "*" } : { "If-Match": `"${expected}"` };
  try {
    const route = keyUrl(key, lease ? `lease=${lease}` : ttl ? `ttl=${ttl}` : "");
    const { headers } = await request(route, { method: "PUT", body, headers: condition });
    const revision = revisionOf(headers) || Number(headers.get("Callboard-Revision"));
    return { revision, isConfirmed: true };
  } catch (error) {
    const current = await readAfterFailure(key, error);
    const isWritten =
      current &&
      current.revision !== expected &&
      (lease ? current.lease === lease : Boolean(current.lease) === Boolean(ttl)) &&
      (await hasBytes(body, current.bytes));
    if (isWritten) return { revision: current.revision, isConfirmed: false };
    if (error.status === 412) return null;
    throw error;
  }
}

/** Deletes a key if its revision is still `expected`. Returns whether the key is gone. */
export async function deleteKey(key, expected) {
  try {
    await request(keyUrl(key), { method: "DELETE", headers: { "If-Match": `"${expected}"` } });
    return true;
  } catch (error) {
    if ((await readAfterFailure(key, error)) === null) return true;
    if (error.status === 412) return false;
    throw error;
  }
}

/**
 * Reads a key if a failed write may have been applied, and otherwise returns `undefined`. That
 * includes a failed precondition: after a lost response, a browser or a proxy repeats the request,
 * which then conflicts with itself.
 */
async function readAfterFailure(key, error) {
  if (error.status !== 412 && !isOutcomeUnknown(error)) return undefined;
  return readKey(key).catch(() => undefined);
}

async function hasBytes(body, bytes) {
  const own = new Uint8Array(await new Blob([body]).arrayBuffer());
  return own.length === bytes.length && own.every((byte, at) => byte === bytes[at]);
}

/**
 * Deletes the keys in a folder, unless one was written after the revision `since`. Returns
 * `{ revision, deleted }`, or `null` if one was.
 */
export async function deleteFolder(folder, since) {
  try {
    const route = keyUrl(folder, `prefix&unchanged_since=${since}`);
    return await (await request(route, { method: "DELETE" })).json();
  } catch (error) {
    if (error.status === 412) return null;
    throw error;
  }
}

function revisionOf(headers) {
  return Number((headers.get("ETag") ?? "").replace(/\D/g, ""));
}

/** Returns the `remaining` and the `granted` TTL of a lease in seconds, or `null` if unknown. */
export async function readLease(id) {
  if (isReadingLocally()) return null; // only the leader knows them
  const lease = await call("lease/timetolive", { ID: id }).catch(() => null);
  return lease && { remaining: Number(lease.TTL ?? 0), granted: Number(lease.grantedTTL ?? 0) };
}
