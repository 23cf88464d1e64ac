// Maps between revisions and timestamps, within the retained history.

import { call } from "./client.js";
import { isReadingLocally } from "./quorum.js";

const COMPACTED = /has been compacted/;
/** The maximum number of revisions in one call of `readTimes`. */
export const REVISIONS_MAX = 1000;

/** Returns the last revision at or before a time, or `null` if the history starts later. */
export async function revisionAt(milliseconds, signal) {
  try {
    const message = { last_until: `${Math.round(milliseconds)}000000` };
    const { revisions } = await call("history/revisiontimes", message, { signal });
    return Number(revisions[0].revision);
  } catch (error) {
    if (COMPACTED.test(error.message)) return null;
    throw error;
  }
}

/** Returns the oldest revision in the history, or `current + 1` if the history is empty. */
export async function firstRevision(current, signal) {
  let [below, first] = [0, current + 1];
  while (first - below > 1) {
    const step = Math.ceil((first - below) / REVISIONS_MAX);
    const probes = [];
    for (let revision = below + 1; revision < first; revision += step) probes.push(revision);
    const found = await readTimes(probes, signal);
    const index = probes.findIndex((revision) => found.has(revision));
    if (index >= 0) first = probes[index];
    below = index === 0 ? first - 1 : index > 0 ? probes[index - 1] : probes.at(-1);
  }
  return first;
}

/** Returns a `Map` from revision to `Date`, omitting compacted revisions. This needs a quorum. */
export async function readTimes(revisions, signal) {
  const { revisions: known = [] } = await call("history/revisiontimes", { revisions }, { signal });
  return new Map(
    known.map(({ revision, time }) => [Number(revision), new Date(Number(time) / 1e6)]),
  );
}

/** Like `readTimes`, but the result is empty if the times are unavailable. */
export async function revisionTimes(revisions) {
  return isReadingLocally() ? new Map() : readTimes(revisions).catch(() => new Map());
}
