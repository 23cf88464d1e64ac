// The changes that the view "watch" has received: the newest thousands, by number and by size.

import { bytesOfBase64, shownBytes, shownKey, textOf } from "../../util/keys.js";

const COUNT_MAX = 50_000;
/** The most characters of all values, in base64. */
const CHARACTERS_MAX = 30_000_000;
/** How far the limits are exceeded before old changes are dropped: that moves all others. */
const EXCESS = 1.2;
/** Of a larger value only the beginning is kept. The whole is read when it is looked at. */
const VALUE_CHARACTERS = 4096; // of base64: a multiple of 4
const SUMMARY_CHARACTERS = 400;

/** A change of a key. */
export class Change {
  constructor(type, data, time) {
    this.type = type; // `put` or `delete`
    this.key = data.key;
    this.revision = data.mod_revision;
    this.isNew = data.version === 1;
    this.lease = data.lease;
    this.time = time; // a date, or null until it is known
    this.value = startOf(data.value ?? ""); // base64
    this.size = base64Size(data.value ?? "");
  }

  /** The key as text for people. */
  get keyText() {
    return shownKey(this.key);
  }

  /** The beginning of the value on one line, for lists. */
  get summary() {
    return textOfStart(this.value.slice(0, SUMMARY_CHARACTERS), this.size).replace(/\s+|(\\x0[9ad])+/g, " ");
  }

  /** Returns the change for programs: the key percent-encoded, and the value as text or in base64. */
  toJson() {
    const { type, key, revision, time, size } = this;
    const bytes = type === "put" ? bytesOfBase64(this.value) : null;
    const text = bytes && textOf(bytes);
    const value = bytes && (size > bytes.length ? { value_start: textOfStart(this.value, size), size } : text === null ? { value_base64: this.value } : { value: text });
    return { revision, ...(time && { time: time.toISOString() }), type, key, ...value };
  }

  /** Whether key or value contain a text in small letters, in any letter case. */
  contains(text) {
    this.searched ??= `${this.keyText}\n${textOfStart(this.value, this.size)}`.toLowerCase();
    return this.searched.includes(text);
  }
}

/** Returns what is kept of a value, as a copy: a part of a string would keep all of it in memory. */
function startOf(base64) {
  return base64.length > VALUE_CHARACTERS ? JSON.parse(JSON.stringify(base64.slice(0, VALUE_CHARACTERS))) : base64;
}

function base64Size(text) {
  return (text.length / 4) * 3 - (text.endsWith("==") ? 2 : text.endsWith("=") ? 1 : 0);
}

/** Decodes the beginning of a value. A character that was cut in two is left out. */
function textOfStart(base64, size) {
  const bytes = bytesOfBase64(base64);
  return shownBytes(bytes.length === size ? bytes : wholeCharacters(bytes));
}

function wholeCharacters(bytes) {
  let end = bytes.length;
  while (end > bytes.length - 4 && (bytes[end - 1] & 0xc0) === 0x80) end--;
  return bytes.subarray(0, bytes[end - 1] >= 0xc0 ? end - 1 : end);
}

/** The newest changes, the oldest first. */
export class ChangeLog {
  constructor() {
    this.clear();
  }

  /** Forgets all changes. */
  clear() {
    this.changes = [];
    this.characters = 0;
    this.count = 0; // also of those that were dropped for newer ones
  }

  /** Adds a change. */
  add(change) {
    this.changes.push(change);
    this.characters += change.value.length;
    this.count++;
    if (this.changes.length > COUNT_MAX * EXCESS || this.characters > CHARACTERS_MAX * EXCESS) this.dropOldest();
  }

  dropOldest() {
    let first = 0;
    while (this.changes.length - first > COUNT_MAX || this.characters > CHARACTERS_MAX) this.characters -= this.changes[first++].value.length;
    this.changes.splice(0, first);
  }

  /** The number of changes that were dropped. */
  get forgotten() {
    return this.count - this.changes.length;
  }
}
