// Renders the difference between two values.

import { h } from "../util/dom.js";
import { formatSize } from "../util/format.js";
import { formatJson, isJsonText } from "./value.js";
import { decodeUtf8 } from "../util/keys.js";

/**
 * The largest edit distance that is searched. Texts that differ by more have little in common, and
 * diffing them would be slow.
 */
const EDIT_DISTANCE_MAX = 1500;
/** The number of unchanged lines shown around each change. */
const CONTEXT_LINES = 3;
const LINES_SHOWN_MAX = 2000;
const LINE_CHARACTERS_MAX = 1000;

/** Splits text into lines, keeping their line endings: `\n`, `\r\n` or `\r`. */
export function splitLines(text) {
  return text.match(/[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+$/g) ?? [];
}

/**
 * Diffs two arrays of lines. Returns steps `{ kind, before, after }`, where `before` and `after`
 * are line indexes and `kind` is `" "` (unchanged), `"-"` (removed) or `"+"` (added).
 */
export function diffLines(before, after) {
  let start = 0;
  while (start < before.length && start < after.length && before[start] === after[start]) start++;
  let [beforeEnd, afterEnd] = [before.length, after.length];
  while (beforeEnd > start && afterEnd > start && before[beforeEnd - 1] === after[afterEnd - 1]) {
    beforeEnd--;
    afterEnd--;
  }
  const same = (count, old, now) => Array.from({ length: count }, (_, index) => ({ kind: " ", before: old + index, after: now + index }));
  const middle = myersDiff(before.slice(start, beforeEnd), after.slice(start, afterEnd), start);
  return same(start, 0, 0).concat(middle, same(before.length - beforeEnd, beforeEnd, afterEnd));
}

/** Finds the shortest edit script with Myers' algorithm. */
function myersDiff(before, after, offset) {
  const middle = EDIT_DISTANCE_MAX + 1;
  const furthest = new Int32Array(2 * middle + 1); // per diagonal: lines of `before` consumed
  const history = []; // a snapshot of `furthest` before each round
  for (let count = 0; count <= EDIT_DISTANCE_MAX; count++) {
    history.push(furthest.slice(middle - count - 1, middle + count + 2));
    for (let diagonal = -count; diagonal <= count; diagonal += 2) {
      const at = middle + diagonal;
      const isDown = diagonal === -count || (diagonal !== count && furthest[at - 1] < furthest[at + 1]);
      let x = isDown ? furthest[at + 1] : furthest[at - 1] + 1;
      while (x < before.length && x - diagonal < after.length && before[x] === after[x - diagonal]) x++;
      furthest[at] = x;
      if (x >= before.length && x - diagonal >= after.length) return backtrack(before, after, offset, history);
    }
  }
  const removed = before.map((_, index) => ({ kind: "-", before: offset + index }));
  return removed.concat(after.map((_, index) => ({ kind: "+", after: offset + index })));
}

/** Reconstructs the edit script by backtracking from the end to the start. */
function backtrack(before, after, offset, history) {
  const steps = [];
  let [x, y] = [before.length, after.length];
  for (let count = history.length - 1; count >= 0; count--) {
    const diagonal = x - y;
    const furthest = history[count];
    const at = diagonal + count + 1;
    const isDown = diagonal === -count || (diagonal !== count && furthest[at - 1] < furthest[at + 1]);
    const fromX = count === 0 ? 0 : furthest[isDown ? at + 1 : at - 1];
    const fromY = count === 0 ? 0 : fromX - (isDown ? diagonal + 1 : diagonal - 1);
    while (x > fromX && y > fromY) steps.push({ kind: " ", before: offset + --x, after: offset + --y });
    if (count > 0) steps.push(isDown ? { kind: "+", after: offset + --y } : { kind: "-", before: offset + --x });
  }
  return steps.reverse();
}

/**
 * Highlights the lines of an element that are not in `textBefore`. The `new-line` highlight is
 * styled in styles/components.css.
 */
export function highlightNewLines(element, textBefore) {
  if (!globalThis.Highlight) return; // not supported by older browsers
  const lines = splitLines(element.textContent);
  const steps = diffLines(splitLines(textBefore), lines);
  const added = new Set(steps.filter(({ kind }) => kind === "+").map(({ after }) => after));
  const highlight = new Highlight();
  const nodes = document.createTreeWalker(element, NodeFilter.SHOW_TEXT);
  let [node, offset] = [nodes.nextNode(), 0];
  for (const [index, line] of lines.entries()) {
    for (let rest = line.length; rest > 0; ) {
      const end = Math.min(node.length, offset + rest);
      if (added.has(index)) {
        highlight.add(new StaticRange({ startContainer: node, startOffset: offset, endContainer: node, endOffset: end }));
      }
      rest -= end - offset;
      offset = end;
      if (offset === node.length) [node, offset] = [nodes.nextNode(), 0];
    }
  }
  CSS.highlights.set("new-line", highlight);
}

/** Renders a diff of two values. Each is a byte array, or `null` if the key did not exist. */
export function renderDiff(before, after) {
  const [first, second] = [before && decodeUtf8(before), after && decodeUtf8(after)];
  if ((before && first === null) || (after && second === null)) {
    const size = (bytes) => (bytes ? formatSize(bytes.length) : "no value");
    return h("p", { class: "muted" }, `Binary values cannot be compared: ${size(before)} before, ${size(after)} after.`);
  }
  return renderTextDiff(first ?? "", second ?? "");
}

/** Renders a diff of two strings. */
export function renderTextDiff(before, after) {
  if (before === after) return h("p", { class: "muted" }, "No differences.");
  const isOneLine = (text) => /^[[{][^\n]*\n?$/.test(text) && isJsonText(text);
  if (isOneLine(before) && isOneLine(after) && formatJson(before) !== formatJson(after)) {
    const note = h("p", { class: "muted" }, "Both values are single-line JSON and have been pretty-printed for comparison.");
    return h("div", null, note, renderTable(splitLines(formatJson(before)), splitLines(formatJson(after))));
  }
  return renderTable(splitLines(before), splitLines(after));
}

/**
 * Orders the removed lines of each hunk before the added ones. If their counts match, pairs them
 * through `partner`.
 */
function pairLines(steps) {
  const result = [];
  for (let index = 0; index < steps.length; ) {
    if (steps[index].kind === " ") {
      result.push(steps[index++]);
      continue;
    }
    const start = index;
    while (index < steps.length && steps[index].kind !== " ") index++;
    const removed = steps.slice(start, index).filter((step) => step.kind === "-");
    const added = steps.slice(start, index).filter((step) => step.kind === "+");
    if (removed.length === added.length) {
      removed.forEach((step, at) => (step.partner = added[at].after));
      added.forEach((step, at) => (step.partner = removed[at].before));
    }
    for (const step of removed.concat(added)) result.push(step);
  }
  return result;
}

function renderTable(before, after) {
  const steps = pairLines(diffLines(before, after));
  const isInContext = new Uint8Array(steps.length);
  steps.forEach((step, index) => {
    if (step.kind !== " ") isInContext.fill(1, Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
  });
  const rows = [];
  let isSkipping = false;
  for (let index = 0; index < steps.length && rows.length < LINES_SHOWN_MAX; index++) {
    if (!isInContext[index]) {
      if (!isSkipping) rows.push(h("tr", { class: "skipped" }, h("td", { colspan: 4 }, "⋯")));
      isSkipping = true;
      continue;
    }
    isSkipping = false;
    const { kind, before: old, after: now, partner } = steps[index];
    const text = kind === "+" ? after[now] : before[old];
    const other = partner === undefined ? null : (kind === "+" ? before : after)[partner];
    rows.push(
      h(
        "tr",
        { class: { " ": "same", "-": "removed", "+": "added" }[kind] },
        h("td", { class: "line" }, old === undefined ? "" : String(old + 1)),
        h("td", { class: "line" }, now === undefined ? "" : String(now + 1)),
        h("td", { class: "sign" }, kind),
        h("td", { class: "text" }, kind === " " ? stripLineEnding(text) : renderChangedLine(text, other)),
      ),
    );
  }
  if (rows.length === LINES_SHOWN_MAX) rows.push(h("tr", { class: "skipped" }, h("td", { colspan: 4 }, "Diff truncated.")));
  const label = { class: "difference", "aria-label": "Diff", tabindex: "0", role: "group" };
  return h("div", label, h("table", null, h("tbody", null, rows)));
}

function stripLineEnding(text) {
  return truncate(text.replace(/[\r\n]+$/, ""));
}

/** Renders a changed line with visible whitespace, marking where it differs from its partner. */
function renderChangedLine(text, partner) {
  const note = /[\r\n]$/.test(text) ? null : h("span", { class: "muted" }, " no trailing newline");
  const line = showLineEnding(text);
  if (partner === null) return [showWhitespace(truncate(line)), note];
  const other = showLineEnding(partner);
  const shorter = Math.min(line.length, other.length);
  let [start, end] = [0, 0];
  while (start < shorter && line[start] === other[start]) start++;
  while (end < shorter - start && line.at(-1 - end) === other.at(-1 - end)) end++;
  const changed = line.slice(start, line.length - end);
  const head = start > LINE_CHARACTERS_MAX ? `…${line.slice(start - 200, start)}` : line.slice(0, start);
  return [showWhitespace(head), changed && h("mark", null, showWhitespace(truncate(changed))), showWhitespace(truncate(line.slice(line.length - end), 200)), note];
}

/** Strips the trailing newline, and shows a trailing carriage return as `\r`. */
function showLineEnding(text) {
  return text.replace(/\n$/, "").replace(/\r$/, "\\r");
}

function showWhitespace(text) {
  return text.replaceAll(" ", "·").replaceAll("\t", "→\t");
}

function truncate(text, length = LINE_CHARACTERS_MAX) {
  return text.length > length ? text.slice(0, length) + "…" : text;
}
