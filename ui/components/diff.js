// Renders the difference between two values.

import { h } from "../util/dom.js";
import { formatSize } from "../util/format.js";
import { decodeUtf8 } from "../util/keys.js";
import { diffLines, splitLines } from "../util/myers.js";
import { formatJson, isJsonText } from "./value.js";

/** The number of unchanged lines shown around each change. */
const CONTEXT_LINES = 3;
const LINES_SHOWN_MAX = 2000;
const LINE_CHARACTERS_MAX = 1000;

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
    for (let rest = line.length; rest > 0;) {
      const end = Math.min(node.length, offset + rest);
      if (added.has(index)) {
        highlight.add(
          new StaticRange({
            startContainer: node,
            startOffset: offset,
            endContainer: node,
            endOffset: end,
          }),
        );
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
    return h(
      "p",
      { class: "muted" },
      `Binary values cannot be compared: ${size(before)} before, ${size(after)} after.`,
    );
  }
  return renderTextDiff(first ?? "", second ?? "");
}

/** Renders a diff of two strings. */
export function renderTextDiff(before, after) {
  if (before === after) return h("p", { class: "muted" }, "No differences.");
  const isOneLine = (text) => /^[[{][^\n]*\n?$/.test(text) && isJsonText(text);
  if (isOneLine(before) && isOneLine(after) && formatJson(before) !== formatJson(after)) {
    const note = h(
      "p",
      { class: "muted" },
      "Both values are single-line JSON and have been pretty-printed for comparison.",
    );
    return h(
      "div",
      null,
      note,
      renderTable(splitLines(formatJson(before)), splitLines(formatJson(after))),
    );
  }
  return renderTable(splitLines(before), splitLines(after));
}

/**
 * Orders the removed lines of each hunk before the added ones. If their counts match, pairs them
 * through `partner`.
 */
function pairLines(steps) {
  const result = [];
  for (let index = 0; index < steps.length;) {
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
    if (step.kind !== " ") {
      isInContext.fill(1, Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
    }
  });
  // A missing trailing newline matters only if the other value has one.
  const marksEnd = [before, after].some((lines) => /[\r\n]$/.test(lines.at(-1) ?? ""));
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
        h(
          "td",
          { class: "text" },
          kind === " " ? stripLineEnding(text) : renderChangedLine(text, other, marksEnd),
        ),
      ),
    );
  }
  if (rows.length === LINES_SHOWN_MAX) {
    rows.push(h("tr", { class: "skipped" }, h("td", { colspan: 4 }, "Diff truncated.")));
  }
  const label = { class: "difference", "aria-label": "Diff", tabindex: "0", role: "group" };
  return h("div", label, h("table", null, h("tbody", null, rows)));
}

function stripLineEnding(text) {
  return truncate(text.replace(/[\r\n]+$/, ""));
}

/** Renders a changed line with visible whitespace, marking where it differs from its partner. */
function renderChangedLine(text, partner, marksEnd) {
  const isMarked = marksEnd && !/[\r\n]$/.test(text);
  const note = isMarked && h("span", { class: "muted" }, " no trailing newline");
  const line = showLineEnding(text);
  if (partner === null) return [showWhitespace(truncate(line)), note];
  const other = showLineEnding(partner);
  const shorter = Math.min(line.length, other.length);
  let [start, end] = [0, 0];
  while (start < shorter && line[start] === other[start]) start++;
  while (end < shorter - start && line.at(-1 - end) === other.at(-1 - end)) end++;
  const changed = line.slice(start, line.length - end);
  const head =
    start > LINE_CHARACTERS_MAX ? `…${line.slice(start - 200, start)}` : line.slice(0, start);
  return [
    showWhitespace(head),
    changed && h("mark", null, showWhitespace(truncate(changed))),
    showWhitespace(truncate(line.slice(line.length - end), 200)),
    note,
  ];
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
