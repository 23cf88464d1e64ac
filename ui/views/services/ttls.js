// Follows the remaining TTLs of a service's instances. A heartbeat causes no event, so they are
// polled.

import { getJson, keyUrl } from "../../api/client.js";
import { isReadingLocally } from "../../api/quorum.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";

const POLL_MILLISECONDS = 2000;
const KEYS_MAX = 10_000;

/**
 * Calls `onResult(ttls)` with a `Map` from each key in a folder to its TTL in seconds, or to `null`
 * if it has none. Runs until `signal` is aborted or the request is denied.
 */
export async function followTtls(folder, signal, onResult) {
  while (!signal.aborted && !isReadingLocally()) {
    await waitUntilVisible(signal);
    try {
      const route = keyUrl(folder, `folders&ttl&limit=${KEYS_MAX}`);
      const { entries } = await getJson(route, { signal });
      onResult(new Map(entries.map(({ key, ttl }) => [key, ttl ?? null])));
    } catch (error) {
      if (signal.aborted) return;
      onResult(new Map());
      if (error.status === 403) return;
    }
    await sleep(POLL_MILLISECONDS, signal);
  }
}
