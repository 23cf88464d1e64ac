// Maps between revisions and timestamps, within the retained history.

import { call } from "./client.js";
import { isReadingLocally } from "./quorum.js";

const COMPACTED = /has been compacted/;
const REVISIONS_MAX = 1000;

/** Returns the store's current revision. */
export async function currentRevision(signal) {
  const { header } = await call("history/revisiontimes", { revisions: ["1"] }, { signal });
  return Number(header.revision);
}

/** Like `revisionTimes`, but for any number of revisions. Compacted revisions are omitted. */
export async function allRevisionTimes(revisions) {
  const times = new Map();
  for (let offset = 0; offset < revisions.length; offset += REVISIONS_MAX) {
    const batch = revisions.slice(offset, offset + REVISIONS_MAX);
    for (const [revision, time] of await revisionTimes(batch)) times.set(revision, time);
  }
  return times;
}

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

/** Returns the oldest revision in the history, or the next revision if the history is empty. */
export async function firstRevision(signal) {
  let [below, first] = [0, (await currentRevision(signal)) + 1];
  while (first - below > 1) {
    const step = Math.ceil((first - below) / REVISIONS_MAX);
    const probes = [];
    for (let revision = below + 1; revision < first; revision += step) probes.push(revision);
    const found = await allRevisionTimes(probes);
    const index = probes.findIndex((revision) => found.has(revision));
    if (index >= 0) first = probes[index];
    below = index === 0 ? first - 1 : index > 0 ? probes[index - 1] : probes.at(-1);
  }
  return first;
}

/** Returns a `Map` from revision to `Date`, omitting revisions that the member does not know. */
export async function revisionTimes(revisions) {
  if (isReadingLocally()) return new Map(); // the RPC needs a quorum
  const { revisions: known = [] } = await call("history/revisiontimes", { revisions }).catch(
    () => ({}),
  );
  return new Map(
    known.map(({ revision, time }) => [Number(revision), new Date(Number(time) / 1e6)]),
  );
}
