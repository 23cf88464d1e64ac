#!/usr/bin/env node
// Prints the keys under a prefix, and then their changes. Usage: watch.mjs [URL[,URL...] [PREFIX]]
// Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT, _KEY, _MAX_STALE and _WATCHER.

import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https"; // unlike fetch, it can present a certificate
import { env } from "node:process";
import { unescape } from "node:querystring"; // accepts keys that are not UTF-8
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const [urls = "http://127.0.0.1:2379", prefix = "/app/"] = process.argv.slice(2);
const servers = urls.split(/,(?=https?:\/\/)/); // the first one is in use
const folder = `key=${encodeURIComponent(prefix)}&prefix&values=text&wait&timeout=30s`;
const name = env.CALLBOARD_WATCHER;

// Handles a new state of the folder, or throws to reject it. Both arguments map percent-encoded
// keys to values.
async function update(old, values) {
  for (const [key, value] of values) {
    const isPort = key.endsWith("/port");
    if (name && isPort && !/^"\d+"$/.test(value)) throw new Error(`${key} is not a number`);
  }
  for (const key of old.keys()) if (!values.has(key)) console.log("delete", unescape(key));
  for (const [key, value] of values) {
    if (old.get(key) !== value) console.log("put", unescape(key), value);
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
  throw new Error(`${status} ${body.trim()}`);
}

// Waits until the folder differs from `tag`. A named watcher confirms or rejects that tag.
function poll(tag, rejected) {
  // At startup, old keys are better than none.
  const query = tag === '"0"' ? `${folder}&max_stale=${env.CALLBOARD_MAX_STALE || "24h"}` : folder;
  const report = name && { watcher: name, ...(rejected && { rejected }) };
  return get(`${query}&${new URLSearchParams({ ...report, tag })}`);
}

// Says that a named watcher exits, so that deployments do not wait for it.
async function leave() {
  const request = get(`${folder}&tag=0&watcher=${encodeURIComponent(name)}&stopped`);
  await Promise.race([request.catch(() => {}), sleep(2000)]);
  process.exit();
}
if (name) process.once("SIGINT", leave).once("SIGTERM", leave);

let [tag, rejected, known] = ['"0"', "", new Map()];
while (true) {
  try {
    const { status, body, headers } = await poll(tag, rejected);
    if (status !== 200) continue;
    const age = headers["callboard-stale"];
    if (age) console.error(`the keys were current ${age} seconds ago`);
    const values = new Map(JSON.parse(body).keys.map((item) => [item.key, valueOf(item)]));
    tag = headers.etag;
    try {
      await update(known, values);
      [rejected, known] = ["", values];
    } catch (error) {
      rejected = String(error).slice(0, 200);
      console.error(`${rejected}; keeping the previous keys`);
    }
  } catch (error) {
    console.error(`${error.cause ?? error}; retrying`);
    servers.push(servers.shift());
    await sleep(1000);
  }
}
