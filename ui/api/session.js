// The session: the user to whom the page belongs, and that user's token.
//
// A session never changes. When the user changes or the token ends, another session replaces it,
// which aborts its requests, drops its data, and dispatches `sessionchange` on the window. The token
// is held only in memory, so it is lost when the page is unloaded.

/**
 * @typedef {object} Identity
 * @property {string} [user] The user's name. It is absent while authentication is disabled.
 * @property {string} [token] The token, unless a client certificate identifies the user.
 * @property {SignInPrompt} [prompt] Present while the page must wait for a user to sign in.
 */

/**
 * @typedef {object} SignInPrompt
 * @property {string} reason Why the previous session has ended, or an empty string.
 * @property {string} name The name to suggest, or an empty string.
 */

/** @typedef {Readonly<Identity & { signal: AbortSignal }>} Session */

let stop = new AbortController();
/** @type {Session} */
let session = { signal: stop.signal };
/** The user of the session or, after a token has expired, the user who is asked to sign in again. */
let owner = { name: "" };

/** Returns the current session. Its `signal` is aborted when it ends. */
export function currentSession() {
  return session;
}

/** Returns the name of the current user, or `null`. */
export function currentUser() {
  return session.user ?? null;
}

/** Returns whether the user signed in with a password, as opposed to a client certificate. */
export function hasToken() {
  return session.token !== undefined;
}

/**
 * Ends the current session, and starts another.
 *
 * @param {Identity} identity
 */
export function startSession(identity) {
  stop.abort();
  stop = new AbortController();
  session = { ...identity, signal: stop.signal };
  const name = identity.prompt?.name ?? identity.user ?? "";
  if (name !== owner.name) owner = { name };
  dispatchEvent(new Event("sessionchange"));
}

/**
 * Returns the getter of a value that outlives a view, but not the session. Any data from the member
 * that a module keeps must be in such a value, or in one of `perUser`.
 *
 * @template {object} T
 * @param {() => T} create Creates the value when a session first needs it.
 * @returns {() => T}
 */
export function perSession(create) {
  return perScope(() => session, create);
}

/**
 * Like `perSession`, but the value also outlives an expired token. It is dropped when its user signs
 * out or another user signs in.
 *
 * @template {object} T
 * @param {() => T} create
 * @returns {() => T}
 */
export function perUser(create) {
  return perScope(() => owner, create);
}

/**
 * @template {object} T
 * @param {() => object} currentScope
 * @param {() => T} create
 * @returns {() => T}
 */
function perScope(currentScope, create) {
  /** @type {WeakMap<object, T>} */
  const values = new WeakMap();
  return () => {
    const value = values.get(currentScope()) ?? create();
    values.set(currentScope(), value);
    return value;
  };
}
