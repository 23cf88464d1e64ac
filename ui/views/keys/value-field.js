// The text area for a value. A text area turns every line ending into `\n`, so this one remembers
// the line endings of the text that was loaded or pasted.

import { button, h } from "../../util/dom.js";
import { diffLines, splitLines } from "../../util/myers.js";

/** A text area, and below it a `note` that is visible while the value has carriage returns. */
export class ValueField {
  /**
   * @param {string} text The initial value.
   * @param {Record<string, unknown>} attributes Further attributes of the text area.
   * @param {() => void} onChange
   */
  constructor(text, attributes, onChange) {
    /** The text whose line endings are preserved. */
    this.source = text;
    this.onChange = onChange;
    /** @type {{ before: string, after: string }[]} */
    this.replacements = [];
    /** @type {HTMLTextAreaElement} */
    this.element = h("textarea", {
      class: "mono",
      spellcheck: "false",
      autocapitalize: "off",
      autocomplete: "off",
      value: text,
      ...attributes,
    });
    this.element.addEventListener("paste", (event) => this.adopt(event.clipboardData));
    this.element.addEventListener("keydown", (event) => this.undoReplacement(event));
    this.element.addEventListener("input", () => this.changed());
    const convert = button("Convert to LF", () => this.useLineEndingsOf(this.element.value));
    /** @type {HTMLElement} */
    this.note = h("p", { class: "muted" }, "The value has CR or CRLF line endings. ", convert);
    this.showNote();
  }

  /** The value, with its line endings. */
  get text() {
    return restoreLineEndings(this.source, this.element.value);
  }

  /**
   * Replaces the whole text, as an edit that the user can undo.
   *
   * @param {string} text
   */
  replace(text) {
    // The browser can undo `execCommand("insertText")`, but that takes seconds for 1,000 lines.
    this.replacements.push({ before: this.element.value, after: text });
    this.element.value = text;
    this.changed();
  }

  /**
   * Handles Ctrl-Z once the browser has undone all edits since the last replacement.
   *
   * @param {KeyboardEvent} event
   */
  undoReplacement(event) {
    const isUndo = event.key === "z" && (event.ctrlKey || event.metaKey) && !event.shiftKey;
    const last = this.replacements.at(-1);
    if (!isUndo || last?.after !== this.element.value) return;
    event.preventDefault();
    this.replacements.pop();
    this.element.value = last.before;
    this.changed();
  }

  /** @param {string} text */
  useLineEndingsOf(text) {
    this.source = text;
    this.changed();
  }

  /**
   * Takes the line endings of pasted text, unless it is added to a value that has its own.
   *
   * @param {DataTransfer | null} clipboard
   */
  adopt(clipboard) {
    const pasted = clipboard?.getData("text/plain") ?? "";
    const { selectionStart, selectionEnd, value } = this.element;
    const replacesAll = selectionEnd - selectionStart === value.length;
    if (hasLines(pasted) && (replacesAll || !hasLines(this.source))) this.source = pasted;
  }

  changed() {
    this.showNote();
    this.onChange();
  }

  showNote() {
    this.note.hidden = !(this.source.includes("\r") && hasLines(this.element.value));
  }
}

/** @param {string} text */
export function hasLines(text) {
  return /[\r\n]/.test(text);
}

/** @param {string} text */
function normalize(text) {
  return text.replace(/\r\n?/g, "\n");
}

/** @param {string} line */
function endOf(line) {
  return /(\r\n|\r|\n)?$/.exec(line)?.[0] ?? "";
}

/** @param {string} line */
function withoutEnd(line) {
  return line.slice(0, line.length - endOf(line).length);
}

/**
 * Restores the original line endings in edited text. Added lines get the most common line ending.
 *
 * @param {string} original
 * @param {string} edited
 */
function restoreLineEndings(original, edited) {
  if (!original.includes("\r")) return edited;
  if (normalize(original) === edited) return original;
  /** @type {string[][]} */
  const [before, after] = [splitLines(original), splitLines(edited)];
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const end of before.map(endOf).filter(Boolean)) counts.set(end, (counts.get(end) ?? 0) + 1);
  const [commonEnding] = [...counts].reduce((most, other) => (other[1] > most[1] ? other : most));
  const ends = after.map((line) => endOf(line) && commonEnding);
  for (const step of diffLines(before.map(withoutEnd), after.map(withoutEnd))) {
    if (step.kind === " " && ends[step.after]) {
      ends[step.after] = endOf(before[step.before]) || commonEnding;
    }
  }
  const result = after.map((line, index) => withoutEnd(line) + ends[index]).join("");
  // A `\r` followed by an empty line that ends in `\n` would merge into one line ending.
  return normalize(result) === edited ? result : edited.replaceAll("\n", commonEnding);
}
