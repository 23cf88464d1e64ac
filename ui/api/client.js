// The HTTP client for the member that serves the dashboard. It uses only public APIs: see
// docs/plain-http-reference.md for `/kv` and `/cluster`, and docs/api-coverage.md for `/v3`.
//
// The auth token is held only in this module's memory, so it is lost when the page is unloaded.

import { sleep } from "../util/wait.js";
import {
  hasLocalForm,
  isQuorumError,
  isReadingLocally,
  localForm,
  setQuorum,
  setStale,
} from "./quorum.js";
import { ApiError, fetchRoute, onConnectionChange } from "./transport.js";

export { ApiError };

/** A stream that is silent for this long is reopened. The member sends a comment every 15 s. */
const SILENCE_MILLISECONDS = 40_000;

let token = null;
let userName = null;
let promptSignIn = null; // set by `onSignInRequired`
let pendingSignIn = null;
let hasDeclined = false; // whether the user dismissed the sign-in dialog

/** Returns the name of the current user, or `null`. */
export function currentUser() {
  return userName;
}

/** Returns whether the user signed in with a password, as opposed to a client certificate. */
export function hasToken() {
  return token !== null;
}

/**
 * Sets the function that prompts for sign-in when a request requires it. The function receives a
 * reason and resolves to whether the user signed in.
 */
export function onSignInRequired(prompt) {
  promptSignIn = prompt;
}

/** Prompts for sign-in, even if the user declined before. Resolves to whether they signed in. */
export async function offerSignIn(reason = "") {
  pendingSignIn ??= promptSignIn(reason).finally(() => (pendingSignIn = null));
  hasDeclined = !(await pendingSignIn);
  return !hasDeclined;
}

/** Signs a user in. Throws an `ApiError` if the name or password is wrong. */
export async function signIn(name, password) {
  const response = await send("/v3/auth/authenticate", {
    method: "POST",
    body: JSON.stringify({ name, password }),
  });
  token = (await response.json()).token;
  userName = name;
}

/** Discards the token and the user name. */
export function signOut() {
  token = null;
  userName = null;
}

/**
 * Sends a request. If it requires authentication, prompts for sign-in and retries once. Throws an
 * `ApiError` on failure.
 */
export async function request(path, options = {}) {
  const usedToken = token;
  try {
    return await send(path, options);
  } catch (error) {
    if (!requiresSignIn(error) || !promptSignIn) throw error;
    if (token === usedToken) {
      token = null;
      const isSignedIn =
        !hasDeclined && (await offerSignIn(usedToken ? "Your session has expired." : ""));
      if (!isSignedIn) throw new ApiError(401, "sign-in required");
    }
    return send(path, options);
  }
}

/** Sends a request for information that is optional, and so never prompts for sign-in. */
export function peek(path, options = {}) {
  return send(path, options);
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
 * Watches all keys that start with `prefix`, and reconnects automatically without missing changes.
 * Runs until the required `signal` is aborted or a permanent error occurs.
 *
 * Calls `handlers[type](data, id)` for each event in docs/plain-http-reference.md, `handlers.open()`
 * and `handlers.interrupted()` when a connection opens and closes, and `handlers.progress(id)` with
 * each revision up to which all changes have been delivered.
 */
export async function watchKeys(prefix, { query = "", signal, handlers }) {
  let lastId = null;
  for (let failures = 0; !signal.aborted;) {
    try {
      const headers = { Accept: "text/event-stream", ...(lastId && { "Last-Event-ID": lastId }) };
      const stream = new AbortController();
      const response = await request(keyUrl(prefix, `prefix&${query}`), {
        headers,
        signal: AbortSignal.any([signal, stream.signal]),
      });
      failures = 0;
      handlers.open?.();
      for await (const event of eventsWhileHealthy(response, () => stream.abort())) {
        if (event.id) lastId = event.id;
        if (event.type === "error") throw new ApiError(400, JSON.parse(event.data).message);
        if (event.type === "stale") setStale(JSON.parse(event.data).age_seconds);
        if (event.data) handlers[event.type]?.(JSON.parse(event.data), event.id);
        if (event.id) handlers.progress?.(event.id);
        if (signal.aborted) return;
      }
    } catch (error) {
      if (signal.aborted) return;
      const isPermanent =
        error instanceof ApiError &&
        error.status >= 400 &&
        error.status < 500 &&
        error.status !== 429;
      // If the session has expired, the next attempt prompts for sign-in.
      const isSessionExpired = error.status === 400 && requiresSignIn(error);
      if (isPermanent && !isSessionExpired) throw error;
    }
    handlers.interrupted?.();
    await sleep(Math.min(250 * 2 ** failures++, 2000), signal);
  }
}

function requiresSignIn(error) {
  return (
    error.status === 401 ||
    /user name is empty|invalid auth token|revision of auth store is old/.test(error.message)
  );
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

async function sendOnce(path, options) {
  const headers = {
    "X-Requested-With": "XMLHttpRequest", // keeps a 401 from opening the browser's password dialog
    "Callboard-Dashboard": "1", // its watches only observe, so they do not count as watchers
    ...options.headers,
    ...(token && { Authorization: token }),
  };
  const response = await fetchRoute(path, { ...options, headers });
  // A user who is identified by a client certificate does not sign in.
  const name = response.headers.get("Callboard-User");
  if (name && !token && userName !== decodeURIComponent(name)) {
    userName = decodeURIComponent(name);
    dispatchEvent(new Event("identified"));
  }
  return response;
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

/** Formats a request error for display, prefixed with the failed action: "Delete failed: …". */
export function formatError(action, error) {
  if (error.status === 403) return `${action}: permission denied.`;
  return `${action}: ${error.message}.`;
}
