// Renders a value as text, pretty-printed JSON or a hex dump.

import { button, h } from "../util/dom.js";
import { formatSize } from "../util/format.js";
import { decodeUtf8, escapeCharacter } from "../util/keys.js";

/** Limits on how much is rendered initially, and on each click of "Show more". */
const PAGE_CHARACTERS = 50_000;
const PAGE_ELEMENTS = 6000;

/** Control characters that do not occur in text files. */
const BINARY = /[\x00-\x08\x0e-\x1a\x1c-\x1f]/;
/** Invisible characters and bidirectional control characters. */
const INVISIBLE =
  /[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

/**
 * Detects the type of a value. Returns `text` (`null` unless it is UTF-8), `isText`, `isJson` and
 * the default display `format`.
 */
export function inspect(bytes) {
  const text = decodeUtf8(bytes);
  if (text === null) return { text, isText: false, isJson: false, format: "hex" };
  const isText = !BINARY.test(text);
  const isJson = isText && isJsonText(text);
  const isContainer = isJson && /^\s*[[{]/.test(text);
  return { text, isText, isJson, format: isContainer ? "json" : isText ? "text" : "hex" };
}

/** Returns whether a string is valid JSON. */
export function isJsonText(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Renders a value in the given format. Large values are rendered one page at a time. */
export function renderValue(bytes, text, format) {
  const chunks =
    format === "json" ? jsonChunks(text) : format === "hex" ? hexChunks(bytes) : textChunks(text);
  const content = h("pre", { class: `value ${format}`, tabindex: "0", "aria-label": "Value" });
  const more = h("p", { class: "more" });
  const element = h("div", null, content, more);
  const showPage = () => {
    const isComplete = appendPage(content, chunks);
    more.hidden = isComplete;
    if (isComplete) return;
    more.replaceChildren(
      `Truncated. Download the value to get all ${formatSize(bytes.length)}. `,
      button("Show more", showPage),
    );
  };
  showPage();
  return element;
}

/** Appends `[class, text]` chunks until the page is full. Returns whether all were consumed. */
function appendPage(element, chunks) {
  const nodes = [];
  let [characters, plain] = [0, ""];
  let isComplete = true;
  for (;;) {
    const { value, done } = chunks.next();
    if (done) break;
    const [kind, text] = value;
    if (kind) {
      nodes.push(plain, h("span", { class: kind }, text));
      plain = "";
    } else {
      plain += text;
    }
    characters += text.length;
    if (characters > PAGE_CHARACTERS || nodes.length > PAGE_ELEMENTS) {
      isComplete = false;
      break;
    }
  }
  element.append(...nodes, plain);
  return isComplete;
}

/** Splits text into chunks, replacing invisible characters with escapes. */
function* textChunks(text, kind = null) {
  for (let offset = 0, next = 0; offset < text.length; offset = next) {
    next = offset + 10_000;
    if (/[\ud800-\udbff]/.test(text[next - 1] ?? "")) next++; // keep surrogate pairs together
    const part = text.slice(offset, next);
    let end = 0;
    for (const match of part.matchAll(INVISIBLE)) {
      if (match[0] === "\r" && text[offset + match.index + 1] === "\n") continue;
      yield [kind, part.slice(end, match.index)];
      yield ["control", escapeCharacter(match[0])];
      end = match.index + 1;
    }
    yield [kind, part.slice(end)];
  }
}

function* jsonChunks(text) {
  for (const [kind, token] of jsonTokens(text)) {
    if (kind === "name" || kind === "string") yield* textChunks(token, kind);
    else yield [kind, token];
  }
}

/**
 * Tokenizes JSON and inserts indentation. Numbers, escapes and duplicate names are preserved
 * verbatim.
 */
function* jsonTokens(text) {
  let depth = 0;
  let previous = "";
  for (const match of text.matchAll(JSON_TOKEN)) {
    const token = match[0];
    const isOpening = previous === "{" || previous === "[";
    const isClosing = token === "}" || token === "]";
    if (isClosing) depth--;
    if (isClosing ? !isOpening : isOpening || previous === ",") {
      yield [null, "\n" + "  ".repeat(depth)];
    }
    if (token === "{" || token === "[") depth++;
    if (token === ":") yield [null, ": "];
    else yield [tokenKind(token, text, match.index + token.length), token];
    previous = token;
  }
}

function tokenKind(token, text, end) {
  if (token[0] === '"') return /^\s*:/.test(text.slice(end, end + 50)) ? "name" : "string";
  if (/^[-\d]/.test(token)) return "number";
  return /^[tfn]/.test(token) ? "literal" : null;
}

/** Pretty-prints JSON. Invalid text is returned unchanged, because its tokens are unknown. */
export function formatJson(text) {
  if (!isJsonText(text)) return text;
  return (
    Array.from(jsonTokens(text), ([, token]) => token).join("") + (text.endsWith("\n") ? "\n" : "")
  );
}

function* hexChunks(bytes) {
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const line = Array.from(bytes.subarray(offset, offset + 16));
    const hex = line
      .map((byte, index) => (index === 8 ? " " : "") + byte.toString(16).padStart(2, "0"))
      .join(" ");
    const text = line
      .map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "."))
      .join("");
    yield ["offset", offset.toString(16).padStart(8, "0")];
    yield [null, `  ${hex.padEnd(49)}  ${text}\n`];
  }
}
