// Unsaved input. It survives navigation and an expired token, but only for the same user.

import { currentSession } from "../api/session.js";

/**
 * The drafts of the forms, each under a name that its form chooses.
 *
 * @type {Map<string, unknown>}
 */
export const drafts = new Map();

let owner = currentSession().user;

addEventListener("sessionchange", () => {
  const { user, prompt } = currentSession();
  if (prompt || user === owner) return;
  drafts.clear();
  owner = user;
});

addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) event.preventDefault();
});
