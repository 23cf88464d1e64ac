// When revisions were made, as far as the history goes.

import { call } from "./client.js";
import { revisionTimes } from "./kv.js";

const COMPACTED = /has been compacted/;
const REVISIONS_MAX = 1000;

/** Returns the present revision of the store. */
export async function presentRevision(signal) {
  const { header } = await call("history/revisiontimes", { revisions: ["1"] }, { signal });
  return Number(header.revision);
}

/** Returns the times of any number of revisions as a `Map` of dates. Those that are compacted are missing. */
export async function timesOf(revisions) {
  const times = new Map();
  for (let at = 0; at < revisions.length; at += REVISIONS_MAX) {
    for (const [revision, time] of await revisionTimes(revisions.slice(at, at + REVISIONS_MAX))) times.set(revision, time);
  }
  return times;
}

/** Returns the last revision that was made until a time, or `null` if the history begins later. */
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

/** Returns the first revision that the history still has, or the next one if it has none. */
export async function firstRevision(signal) {
  let [below, first] = [0, (await presentRevision(signal)) + 1];
  while (first - below > 1) {
    const step = Math.ceil((first - below) / REVISIONS_MAX);
    const asked = [];
    for (let revision = below + 1; revision < first; revision += step) asked.push(revision);
    const found = await timesOf(asked);
    const index = asked.findIndex((revision) => found.has(revision));
    if (index >= 0) first = asked[index];
    below = index === 0 ? first - 1 : index > 0 ? asked[index - 1] : asked.at(-1);
  }
  return first;
}
