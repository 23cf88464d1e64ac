// The Copy menu, which copies a key, its value, or a shell command that reads it.

import { currentUser, hasToken } from "../../api/session.js";
import { BASE_PATH } from "../../api/transport.js";
import { copyText } from "../../components/clipboard.js";
import { menuButton } from "../../components/widgets.js";
import { decodeUtf8, displayBytes, keyToBytes } from "../../util/keys.js";

/**
 * Quotes bytes as a single shell word: POSIX syntax for text, bash and zsh syntax for binary data.
 * Returns `null` if they contain a NUL byte, which no argument can.
 */
function shellQuote(bytes) {
  if (bytes.includes(0)) return null;
  const text = decodeUtf8(bytes);
  if (text !== null && text === displayBytes(bytes)) {
    return /^[A-Za-z0-9_\-./:@%+=,]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
  }
  const escaped = Array.from(bytes, (byte) => {
    const character = String.fromCharCode(byte);
    if (character === "'" || character === "\\") return "\\" + character;
    return byte >= 32 && byte < 127 ? character : `\\x${byte.toString(16).padStart(2, "0")}`;
  });
  return `$'${escaped.join("")}'`;
}

/** Returns the `curl` command that reads a key or lists a folder. */
export function curlCommand(key, isFolder) {
  const hasDots = /\/\.\.?(\/|$)/.test(key);
  const url = `${location.origin}${BASE_PATH}/kv${key.startsWith("/") ? key : `?key=${key}`}`;
  const query = isFolder ? `${url.includes("?") ? "&" : "?"}prefix` : "";
  const words = ["curl", hasDots && "--path-as-is", ...userOption("-u"), quoteText(url + query)];
  return words.filter(Boolean).join(" ");
}

/**
 * Returns a `callboard` command for a key or folder, with this member and the current user. Returns
 * `null` if the key cannot be quoted.
 */
export function callboardCommand(command, key, ...options) {
  const name = shellQuote(keyToBytes(key));
  if (name === null) return null;
  const words = [
    "callboard",
    command,
    !BASE_PATH && `--endpoints=${location.origin}`, // gRPC cannot go through a sub-path
    ...userOption("--user"),
    ...options,
    key.startsWith("-") && "--",
    key && name,
  ];
  return words.filter(Boolean).join(" ");
}

function userOption(option) {
  return hasToken() ? [option, quoteText(currentUser())] : [];
}

function quoteText(text) {
  return shellQuote(new TextEncoder().encode(text));
}

/** Creates the Copy menu. `valueText()` returns the value, or `null` if it is not text. */
export function copyMenu(key, isFolder, valueText = () => null) {
  return menuButton("Copy", () => {
    const text = decodeUtf8(keyToBytes(key)) ?? displayBytes(keyToBytes(key));
    const callboard = callboardCommand(isFolder ? "ls" : "get", key);
    return [
      key && [isFolder ? "Folder" : "Key", () => copyText(text, isFolder ? "Folder" : "Key")],
      valueText() !== null && ["Value", () => copyText(valueText(), "Value")],
      ["curl command", () => copyText(curlCommand(key, isFolder), "Command")],
      callboard && ["callboard command", () => copyText(callboard, "Command")],
    ].filter(Boolean);
  });
}
