// Follows a `/services` route, including drained instances, with conditional long polls. Nothing is
// requested while the page is hidden.

import { request } from "../../api/client.js";
import { isQuorumError, isReadingLocally } from "../../api/quorum.js";
import { sleep, waitUntilVisible } from "../../util/wait.js";

/** The timeout of a poll. It is below the idle timeout of any usual proxy. */
const WAIT_SECONDS = 4;
/** The minimum interval between polls, which limits the load during a rollout. */
const INTERVAL_MILLISECONDS = 300;
const RETRY_MILLISECONDS = 2000;

/**
 * Calls `onResult(json)` with the route's response now and after each change, and `onError(error)`
 * after each failure. Runs until `signal` is aborted.
 */
export async function follow(route, signal, { onResult, onError }) {
  let etag = null;
  while (!signal.aborted) {
    await waitUntilVisible(signal);
    // A long poll fails without a quorum.
    const isLocal = isReadingLocally();
    const interval = sleep(isLocal ? RETRY_MILLISECONDS : INTERVAL_MILLISECONDS, signal);
    try {
      const response = await (etag && !isLocal
        ? request(`${route}?all&wait&timeout=${WAIT_SECONDS}`, {
            headers: { "If-None-Match": etag },
            waitSeconds: WAIT_SECONDS,
            signal,
          })
        : request(`${route}?all`, { signal }));
      if (response.status !== 304) {
        const result = await response.json();
        if (signal.aborted) return;
        etag = response.headers.get("ETag");
        onResult(result);
      }
    } catch (error) {
      if (signal.aborted) return;
      const wasWaiting = etag !== null && !isLocal;
      etag = null;
      if (wasWaiting && isQuorumError(error)) continue; // a plain read falls back to local data
      onError(error);
      await sleep(RETRY_MILLISECONDS, signal);
    }
    await interval;
  }
}
