#!/usr/bin/env node
// Prints the keys under a prefix, and then their changes. Usage: watch.mjs [URL[,URL...] [PREFIX]]
// Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT, _KEY and _MAX_STALE.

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

// Handles a new state of the folder. Both arguments map percent-encoded keys to values.
function update(old, values) {
  for (const key of old.keys()) if (!values.has(key)) console.log("delete", unescape(key));
  for (const [key, value] of values) {
    if (old.get(key) !== value) console.log("put", unescape(key), value);
  }
}

function valueOf(item) {
  // A value that is not UTF-8 arrives in value_base64.
  return "value" in item ? JSON.stringify(item.value) : `base64:${item.value_base64}`;
}

async function get(query, headers) {
  // The login is taken out of the URL, which error messages can quote.
  const [, scheme, login = "", address] = servers[0].match(/^(\w+:\/\/|)(?:(.*)@)?(.*?)\/?$/);
  const variables = [env.CALLBOARD_USER, env.CALLBOARD_PASSWORD].filter(Boolean);
  const auth = unescape(login) || variables.join(":");
  const files = [env.CALLBOARD_CACERT, env.CALLBOARD_CERT, env.CALLBOARD_KEY];
  const [ca, cert, key = cert] = files.map((file) => (file ? readFileSync(file) : undefined));
  const options = { auth, ca, cert, key, headers, signal: AbortSignal.timeout(40_000) };
  const response = await new Promise((resolve, reject) => {
    const client = scheme === "https://" ? https : http;
    client.get(`${scheme}${address}/kv?${query}`, options, resolve).on("error", reject);
  });
  const [status, body] = [response.statusCode, await text(response)];
  if (status < 300 || status === 304) return { status, body, headers: response.headers };
  throw Object.assign(new Error(`${status} ${body.trim()}`), { status });
}

// Waits until the folder differs from `tag`. At startup, old keys are better than none.
function poll(tag) {
  const query = tag === '"0"' ? `${folder}&max_stale=${env.CALLBOARD_MAX_STALE || "24h"}` : folder;
  return get(`${query}&tag=${encodeURIComponent(tag)}`).catch((error) => {
    if (error.status === 400) return get(query, { "If-None-Match": tag }); // Callboard 0.6.0
    throw error;
  });
}

let [tag, known] = ['"0"', new Map()];
while (true) {
  try {
    const { status, body, headers } = await poll(tag);
    if (status !== 200) continue;
    const age = headers["callboard-stale"];
    if (age) console.error(`the keys were current ${age} seconds ago`);
    const values = new Map(JSON.parse(body).keys.map((item) => [item.key, valueOf(item)]));
    update(known, values);
    [tag, known] = [headers.etag, values];
  } catch (error) {
    console.error(`${error.cause ?? error}; retrying`);
    servers.push(servers.shift());
    await sleep(1000);
  }
}
