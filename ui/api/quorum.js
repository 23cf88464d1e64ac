// Tracks whether the member has a quorum. Without one, the dashboard shows the member's local data,
// which may be stale, and offers no changes.

let isLost = false;
let lastCurrent = null;

/** Returns whether reads return the member's local data. */
export function isReadingLocally() {
  return isLost;
}

/** Records whether the member has a quorum. Dispatches `quorumchange` if that is news. */
export function setQuorum(hasQuorum) {
  if (hasQuorum) lastCurrent = null;
  if (isLost === !hasQuorum) return;
  isLost = !hasQuorum;
  dispatchEvent(new Event("quorumchange"));
}

/**
 * Records the `stale` event of a stream, whose age may be `null`, and dispatches `stale`. The
 * health check decides about the quorum, because a stream stays stale until it has caught up.
 */
export function setStale(ageSeconds) {
  lastCurrent = ageSeconds === null ? null : new Date(Date.now() - 1000 * ageSeconds);
  dispatchEvent(new Event("stale"));
}

/** Returns when the local data was last known to be current, or `null` if no stream has said so. */
export function lastCurrentTime() {
  return lastCurrent;
}

/** Returns whether a request failed because the member cannot reach a quorum. */
export function isQuorumError({ status, message }) {
  return status === 503 && /no leader|request timed out/.test(message);
}

/** Returns whether a request reads keys or services once, which the member can do on its own. */
export function hasLocalForm(route, { method = "GET", headers = {} }) {
  return (
    ["GET", "HEAD"].includes(method) &&
    /^\/(kv|services)[^?]*\?/.test(route) &&
    !/[?&]wait(&|$)/.test(route) &&
    headers.Accept !== "text/event-stream"
  );
}

/** Returns the route that reads the same from local data. Only the leader knows the TTLs. */
export function localForm(route) {
  return `${route.replace(/&(ttl|serializable)(?=&|$)/g, "")}&serializable`;
}
