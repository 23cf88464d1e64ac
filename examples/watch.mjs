#!/usr/bin/env node
// Prints the keys under a prefix, and then each change. Usage: watch.mjs [URL[,URL...] [PREFIX]]
// Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT and _KEY.

import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https"; // unlike fetch, it can present a certificate
import { env } from "node:process";
import { unescape } from "node:querystring"; // accepts keys that are not UTF-8
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const [urls = "http://127.0.0.1:2379", prefix = "/app/"] = process.argv.slice(2);
const servers = urls.split(/,(?=https?:\/\/)/); // the first one is in use
const keys = `key=${encodeURIComponent(prefix)}&prefix&values=text`;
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

async function get(query) {
  // The login is taken out of the URL, which error messages can quote.
  const [, scheme, login = "", address] = servers[0].match(/^(\w+:\/\/|)(?:(.*)@)?(.*?)\/?$/);
  const variables = [env.CALLBOARD_USER, env.CALLBOARD_PASSWORD].filter(Boolean);
  const auth = unescape(login) || variables.join(":");
  const files = [env.CALLBOARD_CACERT, env.CALLBOARD_CERT, env.CALLBOARD_KEY];
  const [ca, cert, key = cert] = files.map((file) => (file ? readFileSync(file) : undefined));
  const options = { auth, ca, cert, key, signal: AbortSignal.timeout(40_000) };
  const response = await new Promise((resolve, reject) => {
    const client = scheme === "https://" ? https : http;
    client.get(`${scheme}${address}/kv?${query}`, options, resolve).on("error", reject);
  });
  const [status, body] = [response.statusCode, await text(response)];
  if (status < 300) return { status, body, headers: response.headers };
  throw Object.assign(new Error(`${status} ${body.trim()}`), { status });
}

// Returns the current revision, and the changes that bring `values` up to date.
async function listKeys() {
  // A key that is not listed has been deleted.
  const changes = new Map([...values.keys()].map((key) => [key, null]));
  let page = { next: `?${keys}` };
  while (page.next) {
    page = JSON.parse((await get(page.next.split("?")[1])).body);
    for (const item of page.keys) changes.set(item.key, valueOf(item));
  }
  return [page.revision, changes];
}

// Waits for changes after `since`, and returns the next `since` and the changes in order.
async function poll(since) {
  const query = `${keys}&wait&timeout=30s&since=${since}`;
  const { status, body, headers } = await get(`limit=1000&${query}`).catch((error) => {
    if (error.status === 400) return get(query); // Callboard 0.5.0
    throw error;
  });
  const events = status === 204 ? [] : JSON.parse(body).events;
  const changes = events.map((it) => [it.key, it.type === "put" ? valueOf(it) : null]);
  return [headers["callboard-revision"] ?? null, changes];
}

let revision = null;
while (true) {
  let changes = [];
  try {
    [revision, changes] = await (revision === null ? listKeys() : poll(revision));
  } catch (error) {
    if (error.status === 410) revision = null; // compacted or restored
    console.error(`${error.cause ?? error}; retrying`);
    servers.push(servers.shift());
    await sleep(1000);
  }
  for (const [key, value] of changes) update(key, value);
}
