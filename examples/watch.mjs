#!/usr/bin/env node
// Prints the keys under a prefix, and then each change. Usage: watch.mjs [SERVER [PREFIX]]

import { unescape } from "node:querystring"; // accepts keys that are not UTF-8
import { setTimeout as sleep } from "node:timers/promises";

const [server = "http://127.0.0.1:2379", prefix = "/app/"] = process.argv.slice(2);
const url = `${server.replace(/\/$/, "")}/kv?key=${encodeURIComponent(prefix)}&prefix&values=text`;
const values = new Map(); // by percent-encoded key

// Handles a change. The value of a deleted key is null.
function update(key, value) {
  if (value === null) {
    values.delete(key);
    console.log("delete", unescape(key));
  } else if (values.get(key) !== value) {
    values.set(key, value);
    console.log("put", unescape(key), value);
  }
}

function valueOf(item) {
  // A value that is not UTF-8 arrives in value_base64.
  return "value" in item ? JSON.stringify(item.value) : `base64:${item.value_base64}`;
}

async function get(target) {
  const response = await fetch(new URL(target, url), { signal: AbortSignal.timeout(40_000) });
  if (response.ok) return response;
  const { status } = response;
  throw Object.assign(new Error(`${status} ${(await response.text()).trim()}`), { status });
}

// Returns the current revision, and the changes that bring `values` up to date.
async function listKeys() {
  // A key that is not listed has been deleted.
  const changes = new Map([...values.keys()].map((key) => [key, null]));
  let page = { next: url };
  while (page.next) {
    page = await (await get(page.next)).json();
    for (const item of page.keys) changes.set(item.key, valueOf(item));
  }
  return [page.revision, changes];
}

// Waits for the next revision after `since`, and returns it with its changes.
async function poll(since) {
  const response = await get(`${url}&wait&timeout=30s&since=${since}`);
  const events = response.status === 204 ? [] : (await response.json()).events;
  const changes = events.map((it) => [it.key, it.type === "put" ? valueOf(it) : null]);
  return [response.headers.get("Callboard-Revision"), changes];
}

setInterval(() => {}, 60_000); // Node can otherwise exit while fetch waits on a closed connection
let revision = null;
while (true) {
  let changes = [];
  try {
    [revision, changes] = await (revision === null ? listKeys() : poll(revision));
  } catch (error) {
    if (error.status === 410) revision = null; // compacted or restored
    console.error(`${error.cause ?? error}; retrying`);
    await sleep(1000);
  }
  for (const [key, value] of changes) update(key, value);
}
