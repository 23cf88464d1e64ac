// Watches the visible keys over a single stream and delivers changes in batches, which keeps the
// page responsive at any write rate. The stream is closed while the page is hidden.
//
// Browsers open only six connections to a host, so there is no stream for each folder that a user may
// read. The keys outside the stream's prefix are polled.

import { watchKeys } from "../../api/client.js";
import { ancestorsOf } from "../../util/keys.js";
import { sleep } from "../../util/wait.js";

/** The minimum interval between batches. */
const BATCH_MILLISECONDS = 300;
/** How often the visible keys that the stream does not cover are polled. */
const POLL_MILLISECONDS = 5000;
const RETRY_MILLISECONDS = 1000;

/**
 * Watches for changes until `close()` is called.
 *
 * `refresh()` reloads everything visible and resolves to its revision. It is called initially and
 * whenever changes may have been missed. `apply(changes)` receives each batch. `watched()` returns
 * the key or folder of most interest: if the user cannot read all keys, its outermost readable
 * ancestor is watched, and `refreshOutside(prefix)` is called periodically to reload the rest.
 */
export function watchChanges({ refresh, refreshOutside, apply, watched }) {
  let visible = null; // aborted when the page is hidden
  let batch = [];
  let timer = null;
  let lastBatch = 0;
  let followed = null; // the watched prefix, or `null` while there is no stream
  let restart = null;
  let received = 0; // the revision of the last change since `refresh()`
  const forbidden = new Set(); // prefixes that the user lacks permission to watch

  function flush() {
    timer = null;
    lastBatch = Date.now();
    const changes = batch;
    batch = [];
    apply(changes);
  }

  function add(change) {
    received = change.revision;
    batch.push(change);
    timer ??= setTimeout(flush, Math.max(20, lastBatch + BATCH_MILLISECONDS - Date.now()));
  }

  const handlers = {
    put: ({ key, mod_revision, version }) =>
      add({ key, revision: mod_revision, countDelta: version === 1 ? 1 : 0 }),
    delete: ({ key, mod_revision }) => add({ key, revision: mod_revision, countDelta: -1 }),
  };

  /** Watches a prefix until changes are missed or a different prefix is needed. */
  async function follow(prefix, since, signal) {
    const moved = new AbortController();
    const either = AbortSignal.any([signal, moved.signal]);
    restart = () => moved.abort();
    followed = prefix;
    if (prefix !== "") pollOutside(prefix, either);
    try {
      await watchKeys(prefix, since, { isKeysOnly: true, signal: either, handlers });
    } finally {
      moved.abort();
    }
  }

  async function pollOutside(prefix, signal) {
    for (;;) {
      await sleep(POLL_MILLISECONDS, signal);
      if (signal.aborted) return;
      await refreshOutside(prefix);
    }
  }

  async function run(signal) {
    while (!signal.aborted) {
      const since = await refresh();
      if (signal.aborted) return;
      received = 0;
      if (!(await followAny(since, signal))) {
        const moved = new AbortController();
        restart = () => moved.abort();
        followed = null;
        await sleep(
          Number.isNaN(since) ? RETRY_MILLISECONDS : POLL_MILLISECONDS,
          AbortSignal.any([signal, moved.signal]),
        );
      }
    }
  }

  /** Watches the outermost readable ancestor of `watched()`. Returns whether there is one. */
  async function followAny(since, signal) {
    if (!Number.isFinite(since)) return false;
    for (const prefix of [...ancestorsOf(watched()), watched()]) {
      if (forbidden.has(prefix)) continue;
      try {
        await follow(prefix, Math.max(since, received), signal);
        return true;
      } catch (error) {
        if (error.status !== 403) return error.status === 410; // changes were missed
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
    /** Signals that `watched()` now returns a different key. */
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
