// Converts keys and values between bytes and display text, and navigates the key hierarchy.
//
// Throughout the dashboard, a key is a string in the API's format: percent-encoded, as in a URL
// path. The encoding is lossless and canonical, so equal keys have equal strings.

const UNRESERVED = /[A-Za-z0-9\-_.~/:@]/;
const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Encodes bytes as a key. */
export function bytesToKey(bytes) {
  let key = "";
  for (const byte of bytes) {
    const character = String.fromCharCode(byte);
    key +=
      byte < 128 && UNRESERVED.test(character)
        ? character
        : "%" + byte.toString(16).toUpperCase().padStart(2, "0");
  }
  return key;
}

/** Encodes user input as a key. */
export function textToKey(text) {
  return bytesToKey(encoder.encode(text));
}

/** Converts a key from a URL, which may be encoded differently, to its canonical form. */
export function normalizeKey(key) {
  return bytesToKey(keyToBytes(key));
}

/** Decodes a key to its bytes. */
export function keyToBytes(key) {
  const bytes = [];
  for (let index = 0; index < key.length; index++) {
    const hex = key.slice(index + 1, index + 3);
    if (key[index] === "%" && /^[0-9A-Fa-f]{2}$/.test(hex)) {
      bytes.push(parseInt(hex, 16));
      index += 2;
    } else {
      bytes.push(...encoder.encode(key[index]));
    }
  }
  return Uint8Array.from(bytes);
}

/**
 * Formats a key for display. Invalid UTF-8 and control characters are escaped: `\xff`. Spaces at
 * the start or end of a segment appear as `␣`.
 */
export function displayKey(key) {
  if (!key.includes("%")) return key;
  const showSpaces = (spaces) => "␣".repeat(spaces.length);
  return displayBytes(keyToBytes(key)).replace(/(?<=^|\/) +|(?<! ) +(?=\/|$)/g, showSpaces);
}

/** Formats a name or other text of a client for display, like a key. */
export function displayText(text) {
  return displayKey(textToKey(text));
}

/** Formats bytes as a single line. Invalid UTF-8 and control characters are escaped: `\xff`. */
export function displayBytes(bytes) {
  const text = decodeUtf8(bytes);
  if (text !== null) return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, escapeCharacter);
  return Array.from(bytes, (byte) =>
    byte >= 32 && byte < 127 ? String.fromCharCode(byte) : hexByte(byte),
  ).join("");
}

/** Returns the hexadecimal escapes of a character's UTF-8 bytes: `\x00`. */
export function escapeCharacter(character) {
  return Array.from(encoder.encode(character), hexByte).join("");
}

function hexByte(byte) {
  return "\\x" + byte.toString(16).padStart(2, "0");
}

/** Decodes bytes as UTF-8. Returns `null` if they are invalid. */
export function decodeUtf8(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

/** Decodes base64. */
export function decodeBase64(text) {
  const characters = atob(text);
  const bytes = new Uint8Array(characters.length);
  for (let index = 0; index < bytes.length; index++) bytes[index] = characters.charCodeAt(index);
  return bytes;
}

/**
 * Returns the parent of a key or folder: `/app/` for both `/app/x` and `/app/x/`. The root is `""`.
 */
export function parentOf(key) {
  if (key.length < 2) return "";
  return key.slice(0, key.lastIndexOf("/", key.length - 2) + 1);
}

/** Returns the last segment of a key or folder. A folder keeps its trailing slash. */
export function nameOf(key) {
  return key.slice(parentOf(key).length);
}

/**
 * Returns the exclusive range end for the prefix `key`, as bytes. `[0]` means the end of the
 * keyspace.
 */
export function prefixRangeEnd(key) {
  const bytes = Array.from(keyToBytes(key));
  while (bytes.length > 0 && bytes.at(-1) === 255) bytes.pop();
  if (bytes.length === 0) return Uint8Array.of(0);
  bytes[bytes.length - 1] += 1;
  return Uint8Array.from(bytes);
}

/** Compares two keys bytewise, in the store's sort order. */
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

/** Returns a key that sorts just before `key`. In practice, no stored key lies between the two. */
export function keyBefore(key) {
  const bytes = Array.from(keyToBytes(key));
  const last = bytes.pop();
  if (last > 0) bytes.push(last - 1, ...Array(8).fill(255));
  return bytesToKey(bytes);
}

/** Returns the ancestor folders of a key, starting with the root. */
export function ancestorsOf(key) {
  const folders = [];
  for (let folder = key; folder !== "";) {
    folder = parentOf(folder);
    folders.unshift(folder);
  }
  return folders;
}
