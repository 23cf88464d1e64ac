// What the user who has signed in may read.

import { call, currentUser } from "./client.js";
import { bytesOfBase64, endOfPrefix, keyOfBytes } from "../util/keys.js";

/** Returns the beginnings of keys all of which the user may read. */
export async function readablePrefixes(signal) {
  const { roles = [] } = await call("auth/user/get", { name: currentUser() }, { signal });
  const answers = await Promise.all(roles.map((role) => call("auth/role/get", { role }, { signal })));
  const permissions = answers.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");
  const found = permissions.filter(({ key, range_end }) => range_end && isPrefix(keyOf(key), range_end)).map(({ key }) => keyOf(key));
  return [...new Set(found)].sort();
}

function keyOf(base64 = "") {
  return keyOfBytes(bytesOfBase64(base64));
}

function isPrefix(key, rangeEnd) {
  return keyOfBytes(endOfPrefix(key)) === keyOf(rangeEnd);
}
