// Sends requests to the member that serves the dashboard, directly or through a reverse proxy, and
// tells the member's responses from the proxy's.

/**
 * The path under which the member's routes are served: empty, or a proxy's prefix such as
 * `/callboard`.
 */
export const BASE_PATH = new URL("../../", import.meta.url).pathname.slice(0, -1);

/** A request that has no response after this time is reported as stalled. */
const STALL_MILLISECONDS = 5000;
/** The plain-text errors of common proxies. */
const PROXY_TEXT = /^(\d+ )?(unauthorized|forbidden|service unavailable|no available server)$/i;

/**
 * A failed request. `status` is the member's, if it responded. It is 0 if the member could not be
 * reached, and 400 if a proxy rejected the request, so that a proxy's 403 or 404 is never taken for
 * a statement about a key.
 */
export class ApiError extends Error {
  constructor(status, message, headers) {
    super(message);
    this.status = status;
    this.headers = headers;
  }
}

const listeners = new Set();
let lastProblem = null;
let stalledRequests = 0;

/**
 * Calls `listener(problem)` when the state of the connection may have changed. `problem` is `null`,
 * or has the `kind` `unreachable`, `stalled` or `session`, and possibly a `detail`. Returns a
 * function that removes the listener.
 */
export function onConnectionChange(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

function report(problem) {
  lastProblem = problem;
  const shown = problem ?? (stalledRequests > 0 ? { kind: "stalled" } : null);
  for (const listener of listeners) listener(shown);
}

/**
 * Sends a request for a route such as `/cluster`, and throws an `ApiError` unless it succeeds. The
 * options are those of `fetch`, and `waitSeconds`, the timeout of a long poll.
 */
export async function fetchRoute(route, { waitSeconds = 0, ...options }) {
  let isStalled = false;
  const stall = () => {
    isStalled = true;
    stalledRequests++;
    report(lastProblem);
  };
  const timer = setTimeout(stall, STALL_MILLISECONDS + 1000 * waitSeconds);
  let response;
  try {
    // A sign-in proxy needs its cookie, and Firefox counts client certificates as credentials.
    response = await fetch(BASE_PATH + route, {
      cache: "no-store",
      redirect: "manual",
      credentials: "same-origin",
      ...options,
    });
  } catch (error) {
    if (options.signal?.aborted) throw error;
    report({ kind: "unreachable" });
    throw new ApiError(0, "the member is unreachable");
  } finally {
    clearTimeout(timer);
    if (isStalled) {
      stalledRequests--;
      report(lastProblem);
    }
  }
  const isPage = mediaType(response) === "text/html"; // no API returns HTML
  if (!isPage && (response.ok || response.status === 304)) {
    report(null);
    return response;
  }
  const message = await memberErrorText(response);
  if (message === null) throw proxyError(response);
  report(null);
  throw new ApiError(response.status, message, response.headers);
}

function mediaType(response) {
  return (response.headers.get("Content-Type") ?? "").split(";")[0].trim().toLowerCase();
}

/** Returns the message of an error response, or `null` if the member did not send it. */
async function memberErrorText(response) {
  const text = (await response.text().catch(() => "")).trim();
  if (mediaType(response) === "application/json") {
    try {
      const { message } = JSON.parse(text);
      return typeof message === "string" ? message : null;
    } catch {
      return null;
    }
  }
  const isFromMember =
    mediaType(response) === "text/plain" &&
    response.headers.has("X-Content-Type-Options") &&
    ![502, 504].includes(response.status) &&
    !text.startsWith("<") &&
    !PROXY_TEXT.test(text);
  return isFromMember ? text.split("\n")[0] || `status ${response.status}` : null;
}

/** Reports a response that a proxy has generated, and returns the error for it. */
function proxyError({ type, ok, status, statusText }) {
  if (type === "opaqueredirect" || ok || status === 401) {
    report({ kind: "session" });
    return new ApiError(0, "the proxy requires you to sign in again");
  }
  const detail = `the proxy responded with ${status} ${statusText}`.trim();
  if (status >= 500) {
    report({ kind: "unreachable", detail });
    return new ApiError(0, `the member is unreachable (${detail})`);
  }
  const advice = status === 403 ? "; if your session has expired, reload the page" : "";
  return new ApiError(status === 429 ? 429 : 400, detail + advice);
}
