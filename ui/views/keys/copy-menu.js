// Copies keys, values and commands, and saves values as files.

import { currentUser } from "../../api/client.js";
import { h, menuButton, notify } from "../../util/dom.js";
import { bytesOfKey, nameOf, shownBytes, textOf } from "../../util/keys.js";

/** Copies a text to the clipboard, also where browsers do not offer it: pages without TLS. */
export async function copyText(text, what) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const field = h("textarea", { value: text, class: "visually-hidden" });
    (document.querySelector("dialog[open]") ?? document.body).append(field);
    field.select();
    const isCopied = document.execCommand("copy");
    field.remove();
    if (!isCopied) {
      notify(`The browser does not copy. The text is: ${text}`, "error");
      return;
    }
  }
  notify(`${what} copied.`);
}

/** Quotes bytes as one word for a shell (sh; bash and zsh for bytes that are no text), or returns `null`: no word has a zero byte. */
export function shellWord(bytes) {
  if (bytes.includes(0)) return null;
  const text = textOf(bytes);
  if (text !== null && text === shownBytes(bytes)) {
    return /^[A-Za-z0-9_\-./:@%+=,]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
  }
  const escaped = Array.from(bytes, (byte) => {
    const character = String.fromCharCode(byte);
    if (character === "'" || character === "\\") return "\\" + character;
    return byte >= 32 && byte < 127 ? character : `\\x${byte.toString(16).padStart(2, "0")}`;
  });
  return `$'${escaped.join("")}'`;
}

/** Returns the command for `curl` that reads a key, or lists the keys in a folder. */
export function curlCommand(key, isFolder) {
  const hasDots = /\/\.\.?(\/|$)/.test(key);
  const url = `${location.origin}/kv${key.startsWith("/") ? key : `?key=${key}`}`;
  const query = isFolder ? `${url.includes("?") ? "&" : "?"}prefix` : "";
  const words = ["curl", hasDots && "--path-as-is", ...userOption("-u"), word(url + query)];
  return words.filter(Boolean).join(" ");
}

/** Returns the `callboard` command that does the same, or `null` if there is none. */
export function callboardCommand(key, isFolder) {
  const name = shellWord(bytesOfKey(key));
  if (name === null) return null;
  const command = isFolder ? "ls" : "get";
  const words = ["callboard", command, `--endpoints=${location.origin}`, ...userOption("--user"), key.startsWith("-") && "--", key && name];
  return words.filter(Boolean).join(" ");
}

function userOption(option) {
  return currentUser() ? [option, word(currentUser())] : [];
}

function word(text) {
  return shellWord(new TextEncoder().encode(text));
}

/** Returns the button "Copy". `valueText()` returns the value, or `null` if it is no text. */
export function copyButton(key, isFolder, valueText = () => null) {
  return menuButton("Copy", () => {
    const text = textOf(bytesOfKey(key)) ?? shownBytes(bytesOfKey(key));
    const callboard = callboardCommand(key, isFolder);
    return [
      key && [isFolder ? "Folder" : "Key", () => copyText(text, isFolder ? "Folder" : "Key")],
      valueText() !== null && ["Value", () => copyText(valueText(), "Value")],
      ["curl command", () => copyText(curlCommand(key, isFolder), "Command")],
      callboard && ["callboard command", () => copyText(callboard, "Command")],
    ].filter(Boolean);
  });
}

/** Saves bytes as a file with the name of their key. */
export function download(key, bytes) {
  const url = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  const name = shownBytes(bytesOfKey(nameOf(key))).replace(/[\\/:*?"<>|]/g, "_") || "value";
  const link = h("a", { href: url, download: name });
  document.body.append(link);
  link.click();
  link.remove();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

/** Asks for files. Resolves to none if the user cancels. */
export function chooseFiles(areMany = false) {
  return new Promise((resolve) => {
    const input = h("input", { type: "file", multiple: areMany, onchange: () => resolve(Array.from(input.files)), oncancel: () => resolve([]) });
    input.click();
  });
}
