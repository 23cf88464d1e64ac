// Requests to the member that serves this page. All of them are documented for everybody: docs/plain-http.md for `/kv`
// and `/cluster`, docs/api-coverage.md for `/v3`.
//
// The user's token is kept in this module's memory alone: it ends with the page.

/** An error response, or none at all: then `status` is 0. */
export class ApiError extends Error {
  constructor(status, message, headers) {
    super(message);
    this.status = status;
    this.headers = headers;
  }
}

let token = null;
let userName = null;
let askForUser = null; // see `onSignInNeeded`
let pendingSignIn = null;
let hasDeclined = false; // whether the user has closed the dialog to sign in
const listeners = new Set();

/** The name of the user, or `null`. */
export function currentUser() {
  return userName;
}

/** Calls `listener(isReachable)` after each request: whether the member has answered. */
export function onReachable(listener) {
  listeners.add(listener);
}

/** Sets the function that signs a user in when a request needs it. It gets a reason and resolves to whether it was done. */
export function onSignInNeeded(ask) {
  askForUser = ask;
}

/** Lets the user sign in, also after they have declined. Resolves to whether they did. */
export async function offerSignIn(reason = "") {
  pendingSignIn ??= askForUser(reason).finally(() => (pendingSignIn = null));
  hasDeclined = !(await pendingSignIn);
  return !hasDeclined;
}

/** Signs a user in. Fails with an `ApiError` if name or password are wrong. */
export async function signIn(name, password) {
  const response = await send("/v3/auth/authenticate", { method: "POST", body: JSON.stringify({ name, password }) });
  token = (await response.json()).token;
  userName = name;
}

/** Forgets the user. */
export function signOut() {
  token = null;
  userName = null;
}

/** Sends a request, and again after the user has signed in if it needs a user. Fails with an `ApiError`. */
export async function request(path, options = {}) {
  const usedToken = token;
  try {
    return await send(path, options);
  } catch (error) {
    if (!needsUser(error) || !askForUser) throw error;
    if (token === usedToken) {
      token = null;
      const isSignedIn = !hasDeclined && (await offerSignIn(usedToken ? "Your session has ended." : ""));
      if (!isSignedIn) throw new ApiError(401, "sign in to see this");
    }
    return send(path, options);
  }
}

/** Gets JSON. */
export async function getJson(path, options) {
  return (await request(path, options)).json();
}

/** Calls an RPC of v3 through the JSON gateway: `call("kv/range", { key: "…" })`. */
export async function call(rpc, message, options = {}) {
  return (await request(`/v3/${rpc}`, { ...options, method: "POST", body: JSON.stringify(message) })).json();
}

/**
 * Returns the URL of a key: the path if it begins with a slash, else a query. Further parameters follow. Browsers remove
 * the parts `.` and `..` from paths, so such keys are in the query, too.
 */
export function keyUrl(key, query = "") {
  if (key.startsWith("/") && !/\/\.\.?(\/|$)/.test(key)) return `/kv${key}${query && "?" + query}`;
  return `/kv?key=${key}${query && "&" + query}`;
}

/**
 * Follows the changes of all keys that begin with `prefix`, and reconnects by itself without missing any. Calls
 * `handlers[type](data, id)` for the events that docs/plain-http.md lists, `handlers.open()` and
 * `handlers.interrupted()` when a connection begins and ends, and `handlers.progress(id)` for each revision up to which
 * all changes have come. Ends with `signal`, which is required, or with an error that would come again.
 */
export async function watchKeys(prefix, { query = "", signal, handlers }) {
  let lastId = null;
  for (let failures = 0; !signal.aborted; ) {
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
      const isLasting = error instanceof ApiError && error.status >= 400 && error.status < 500 && error.status !== 429;
      const hasEnded = error.status === 400 && needsUser(error); // the session: the next request lets the user sign in
      if (isLasting && !hasEnded) throw error;
    }
    handlers.interrupted?.();
    await pause(Math.min(250 * 2 ** failures++, 2000), signal);
  }
}

/** Waits, or until the signal. */
export function pause(milliseconds, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, milliseconds);
    signal?.addEventListener("abort", finish);
  });
}

/** Waits while the tab is hidden, or until the signal. */
export async function visibleTab(signal) {
  while (document.hidden && !signal.aborted) {
    await new Promise((resolve) => {
      document.addEventListener("visibilitychange", resolve, { once: true, signal });
      signal.addEventListener("abort", resolve, { once: true });
    });
  }
}

function needsUser(error) {
  return error.status === 401 || /user name is empty|invalid auth token|revision of auth store is old/.test(error.message);
}

async function send(path, options) {
  const headers = { ...options.headers, ...(token && { Authorization: token }) };
  let response;
  try {
    // Without credentials, browsers never show a dialog of their own, and send no cookies of other services.
    response = await fetch(path, { cache: "no-store", redirect: "error", ...options, headers, credentials: "omit" });
  } catch (error) {
    if (options.signal?.aborted) throw error;
    tellReachable(false);
    throw new ApiError(0, "the member does not answer");
  }
  tellReachable(true);
  if (response.ok || response.status === 304) return response;
  throw new ApiError(response.status, await errorText(response), response.headers);
}

function tellReachable(isReachable) {
  for (const listener of listeners) listener(isReachable);
}

async function errorText(response) {
  const text = (await response.text().catch(() => "")).trim();
  try {
    const { message, error } = JSON.parse(text); // the gateway's errors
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
