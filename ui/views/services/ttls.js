// Follows the remaining TTLs of a service's instances. A heartbeat causes no event, so they are
// polled.

import { keyUrl, peek } from "../../api/client.js";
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
      const response = await peek(keyUrl(folder, `folders&ttl&limit=${KEYS_MAX}`), { signal });
      const { entries } = await response.json();
      onResult(new Map(entries.map(({ key, ttl }) => [key, ttl ?? null])));
    } catch (error) {
      if (signal.aborted) return;
      onResult(new Map());
      if ([401, 403].includes(error.status)) return;
    }
    await sleep(POLL_MILLISECONDS, signal);
  }
}
