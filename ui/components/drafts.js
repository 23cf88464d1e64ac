// Unsaved input. It survives navigation and an expired token, but only for the same user.

import { perUser } from "../api/session.js";

/**
 * Returns the drafts of the forms, each under a name that its form chooses.
 *
 * @type {() => Map<string, unknown>}
 */
export const drafts = perUser(() => new Map());

addEventListener("beforeunload", (event) => {
  if (drafts().size > 0) event.preventDefault();
});
