// Keeps the names of one user's keys and services out of the address that another user sees.
//
// Each entry of the browser's history belongs to the first user who is signed in while it is shown.
// For anyone else, its address names only the view. A link that nobody has opened yet belongs to no
// user, so it survives the sign-in.

import { currentUser } from "../api/session.js";

/**
 * @typedef {object} EntryState
 * @property {string} [user] The user to whom the entry belongs.
 * @property {string} [hiddenHash] The entry's fragment, while nobody is signed in.
 */

/**
 * Hides or restores the address of the current history entry, depending on who is signed in. Returns
 * whether the address has changed.
 *
 * @param {string} startRoute The route of the entry's view, without a key or a service.
 */
export function guardAddress(startRoute) {
  const user = currentUser();
  const before = location.hash;
  /** @type {EntryState} */
  const state = history.state ?? {};
  const hash = state.hiddenHash ?? before;
  if (state.user === user && state.hiddenHash === undefined) return false;
  if (user !== null) {
    const isOwn = (state.user ?? user) === user;
    history.replaceState({ user }, "", isOwn ? hash : startRoute);
  } else if (state.user !== undefined) {
    history.replaceState({ user: state.user, hiddenHash: hash }, "", startRoute);
  }
  return location.hash !== before;
}
