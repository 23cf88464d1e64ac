// Buffers the most recent changes received by the Watch view, bounded by count and by size.

import { isTemporary } from "../../api/errors.js";
import { REVISIONS_MAX, readTimes } from "../../api/revisions.js";
import { decodeBase64, decodeUtf8, displayBytes, displayKey } from "../../util/keys.js";

const COUNT_MAX = 50_000;
/** The maximum total length of all values, in base64 characters. */
const CHARACTERS_MAX = 30_000_000;
/**
 * The factor by which the limits may be exceeded before old changes are dropped. Dropping shifts
 * the whole array, so it is done in batches.
 */
const OVERSHOOT = 1.2;
/** Longer values are truncated to this length. The full value is fetched on demand. */
const VALUE_CHARACTERS = 4096; // in base64, so a multiple of 4
const SUMMARY_CHARACTERS = 400;

/** A change to a key. */
export class Change {
  constructor(type, data) {
    this.type = type; // `put` or `delete`
    this.key = data.key;
    this.revision = data.mod_revision;
    this.isNew = data.version === 1;
    this.lease = data.lease;
    this.time = null; // a Date once it has been loaded, or undefined if the member does not know it
    this.value = truncate(data.value ?? ""); // base64
    this.size = base64Size(data.value ?? "");
  }

  /** The key, formatted for display. */
  get keyText() {
    return displayKey(this.key);
  }

  /** A single-line preview of the value. */
  get summary() {
    return decodeTruncated(this.value.slice(0, SUMMARY_CHARACTERS), this.size).replace(
      /\s+|(\\x0[9ad])+/g,
      " ",
    );
  }

  /**
   * Returns a machine-readable form, with the key percent-encoded and the value as text or base64.
   */
  toJson() {
    const { type, key, revision, time, size } = this;
    const bytes = type === "put" ? decodeBase64(this.value) : null;
    const text = bytes && decodeUtf8(bytes);
    const value =
      bytes &&
      (size > bytes.length
        ? { value_start: decodeTruncated(this.value, size), size }
        : text === null
          ? { value_base64: this.value }
          : { value: text });
    return { revision, ...(time && { time: time.toISOString() }), type, key, ...value };
  }

  /** Returns whether the key or value contains `text`, ignoring case. `text` must be lowercase. */
  contains(text) {
    this.searchText ??= `${this.keyText}\n${decodeTruncated(this.value, this.size)}`.toLowerCase();
    return this.searchText.includes(text);
  }
}

/**
 * Loads the times that changes lack, newest first. The time of arrival would be wrong for any change
 * that was delayed. Throws after a temporary error, and can then be repeated.
 */
export async function loadTimes(changes, signal) {
  const missing = changes.filter(({ time }) => time === null);
  while (missing.length > 0) {
    const [batch, revisions] = [[], new Set()];
    while (missing.length > 0 && revisions.size < REVISIONS_MAX) {
      batch.push(missing.pop());
      revisions.add(batch.at(-1).revision);
    }
    const times = await readTimes([...revisions], signal).catch((error) => {
      if (isTemporary(error)) throw error;
      return new Map();
    });
    for (const change of batch) change.time ??= times.get(change.revision);
  }
}

/** Truncates a value. The result is copied, because a slice would keep the whole string alive. */
function truncate(base64) {
  return base64.length > VALUE_CHARACTERS
    ? JSON.parse(JSON.stringify(base64.slice(0, VALUE_CHARACTERS)))
    : base64;
}

function base64Size(text) {
  return (text.length / 4) * 3 - (text.endsWith("==") ? 2 : text.endsWith("=") ? 1 : 0);
}

/** Decodes a possibly truncated value, dropping an incomplete trailing character. */
function decodeTruncated(base64, size) {
  const bytes = decodeBase64(base64);
  return displayBytes(bytes.length === size ? bytes : trimPartialCharacter(bytes));
}

function trimPartialCharacter(bytes) {
  let end = bytes.length;
  while (end > bytes.length - 4 && (bytes[end - 1] & 0xc0) === 0x80) end--;
  return bytes.subarray(0, bytes[end - 1] >= 0xc0 ? end - 1 : end);
}

/** The most recent changes, oldest first. */
export class ChangeLog {
  constructor() {
    this.changes = [];
    this.characters = 0;
    this.count = 0; // includes dropped changes
  }

  /** Adds a change. */
  add(change) {
    this.changes.push(change);
    this.characters += change.value.length;
    this.count++;
    if (
      this.changes.length > COUNT_MAX * OVERSHOOT ||
      this.characters > CHARACTERS_MAX * OVERSHOOT
    ) {
      this.dropOldest();
    }
  }

  dropOldest() {
    let first = 0;
    while (this.changes.length - first > COUNT_MAX || this.characters > CHARACTERS_MAX) {
      this.characters -= this.changes[first++].value.length;
    }
    this.changes.splice(0, first);
  }

  /** The number of changes that were dropped. */
  get droppedCount() {
    return this.count - this.changes.length;
  }
}
