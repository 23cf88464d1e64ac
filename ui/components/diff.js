// Finds and shows the lines that differ between two texts.

import { h } from "../util/dom.js";
import { formatSize } from "../util/format.js";
import { formatJson, isJsonText } from "./value.js";
import { textOf } from "../util/keys.js";

/** With more differences than this, the texts have little in common, and the search for it would take long. */
const DIFFERENCES_MAX = 1500;
/** How many unchanged lines are shown around changed ones. */
const CONTEXT_LINES = 3;
const LINES_SHOWN_MAX = 2000;
const LINE_CHARACTERS_MAX = 1000;

/** Splits a text after its line ends, which are kept: `\n`, `\r\n` and `\r`. */
export function linesOf(text) {
  return text.match(/[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+$/g) ?? [];
}

/**
 * Compares two lists of strings. Returns steps `{ kind, before, after }` with the indexes of the lines; `kind` is `" "`
 * for lines that are in both, `"-"` and `"+"` for removed and added ones.
 */
export function compareLines(before, after) {
  let start = 0;
  while (start < before.length && start < after.length && before[start] === after[start]) start++;
  let [beforeEnd, afterEnd] = [before.length, after.length];
  while (beforeEnd > start && afterEnd > start && before[beforeEnd - 1] === after[afterEnd - 1]) {
    beforeEnd--;
    afterEnd--;
  }
  const same = (count, old, now) => Array.from({ length: count }, (_, index) => ({ kind: " ", before: old + index, after: now + index }));
  const middle = compareMiddle(before.slice(start, beforeEnd), after.slice(start, afterEnd), start);
  return same(start, 0, 0).concat(middle, same(before.length - beforeEnd, beforeEnd, afterEnd));
}

/** The algorithm of Myers: the fewest removed and added lines. */
function compareMiddle(before, after, offset) {
  const middle = DIFFERENCES_MAX + 1;
  const furthest = new Int32Array(2 * middle + 1); // by diagonal: how many lines of `before` are done
  const history = []; // `furthest` before each round
  for (let count = 0; count <= DIFFERENCES_MAX; count++) {
    history.push(furthest.slice(middle - count - 1, middle + count + 2));
    for (let diagonal = -count; diagonal <= count; diagonal += 2) {
      const at = middle + diagonal;
      const isDown = diagonal === -count || (diagonal !== count && furthest[at - 1] < furthest[at + 1]);
      let x = isDown ? furthest[at + 1] : furthest[at - 1] + 1;
      while (x < before.length && x - diagonal < after.length && before[x] === after[x - diagonal]) x++;
      furthest[at] = x;
      if (x >= before.length && x - diagonal >= after.length) return stepsBack(before, after, offset, history);
    }
  }
  const removed = before.map((_, index) => ({ kind: "-", before: offset + index }));
  return removed.concat(after.map((_, index) => ({ kind: "+", after: offset + index })));
}

/** Follows the way to the end back to the start. */
function stepsBack(before, after, offset, history) {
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

/** Highlights the lines of an element that its text did not have before, as `new-line` in keys.css. */
export function highlightNewLines(element, textBefore) {
  if (!globalThis.Highlight) return; // older browsers
  const lines = linesOf(element.textContent);
  const steps = compareLines(linesOf(textBefore), lines);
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

/** Returns an element with the difference of two values, which are bytes, or `null` where there is none. */
export function shownDifference(before, after) {
  const [first, second] = [before && textOf(before), after && textOf(after)];
  if ((before && first === null) || (after && second === null)) {
    const size = (bytes) => (bytes ? formatSize(bytes.length) : "no value");
    return h("p", { class: "muted" }, `These values are no text: ${size(before)} before, ${size(after)} after.`);
  }
  return shownTextDifference(first ?? "", second ?? "");
}

/** Returns an element with the difference of two texts. */
export function shownTextDifference(before, after) {
  if (before === after) return h("p", { class: "muted" }, "There is no difference.");
  const isOneLine = (text) => /^[[{][^\n]*\n?$/.test(text) && isJsonText(text);
  if (isOneLine(before) && isOneLine(after) && formatJson(before) !== formatJson(after)) {
    const note = h("p", { class: "muted" }, "The values are JSON on one line. This is their difference when formatted.");
    return h("div", null, note, table(linesOf(formatJson(before)), linesOf(formatJson(after))));
  }
  return table(linesOf(before), linesOf(after));
}

/** Puts the removed lines of each place before the added ones; equally many of both become `partner`s. */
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

function table(before, after) {
  const steps = pairLines(compareLines(before, after));
  const isNear = new Uint8Array(steps.length);
  steps.forEach((step, index) => {
    if (step.kind !== " ") isNear.fill(1, Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
  });
  const rows = [];
  let isSkipping = false;
  for (let index = 0; index < steps.length && rows.length < LINES_SHOWN_MAX; index++) {
    if (!isNear[index]) {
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
        h("td", { class: "text" }, kind === " " ? withoutEnd(text) : changedText(text, other)),
      ),
    );
  }
  if (rows.length === LINES_SHOWN_MAX) rows.push(h("tr", { class: "skipped" }, h("td", { colspan: 4 }, "There is more.")));
  const label = { class: "difference", "aria-label": "Difference", tabindex: "0", role: "group" };
  return h("div", label, h("table", null, h("tbody", null, rows)));
}

function withoutEnd(text) {
  return shorten(text.replace(/[\r\n]+$/, ""));
}

/** Returns a changed line: what differs from its partner is marked, and white space is visible. */
function changedText(text, partner) {
  const note = /[\r\n]$/.test(text) ? null : h("span", { class: "muted" }, " no line break at the end");
  const line = withVisibleEnd(text);
  if (partner === null) return [visible(shorten(line)), note];
  const other = withVisibleEnd(partner);
  const shorter = Math.min(line.length, other.length);
  let [start, end] = [0, 0];
  while (start < shorter && line[start] === other[start]) start++;
  while (end < shorter - start && line.at(-1 - end) === other.at(-1 - end)) end++;
  const changed = line.slice(start, line.length - end);
  const head = start > LINE_CHARACTERS_MAX ? `…${line.slice(start - 200, start)}` : line.slice(0, start);
  return [visible(head), changed && h("mark", null, visible(shorten(changed))), visible(shorten(line.slice(line.length - end), 200)), note];
}

/** Removes the line end, but keeps a carriage return as `\r`. */
function withVisibleEnd(text) {
  return text.replace(/\n$/, "").replace(/\r$/, "\\r");
}

function visible(text) {
  return text.replaceAll(" ", "·").replaceAll("\t", "→\t");
}

function shorten(text, length = LINE_CHARACTERS_MAX) {
  return text.length > length ? text.slice(0, length) + "…" : text;
}
