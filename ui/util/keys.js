// Keys and values are bytes. This module converts them to text for people, and back.
//
// Everywhere in these modules a key is a string in the form of the API: percent-encoded, as in a path. It is exact for
// any bytes, and the same key always has the same string.

const PLAIN = /[A-Za-z0-9\-_.~/:@]/;
const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Encodes bytes as a key. */
export function keyOfBytes(bytes) {
  let key = "";
  for (const byte of bytes) {
    const character = String.fromCharCode(byte);
    key += byte < 128 && PLAIN.test(character) ? character : "%" + byte.toString(16).toUpperCase().padStart(2, "0");
  }
  return key;
}

/** Encodes a text that a person typed as a key. */
export function keyOfText(text) {
  return keyOfBytes(encoder.encode(text));
}

/** Brings a key from an address, which may be encoded in another way, into its one form. */
export function normalKey(key) {
  return keyOfBytes(bytesOfKey(key));
}

/** Decodes a key to its bytes. */
export function bytesOfKey(key) {
  const bytes = [];
  for (let at = 0; at < key.length; at++) {
    const hex = key.slice(at + 1, at + 3);
    if (key[at] === "%" && /^[0-9A-Fa-f]{2}$/.test(hex)) {
      bytes.push(parseInt(hex, 16));
      at += 2;
    } else {
      bytes.push(...encoder.encode(key[at]));
    }
  }
  return Uint8Array.from(bytes);
}

/** Returns a key as text for people. Bytes that are no text, and control characters, are shown as `\xff`. */
export function shownKey(key) {
  if (!key.includes("%")) return key;
  return shownBytes(bytesOfKey(key));
}

/** Returns bytes as text on one line. What is no text, and control characters, are shown as `\xff`. */
export function shownBytes(bytes) {
  const text = textOf(bytes);
  if (text !== null) return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, escaped);
  return Array.from(bytes, (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : hexByte(byte))).join("");
}

/** Returns a character as the escapes of its bytes: `\x00`. */
export function escaped(character) {
  return Array.from(encoder.encode(character), hexByte).join("");
}

function hexByte(byte) {
  return "\\x" + byte.toString(16).padStart(2, "0");
}

/** Returns the text that bytes contain, or `null` if they are not UTF-8. */
export function textOf(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

/** Decodes base64. */
export function bytesOfBase64(text) {
  const characters = atob(text);
  const bytes = new Uint8Array(characters.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = characters.charCodeAt(at);
  return bytes;
}

/** Returns the folder that contains a key or a folder: `/app/` for `/app/x` and for `/app/x/`; `""` is the top. */
export function parentOf(key) {
  if (key.length < 2) return "";
  return key.slice(0, key.lastIndexOf("/", key.length - 2) + 1);
}

/** Returns the last part of a key or folder. A folder keeps its slash. */
export function nameOf(key) {
  return key.slice(parentOf(key).length);
}

/** Returns the address of a key or folder in a view: `#/keys/app/x`. */
export function addressOf(view, key) {
  if (key === "" || key.startsWith("/")) return `#/${view}${key || "?key="}`;
  return `#/${view}?key=${key}`;
}

/** Returns the first key after all keys that begin with `key`, as bytes; `[0]` stands for the end of all keys. */
export function endOfPrefix(key) {
  const bytes = Array.from(bytesOfKey(key));
  while (bytes.length > 0 && bytes.at(-1) === 255) bytes.pop();
  if (bytes.length === 0) return Uint8Array.of(0);
  bytes[bytes.length - 1] += 1;
  return Uint8Array.from(bytes);
}

/** Compares two keys by their bytes, as the store sorts them. */
export function compareKeys(first, second) {
  if (first.includes("%") || second.includes("%")) {
    first = latin1(first);
    second = latin1(second);
  }
  return first < second ? -1 : first > second ? 1 : 0;
}

function latin1(key) {
  return key.replace(/%(..)/g, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
}

/** Returns a key that is just before another: no real key is between them. */
export function justBefore(key) {
  const bytes = Array.from(bytesOfKey(key));
  const last = bytes.pop();
  if (last > 0) bytes.push(last - 1, ...Array(8).fill(255));
  return keyOfBytes(bytes);
}
