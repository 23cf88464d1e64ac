// Looks up the signed-in user's read permissions.

import { bytesToKey, decodeBase64, prefixRangeEnd } from "../util/keys.js";
import { call, currentUser } from "./client.js";

/** Returns the key prefixes that the user is permitted to read in full. */
export async function readablePrefixes(signal) {
  const { roles = [] } = await call("auth/user/get", { name: currentUser() }, { signal });
  const responses = await Promise.all(
    roles.map((role) => call("auth/role/get", { role }, { signal })),
  );
  const permissions = responses
    .flatMap(({ perm = [] }) => perm)
    .filter(({ permType }) => permType !== "WRITE");
  const prefixes = permissions
    .filter(({ key, range_end }) => range_end && isPrefix(decodeKey(key), range_end))
    .map(({ key }) => decodeKey(key));
  return [...new Set(prefixes)].sort();
}

function decodeKey(base64 = "") {
  return bytesToKey(decodeBase64(base64));
}

function isPrefix(key, rangeEnd) {
  return bytesToKey(prefixRangeEnd(key)) === decodeKey(rangeEnd);
}
