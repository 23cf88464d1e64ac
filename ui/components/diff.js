// Renders the difference between two values.

import { button, h } from "../util/dom.js";
import { formatCount, formatSize } from "../util/format.js";
import { decodeUtf8 } from "../util/keys.js";
import { diffLines, splitLines } from "../util/myers.js";
import { formatJson, isJsonText } from "./value.js";

/** The number of unchanged lines shown around each change. */
const CONTEXT_LINES = 3;
const LINES_SHOWN_MAX = 2000;
/** Unchanged text that is longer than this is shortened. */
const UNCHANGED_CHARACTERS_MAX = 1000;
/** The number of characters that remain of it on each side of a change. */
const CONTEXT_CHARACTERS = 200;
/** The middle of changed text that is longer than this is rendered only on request. */
const CHANGED_CHARACTERS_MAX = 20_000;
/** The units in which long lines are compared: words of limited length, and other characters. */
const WORDS = /[\p{L}\p{N}]{1,32}|./gsu;
/** The largest edit distance, in words, that is searched within a line. */
const WORD_DISTANCE_MAX = 200;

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
  return truncate(text.replace(/[\r\n]+$/, ""), UNCHANGED_CHARACTERS_MAX);
}

/** Renders a changed line with visible whitespace, marking where it differs from its partner. */
function renderChangedLine(text, partner, marksEnd) {
  const isMarked = marksEnd && !/[\r\n]$/.test(text);
  const note = isMarked && h("span", { class: "muted" }, " no trailing newline");
  const line = showLineEnding(text);
  if (partner === null) return [renderChangedText(line), note];
  const runs = compareLine(line, showLineEnding(partner));
  const parts = runs.map(({ text, isChanged }, at) =>
    isChanged
      ? text && h("mark", null, renderChangedText(text))
      : showWhitespace(shortenUnchanged(text, at === 0, at === runs.length - 1)),
  );
  return [parts, note];
}

/**
 * Splits a line into runs `{ text, isChanged }` by comparing it with another. A changed run is empty
 * where only the other line has text.
 */
function compareLine(line, other) {
  const shorter = Math.min(line.length, other.length);
  let [start, end] = [0, 0];
  while (start < shorter && line[start] === other[start]) start++;
  while (end < shorter - start && line.at(-1 - end) === other.at(-1 - end)) end++;
  const [own, others] = [line, other].map((text) => text.slice(start, text.length - end));
  const isLong = Math.max(own.length, others.length) > CONTEXT_CHARACTERS;
  return [
    { text: line.slice(0, start), isChanged: false },
    ...(isLong ? compareWords(own, others) : [{ text: own, isChanged: true }]),
    { text: line.slice(line.length - end), isChanged: false },
  ];
}

/** Like `compareLine`, but finds the unchanged text between several changes. */
function compareWords(text, other) {
  const words = text.match(WORDS) ?? [];
  const runs = [];
  for (const { kind, before } of diffLines(words, other.match(WORDS) ?? [], WORD_DISTANCE_MAX)) {
    const isChanged = kind !== " ";
    if (runs.at(-1)?.isChanged !== isChanged) runs.push({ text: "", isChanged });
    if (kind !== "+") runs.at(-1).text += words[before];
  }
  return runs;
}

/** Shortens the unchanged text of a changed line to the parts that are next to a change. */
function shortenUnchanged(text, isFirst, isLast) {
  if (isLast) return truncate(text, CONTEXT_CHARACTERS);
  if (text.length <= UNCHANGED_CHARACTERS_MAX) return text;
  return `${isFirst ? "" : text.slice(0, CONTEXT_CHARACTERS)}…${text.slice(-CONTEXT_CHARACTERS)}`;
}

/** Renders changed text. No part of it is left out without a button that shows the part. */
function renderChangedText(text) {
  if (text.length <= CHANGED_CHARACTERS_MAX) return showWhitespace(text);
  const kept = CHANGED_CHARACTERS_MAX / 4;
  const middle = text.slice(kept, -kept);
  const expand = button(`Show ${formatCount(middle.length, "more character")}`, () =>
    expand.replaceWith(showWhitespace(middle)),
  );
  return [showWhitespace(text.slice(0, kept)), expand, showWhitespace(text.slice(-kept))];
}

/** Strips the trailing newline, and shows a trailing carriage return as `\r`. */
function showLineEnding(text) {
  return text.replace(/\n$/, "").replace(/\r$/, "\\r");
}

function showWhitespace(text) {
  return text.replaceAll(" ", "·").replaceAll("\t", "→\t");
}

function truncate(text, length) {
  return text.length > length ? text.slice(0, length) + "…" : text;
}
