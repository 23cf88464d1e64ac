// Shows bytes as text, as formatted JSON or in hexadecimal.

import { button, h } from "../util/dom.js";
import { formatSize } from "../util/format.js";
import { escaped, textOf } from "../util/keys.js";

/** How many characters are shown at first, and with each "Show more". */
const PART_CHARACTERS = 50_000;
const PART_ELEMENTS = 6000;

/** Control characters that no text file has. */
const BINARY = /[\x00-\x08\x0e-\x1a\x1c-\x1f]/;
/** Characters that are invisible, or that turn the order of others around. */
const INVISIBLE = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

/** Finds out what bytes are: their `text`, or `null`; `isJson`; and the `format` that suits them. */
export function inspect(bytes) {
  const text = textOf(bytes);
  if (text === null) return { text, isText: false, isJson: false, format: "hex" };
  const isText = !BINARY.test(text);
  const isJson = isText && isJsonText(text);
  const isStructure = isJson && /^\s*[[{]/.test(text);
  return { text, isText, isJson, format: isStructure ? "json" : isText ? "text" : "hex" };
}

/** Returns whether a text is JSON. */
export function isJsonText(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Returns an element with the value in a format. Large values are shown in parts. */
export function shownValue(bytes, text, format) {
  const pieces = format === "json" ? jsonPieces(text) : format === "hex" ? hexPieces(bytes) : textPieces(text);
  const content = h("pre", { class: `value ${format}`, tabindex: "0", "aria-label": "Value" });
  const more = h("p", { class: "more" });
  const element = h("div", null, content, more);
  const showPart = () => {
    const isComplete = appendPart(content, pieces);
    more.hidden = isComplete;
    if (isComplete) return;
    more.replaceChildren(`This is the beginning of ${formatSize(bytes.length)}. Download saves all of it. `, button("Show more", showPart));
  };
  showPart();
  return element;
}

/** Appends pieces `[class, text]` until the part is full. Returns whether they have ended. */
function appendPart(element, pieces) {
  const nodes = [];
  let [characters, plain] = [0, ""];
  let isComplete = true;
  for (;;) {
    const { value, done } = pieces.next();
    if (done) break;
    const [kind, text] = value;
    if (kind) {
      nodes.push(plain, h("span", { class: kind }, text));
      plain = "";
    } else {
      plain += text;
    }
    characters += text.length;
    if (characters > PART_CHARACTERS || nodes.length > PART_ELEMENTS) {
      isComplete = false;
      break;
    }
  }
  element.append(...nodes, plain);
  return isComplete;
}

/** Splits a text into pieces; invisible characters are shown as escapes. */
function* textPieces(text, kind = null) {
  for (let at = 0, next = 0; at < text.length; at = next) {
    next = at + 10_000;
    if (/[\ud800-\udbff]/.test(text[next - 1] ?? "")) next++; // the halves of a character stay together
    const part = text.slice(at, next);
    let end = 0;
    for (const match of part.matchAll(INVISIBLE)) {
      if (match[0] === "\r" && text[at + match.index + 1] === "\n") continue;
      yield [kind, part.slice(end, match.index)];
      yield ["control", escaped(match[0])];
      end = match.index + 1;
    }
    yield [kind, part.slice(end)];
  }
}

function* jsonPieces(text) {
  for (const [kind, token] of jsonTokens(text)) {
    if (kind === "name" || kind === "string") yield* textPieces(token, kind);
    else yield [kind, token];
  }
}

/** Splits JSON into tokens and new white space. Numbers, escapes and repeated names stay as they are. */
function* jsonTokens(text) {
  let depth = 0;
  let before = "";
  for (const match of text.matchAll(JSON_TOKEN)) {
    const token = match[0];
    const isOpening = before === "{" || before === "[";
    const isClosing = token === "}" || token === "]";
    if (isClosing) depth--;
    if (isClosing ? !isOpening : isOpening || before === ",") yield [null, "\n" + "  ".repeat(depth)];
    if (token === "{" || token === "[") depth++;
    if (token === ":") yield [null, ": "];
    else yield [kindOfToken(token, text, match.index + token.length), token];
    before = token;
  }
}

function kindOfToken(token, text, end) {
  if (token[0] === '"') return /^\s*:/.test(text.slice(end, end + 50)) ? "name" : "string";
  if (/^[-\d]/.test(token)) return "number";
  return /^[tfn]/.test(token) ? "literal" : null;
}

/** Returns JSON with line breaks and indentation. */
export function formatJson(text) {
  return Array.from(jsonTokens(text), ([, token]) => token).join("") + (text.endsWith("\n") ? "\n" : "");
}

function* hexPieces(bytes) {
  for (let at = 0; at < bytes.length; at += 16) {
    const line = Array.from(bytes.subarray(at, at + 16));
    const hex = line.map((byte, index) => (index === 8 ? " " : "") + byte.toString(16).padStart(2, "0")).join(" ");
    const text = line.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    yield ["offset", at.toString(16).padStart(8, "0")];
    yield [null, `  ${hex.padEnd(49)}  ${text}\n`];
  }
}
