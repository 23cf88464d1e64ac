// The HTTP client for the member that serves the dashboard. It uses only public APIs: see
// docs/plain-http.md for `/kv` and `/cluster`, and docs/api-coverage.md for `/v3`.
//
// The auth token is held only in this module's memory, so it is lost when the page is unloaded.

import { sleep } from "../util/wait.js";

/** An error response. `status` is 0 if no response was received. */
export class ApiError extends Error {
  constructor(status, message, headers) {
    super(message);
    this.status = status;
    this.headers = headers;
  }
}

let token = null;
let userName = null;
let promptSignIn = null; // set by `onSignInRequired`
let pendingSignIn = null;
let hasDeclined = false; // whether the user dismissed the sign-in dialog
const listeners = new Set();

/** Returns the name of the signed-in user, or `null`. */
export function currentUser() {
  return userName;
}

/** Calls `listener(isReachable)` after each request to report whether the member responded. */
export function onReachabilityChange(listener) {
  listeners.add(listener);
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
 * Returns the URL of a key, with `query` appended. A key that starts with a slash goes in the path,
 * and any other key in the query string. So does a key with a `.` or `..` segment, because browsers
 * remove those from paths.
 */
export function keyUrl(key, query = "") {
  if (key.startsWith("/") && !/\/\.\.?(\/|$)/.test(key)) return `/kv${key}${query && "?" + query}`;
  return `/kv?key=${key}${query && "&" + query}`;
}

/**
 * Watches all keys that start with `prefix`, and reconnects automatically without missing changes.
 * Runs until the required `signal` is aborted or a permanent error occurs.
 *
 * Calls `handlers[type](data, id)` for each event listed in docs/plain-http.md, `handlers.open()`
 * and `handlers.interrupted()` when a connection opens and closes, and `handlers.progress(id)` with
 * each revision up to which all changes have been delivered.
 */
export async function watchKeys(prefix, { query = "", signal, handlers }) {
  let lastId = null;
  for (let failures = 0; !signal.aborted;) {
    try {
      const headers = { Accept: "text/event-stream", ...(lastId && { "Last-Event-ID": lastId }) };
      const response = await request(keyUrl(prefix, `prefix&${query}`), { headers, signal });
      failures = 0;
      handlers.open?.();
      for await (const event of serverSentEvents(response.body)) {
        if (event.id) lastId = event.id;
        if (event.type === "error") throw new ApiError(400, JSON.parse(event.data).message);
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

async function send(path, options) {
  const headers = { ...options.headers, ...(token && { Authorization: token }) };
  let response;
  try {
    // Omitting credentials suppresses the browser's login dialog and other services' cookies.
    response = await fetch(path, {
      cache: "no-store",
      redirect: "error",
      ...options,
      headers,
      credentials: "omit",
    });
  } catch (error) {
    if (options.signal?.aborted) throw error;
    reportReachability(false);
    throw new ApiError(0, "the member is unreachable");
  }
  reportReachability(true);
  if (response.ok || response.status === 304) return response;
  throw new ApiError(response.status, await errorText(response), response.headers);
}

function reportReachability(isReachable) {
  for (const listener of listeners) listener(isReachable);
}

async function errorText(response) {
  const text = (await response.text().catch(() => "")).trim();
  try {
    const { message, error } = JSON.parse(text); // the gateway's error format
    return message ?? error ?? text;
  } catch {
    return text || `status ${response.status}`;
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
