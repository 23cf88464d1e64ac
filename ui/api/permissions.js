// Looks up the current user's permissions, so that views can disable what would be denied. The
// member enforces them either way.

import { bytesToKey, compareKeys, decodeBase64, prefixRangeEnd } from "../util/keys.js";
import { call } from "./client.js";
import { isReadingLocally } from "./quorum.js";
import { currentUser, perSession } from "./session.js";

/** How long permissions are reused before they are looked up again. */
const CACHE_MILLISECONDS = 5000;
/** The range end that stands for the end of the keyspace. It is also the lowest possible key. */
const ZERO = "%00";

const cache = perSession(() => ({ access: null, expires: 0 }));

/** The key ranges that a user may write. */
class WriteAccess {
  /** `ranges` are `{ start, end }`, where `end` is exclusive, or `null` if there is none. */
  constructor(ranges) {
    this.ranges = ranges.toSorted((first, second) => compareKeys(first.start, second.start));
  }

  /** Returns whether the user may write a key. */
  allowsKey(key) {
    return this.covers(keyRange(key));
  }

  /** Returns whether the user may write every key in a folder. */
  allowsAllIn(folder) {
    return this.covers(folderRange(folder));
  }

  /** Returns whether the user may write at least one key in a folder. */
  allowsAnyIn(folder) {
    const { start, end } = folderRange(folder);
    return this.ranges.some((range) => isBefore(range.start, end) && isBefore(start, range.end));
  }

  /** Returns whether the ranges together contain a range. */
  covers({ start, end }) {
    for (const range of this.ranges) {
      if (compareKeys(range.start, start) > 0) break;
      if (isBefore(start, range.end)) start = range.end;
      if (start === null || !isBefore(start, end)) return true;
    }
    return false;
  }
}

const UNRESTRICTED = new WriteAccess([folderRange("")]);

/**
 * Resolves to what the current user may write. Nothing is restricted if authentication is disabled
 * or the permissions cannot be looked up. Without a quorum, nothing may be written.
 */
export function writeAccess() {
  if (isReadingLocally()) return Promise.resolve(new WriteAccess([]));
  if (currentUser() === null) return Promise.resolve(UNRESTRICTED);
  const cached = cache();
  if (cached.expires < Date.now()) {
    cached.access = grantedRanges("WRITE").then(
      (ranges) => new WriteAccess(ranges),
      () => UNRESTRICTED,
    );
    cached.expires = Date.now() + CACHE_MILLISECONDS;
  }
  return cached.access;
}

/** Resolves to whether the current user has the root role, or may have it as far as is known. */
export async function isRoot() {
  const name = currentUser();
  if (name === null || name === "root" || isReadingLocally()) return true;
  const { roles = [] } = await call("auth/user/get", { name }).catch(() => ({}));
  return roles.includes("root");
}

/** Returns the key prefixes that the user is permitted to read in full. */
export async function readablePrefixes(signal) {
  const ranges = await grantedRanges("READ", signal);
  const prefixes = ranges.filter(({ start, end }) => folderRange(start).end === end);
  return [...new Set(prefixes.map(({ start }) => start))].sort();
}

/** Returns the ranges to which the user's roles grant `READ` or `WRITE` access. */
async function grantedRanges(access, signal) {
  const { roles = [] } = await call("auth/user/get", { name: currentUser() }, { signal });
  if (roles.includes("root")) return [folderRange("")];
  const responses = await Promise.all(
    roles.map((role) => call("auth/role/get", { role }, { signal })),
  );
  return responses
    .flatMap(({ perm = [] }) => perm)
    .filter(({ permType = "READ" }) => permType.includes(access))
    .map(({ key, range_end }) =>
      range_end ? range(decodeKey(key), decodeKey(range_end)) : keyRange(decodeKey(key)),
    );
}

function decodeKey(base64 = "") {
  return bytesToKey(decodeBase64(base64));
}

function range(start, end) {
  return { start, end: end === ZERO ? null : end };
}

function keyRange(key) {
  return { start: key, end: key + ZERO };
}

function folderRange(folder) {
  return range(folder || ZERO, bytesToKey(prefixRangeEnd(folder)));
}

function isBefore(key, end) {
  return end === null || compareKeys(key, end) < 0;
}
