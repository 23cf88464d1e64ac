// The HTTP client for the member that serves the dashboard. It uses only public APIs: see
// docs/plain-http-reference.md for `/kv` and `/cluster`, and docs/api-coverage.md for `/v3`.
//
// Only this module reacts to a missing or expired token: it ends the session. A request of a session
// that has ended never settles, so no view handles that case or receives another user's data.

import { sleep } from "../util/wait.js";
import { isTemporary } from "./errors.js";
import {
  hasLocalForm,
  isQuorumError,
  isReadingLocally,
  localForm,
  setQuorum,
  setStale,
} from "./quorum.js";
import { currentSession, startSession } from "./session.js";
import { ApiError, fetchRoute, onConnectionChange } from "./transport.js";

export { ApiError };

/** A stream that is silent for this long is reopened. The member sends a comment every 15 s. */
const SILENCE_MILLISECONDS = 40_000;

const TOKEN_ERROR = /user name is empty|invalid auth token|revision of auth store is old/;
/** The routes that also respond with 401 to a valid token, if its user is not root. */
const ROOT_ROUTE = /^\/(cluster|metrics)$/;

/** Signs a user in. Throws an `ApiError` if the name or password is wrong. */
export async function signIn(name, password) {
  try {
    const body = JSON.stringify({ name, password });
    const response = await sendOnce("/v3/auth/authenticate", { method: "POST", body });
    startSession({ user: name, token: (await response.json()).token });
  } catch (error) {
    if (!/authentication is not enabled/.test(error.message)) throw error;
    startSession({});
  }
}

/**
 * Ends the session immediately, and then revokes its token. Returns `false` if the cluster cannot
 * revoke such a token, and throws an `ApiError` if the request fails.
 */
export async function signOut() {
  const { token } = currentSession();
  startSession({ prompt: { reason: "", name: "" } });
  const body = JSON.stringify({ token });
  try {
    // With `keepalive`, the request completes even if the user closes the tab.
    const options = { method: "POST", body, token, keepalive: true };
    const { revoked = false } = await (await sendOnce("/v3/tokens/revoke", options)).json();
    return revoked;
  } catch (error) {
    if (TOKEN_ERROR.test(error.message)) return true; // it has ended already
    throw error;
  }
}

/**
 * Sends a request in the current session. Throws an `ApiError` on failure. With `precedesWrite`, the
 * end of the session also drops a change.
 */
export async function request(path, { precedesWrite = false, ...options } = {}) {
  const session = currentSession();
  const isWrite = ["PUT", "DELETE"].includes(options.method);
  const signal = AbortSignal.any([session.signal, options.signal].filter(Boolean));
  let response;
  try {
    response = await send(path, { ...options, signal, token: session.token });
  } catch (error) {
    if (session.signal.aborted) return never();
    if (!(error instanceof ApiError)) throw error;
    if (error.status !== 401 && !TOKEN_ERROR.test(error.message)) {
      throw Object.assign(error, { isWrite });
    }
    if (!ROOT_ROUTE.test(path)) return requireSignIn(session, isWrite || precedesWrite);
    await checkSession();
    throw new ApiError(403, "permission denied");
  }
  // A user who is identified by a client certificate does not sign in.
  const name = response.headers.get("Callboard-User");
  if (name && !session.token && !session.signal.aborted) {
    const user = decodeURIComponent(name);
    if (user !== session.user) startSession({ user });
  }
  return session.signal.aborted ? never() : response;
}

/** Ends the session if its token is no longer valid. This needs no quorum. */
export async function checkSession() {
  await request(keyUrl("", "folders&limit=1&serializable")).catch(() => {});
}

/** Ends a session whose credentials the member has rejected. The result never settles. */
function requireSignIn(session, isWrite = false) {
  if (!session.signal.aborted && !session.prompt) {
    const reasons = [
      session.token && "Your session has expired.",
      isWrite && "Your last change was not made.",
    ];
    startSession({
      prompt: { reason: reasons.filter(Boolean).join(" "), name: session.user ?? "" },
    });
  }
  return never();
}

function never() {
  return new Promise(() => {});
}

/** Sends a GET request and parses the response as JSON. */
export async function getJson(path, options) {
  return (await request(path, options)).json();
}

/** Calls a v3 RPC through the JSON gateway: `call("kv/range", { key: "…" })`. */
export async function call(rpc, message, options = {}) {
  return (
    await request(`/v3/${rpc}`, { ...options, method: "POST", body: JSON.stringify(message) })
  ).json();
}

/**
 * Returns the route of a key, with `query` appended. The key goes in the query string, because
 * browsers and proxies remove empty, `.` and `..` segments from paths.
 */
export function keyUrl(key, query = "") {
  return `/kv?key=${key}${query && "&" + query}`;
}

/** Returns the route of the page that follows a page of a listing, if there is one. */
export function nextRoute({ next }) {
  // The link may or may not begin with a proxy's prefix.
  return next && `/kv${next.slice(next.indexOf("?"))}`;
}

/**
 * Watches the keys that start with `prefix` for changes after the revision `since`, and reconnects
 * automatically. Each change is delivered once, together with the others of its revision. Runs until
 * the required `signal` is aborted or a permanent error occurs. The error has the status 410 if the
 * history no longer continues from the last revision that was delivered.
 *
 * Calls `handlers[type](data)` for each event in docs/plain-http-reference.md, `handlers.open()` and
 * `handlers.interrupted()` when a connection opens and closes, and `handlers.progress(revision)` with
 * each revision up to which all changes have been delivered.
 */
export async function watchKeys(prefix, since, { isKeysOnly = false, signal, handlers }) {
  const session = currentSession();
  for (let failures = 0; !signal.aborted;) {
    try {
      const stream = new AbortController();
      const query = `prefix&since=${since}${isKeysOnly ? "&keys_only" : ""}`;
      const response = await request(keyUrl(prefix, query), {
        headers: { Accept: "text/event-stream" },
        signal: AbortSignal.any([signal, stream.signal]),
      });
      failures = 0;
      handlers.open?.();
      // A new connection repeats an incomplete revision, so changes wait for the end of theirs.
      const incomplete = [];
      for await (const event of eventsWhileHealthy(response, () => stream.abort())) {
        if (signal.aborted) return;
        const { type, id } = event;
        const data = event.data && JSON.parse(event.data);
        if (type === "error") {
          if (TOKEN_ERROR.test(data.message)) return requireSignIn(session);
          throw new ApiError(streamErrorStatus(data.message), data.message);
        }
        if (type === "stale") setStale(data.age_seconds);
        if (type === "put" || type === "delete") incomplete.push({ type, data });
        else if (data) handlers[type]?.(data);
        if (!id) continue;
        for (const change of incomplete.splice(0)) handlers[change.type](change.data);
        since = Number(id);
        handlers.progress?.(since);
      }
    } catch (error) {
      if (signal.aborted) return;
      if (!isTemporary(error)) throw error;
    }
    handlers.interrupted?.();
    await sleep(Math.min(250 * 2 ** failures++, 2000), signal);
  }
}

/** Returns the status that an error on an open stream would have had as a response. */
function streamErrorStatus(message) {
  if (/has been compacted/.test(message)) return 410;
  if (/permission denied/.test(message)) return 403;
  return /too many requests|no leader/.test(message) ? 503 : 400;
}

/** Sends a request. Without a quorum, a read is repeated on the member's local data. */
async function send(path, options) {
  const mayBeLocal = hasLocalForm(path, options);
  if (mayBeLocal && isReadingLocally()) return sendOnce(localForm(path), options);
  try {
    return await sendOnce(path, options);
  } catch (error) {
    if (!mayBeLocal || !isQuorumError(error)) throw error;
    setQuorum(false);
    return sendOnce(localForm(path), options);
  }
}

function sendOnce(path, { token, ...options }) {
  const headers = {
    "X-Requested-With": "XMLHttpRequest", // keeps a 401 from opening the browser's password dialog
    "Callboard-Dashboard": "1", // its watches only observe, so they do not count as watchers
    ...options.headers,
    ...(token && { Authorization: token }),
  };
  return fetchRoute(path, { ...options, headers });
}

/**
 * Yields the events of a stream until it is silent for too long, or another request stalls.
 * Browsers open only six HTTP/1 connections to a host for all their windows, so that request may be
 * waiting for this connection.
 */
async function* eventsWhileHealthy(response, abort) {
  let timer = setTimeout(abort, SILENCE_MILLISECONDS);
  const stopListening = onConnectionChange((problem) => problem?.kind === "stalled" && abort());
  try {
    for await (const event of serverSentEvents(response.body)) {
      clearTimeout(timer);
      timer = setTimeout(abort, SILENCE_MILLISECONDS);
      yield event;
    }
  } finally {
    clearTimeout(timer);
    stopListening();
  }
}

/** Parses a stream of server-sent events. */
async function* serverSentEvents(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      const blocks = (rest + value).split("\n\n");
      rest = blocks.pop();
      for (const block of blocks) {
        const event = { type: "message", data: "", id: null };
        for (const line of block.split("\n")) {
          const [, name, content] = /^(\w+): (.*)$/s.exec(line) ?? [];
          event[name === "event" ? "type" : name] = content;
        }
        yield event;
      }
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}
