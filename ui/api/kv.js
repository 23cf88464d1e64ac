// Reads, writes and deletes individual keys, and inspects leases.

import { call, keyUrl, request } from "./client.js";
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
 * not exist. The key expires with `lease`, or after `ttl` seconds, if either is given. Returns the
 * new revision, or `null` if the precondition fails.
 */
export async function writeKey(key, body, expected, lease, ttl) {
  const condition = expected === null ? { "If-None-Match": "*" } : { "If-Match": `"${expected}"` };
  return conditionalResult(
    request(keyUrl(key, lease ? `lease=${lease}` : ttl ? `ttl=${ttl}` : ""), {
      method: "PUT",
      body,
      headers: condition,
    }),
  );
}

/**
 * Deletes a key if its revision is still `expected`. Returns the new revision, or `null` if the
 * precondition fails.
 */
export function deleteKey(key, expected) {
  return conditionalResult(
    request(keyUrl(key), { method: "DELETE", headers: { "If-Match": `"${expected}"` } }),
  );
}

async function conditionalResult(response) {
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

/** Returns the remaining TTL of a lease in seconds, or `null` if it is unknown. */
export async function leaseSecondsLeft(id) {
  if (isReadingLocally()) return null; // only the leader knows it
  const lease = await call("lease/timetolive", { ID: id }).catch(() => null);
  return lease && Number(lease.TTL);
}
