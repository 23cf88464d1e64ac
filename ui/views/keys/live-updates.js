// Follows the changes of the keys in view with one stream, and hands them over in batches: the page stays quick however
// many there are. There is no stream while the page is hidden.

import { pause, watchKeys } from "../../api/client.js";
import { foldersAbove } from "./tree-model.js";

/** The shortest time between two batches. */
const BATCH_MILLISECONDS = 300;
/** How often the keys in view are read again if the user may not follow them. */
const POLL_MILLISECONDS = 5000;
const RETRY_MILLISECONDS = 1000;

/**
 * Follows changes until `close()`. `refresh()` reads everything in view and resolves to its revision: it is called at
 * the start, and whenever changes may have been missed; `null` ends it all. `apply(changes)` gets the batches.
 * `watched()` names the key or folder that matters most: a user who may not read all keys gets the changes of the
 * largest folder around it.
 */
export function followChanges({ refresh, apply, watched }) {
  let visible = null; // aborts everything when the page is hidden
  let batch = [];
  let timer = null;
  let lastBatch = 0;
  let followed = null; // the prefix, or `null` while there is no stream
  let restart = null;
  const forbidden = new Set(); // prefixes that the user may not follow

  function flush() {
    timer = null;
    lastBatch = Date.now();
    const changes = batch;
    batch = [];
    apply(changes);
  }

  function add(change) {
    batch.push(change);
    timer ??= setTimeout(flush, Math.max(20, lastBatch + BATCH_MILLISECONDS - Date.now()));
  }

  const handlers = {
    put: ({ key, mod_revision, version }) => add({ key, revision: mod_revision, difference: version === 1 ? 1 : 0 }),
    delete: ({ key, mod_revision }) => add({ key, revision: mod_revision, difference: -1 }),
  };

  /** Follows a prefix until changes were missed, or another prefix is wanted. */
  async function follow(prefix, since, signal) {
    const missed = new AbortController();
    const either = AbortSignal.any([signal, missed.signal]);
    restart = () => missed.abort();
    followed = prefix;
    await watchKeys(prefix, { query: `keys_only&since=${since}`, signal: either, handlers: { ...handlers, reset: restart } });
  }

  async function run(signal) {
    while (!signal.aborted) {
      const since = await refresh();
      if (signal.aborted || since === null) return;
      if (!(await followAny(since, signal))) {
        const moved = new AbortController();
        restart = () => moved.abort();
        followed = null;
        await pause(Number.isNaN(since) ? RETRY_MILLISECONDS : POLL_MILLISECONDS, AbortSignal.any([signal, moved.signal]));
      }
    }
  }

  /** Follows the largest folder around `watched()` that the user may read. Returns whether there is one. */
  async function followAny(since, signal) {
    if (!Number.isFinite(since)) return false;
    for (const prefix of [...foldersAbove(watched()), watched()]) {
      if (forbidden.has(prefix)) continue;
      try {
        await follow(prefix, since, signal);
        return true;
      } catch (error) {
        if (error.status !== 403) return false;
        forbidden.add(prefix);
      }
    }
    return false;
  }

  function start() {
    if (document.hidden) {
      visible?.abort();
      visible = null;
    } else if (!visible) {
      visible = new AbortController();
      run(visible.signal);
    }
  }

  document.addEventListener("visibilitychange", start);
  start();
  return {
    /** Tells that `watched()` names another key. */
    moved() {
      if (followed === null || !watched().startsWith(followed)) restart?.();
    },
    close() {
      visible?.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", start);
    },
  };
}
