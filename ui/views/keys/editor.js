// The text editor for values. It always shows a diff before saving, and never overwrites a
// concurrent change that the user has not seen.

import { formatError } from "../../api/client.js";
import { readKey, writeKey } from "../../api/kv.js";
import { renderDiff, renderTextDiff } from "../../components/diff.js";
import { formatJson, inspect, isJsonText } from "../../components/value.js";
import { confirmAction, notify } from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { diffLines, splitLines } from "../../util/myers.js";

/** Unsaved edits by key. They persist while the user views other keys. */
const drafts = new Map();
const encoder = new TextEncoder();

addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) event.preventDefault();
});

/** Returns whether a key has unsaved edits. */
export function hasDraft(key) {
  return drafts.has(key);
}

/**
 * Restores the original line endings in edited text, because a textarea normalizes them to `\n`.
 * Added lines get the most common line ending.
 */
export function restoreLineEndings(original, edited) {
  const [before, after] = [splitLines(original), splitLines(edited)];
  const endOf = (line) => line.match(/(\r\n|\r|\n)?$/)[0];
  const counts = new Map();
  for (const line of before) {
    if (endOf(line)) counts.set(endOf(line), (counts.get(endOf(line)) ?? 0) + 1);
  }
  if (counts.size === 0 || (counts.size === 1 && counts.has("\n"))) return edited;
  const [commonEnding] = [...counts].reduce((most, other) => (other[1] > most[1] ? other : most));
  const text = (line) => line.slice(0, line.length - endOf(line).length);
  const ends = after.map((line) => endOf(line) && commonEnding);
  for (const { kind, before: old, after: now } of diffLines(before.map(text), after.map(text))) {
    if (kind === " " && ends[now]) ends[now] = endOf(before[old]) || commonEnding;
  }
  const result = after.map((line, index) => text(line) + ends[index]).join("");
  // A `\r` followed by an empty line that ends in `\n` would merge into one line ending.
  return result.replace(/\r\n?/g, "\n") === edited ? result : edited.replaceAll("\n", commonEnding);
}

/**
 * Edits one value. `value` is the result of `readKey` merged with that of `inspect`, or `null` if
 * the key has a draft but was deleted. `close()` is called when editing ends.
 */
export class Editor {
  constructor(key, value, close) {
    const draft = drafts.get(key);
    this.key = key;
    this.base = draft?.base ?? value; // the value that the edit is based on
    this.lineEndingSource = this.base.text; // the text whose line endings are preserved
    this.latest = value;
    this.close = close;
    this.element = h("div", { class: "editor" });
    this.notice = h("div", { role: "alert" });
    this.warning = h("p", { class: "warning", role: "status" });
    this.field = h("textarea", {
      "aria-label": "Value",
      class: "mono",
      spellcheck: "false",
      autocapitalize: "off",
      autocomplete: "off",
      value: draft?.text ?? value.text,
      oninput: () => this.saveDraft(),
      onkeydown: (event) => this.handleKey(event),
    });
    this.showTextArea();
    this.showNotice();
  }

  /** The edited value. If the user changed nothing, it is identical to the original. */
  get text() {
    return this.isChanged
      ? restoreLineEndings(this.lineEndingSource, this.field.value)
      : this.base.text;
  }

  get isChanged() {
    return this.field.value !== this.base.text.replace(/\r\n?/g, "\n");
  }

  saveDraft() {
    if (this.isChanged) drafts.set(this.key, { text: this.field.value, base: this.base });
    else drafts.delete(this.key);
    clearTimeout(this.validateTimer);
    this.validateTimer = setTimeout(() => this.validate(), 300);
  }

  handleKey(event) {
    if (event.key === "s" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      this.showDiff();
    }
  }

  /** Shows a warning if the text looks like JSON but does not parse. */
  validate() {
    const text = this.field.value;
    let problem = "";
    if (this.base.format === "json" || /^\s*[[{]/.test(text)) {
      try {
        JSON.parse(text);
      } catch (error) {
        problem = `Invalid JSON: ${error.message}`;
      }
    }
    if (this.warning.textContent !== problem) this.warning.textContent = problem;
  }

  /** Receives the latest value after any change to the key, or `null` if it was deleted. */
  update(value) {
    this.latest = value;
    if (!this.isSaving) this.showNotice();
  }

  /** Shows a notice if another client has changed the key since the edit began. */
  showNotice() {
    const hasConflict = revisionOf(this.latest) !== this.seen;
    const text = hasConflict
      ? `Another client ${this.latest ? "modified" : "deleted"} this key while you were editing. `
      : "";
    // Leave an unchanged notice in place, so that its button is not replaced during a click.
    if (this.notice.firstChild?.data === (text || undefined)) return;
    this.notice.className = hasConflict ? "conflict-notice" : "";
    fill(this.notice, hasConflict && [text, button("Compare", () => this.showConflict())]);
  }

  /** Shows the text area. */
  showTextArea() {
    this.seen = this.base.revision;
    const format = () => {
      this.field.value = formatJson(this.field.value);
      this.saveDraft();
      this.field.focus();
    };
    const isContainer = /^\s*[[{]/.test(this.field.value) && isJsonText(this.field.value);
    const buttons = [
      button("Save…", () => this.showDiff(), "primary"),
      isContainer && button("Format", format),
      button("Cancel", () => this.discard()),
      this.base.lease && h("span", { class: "muted" }, "The key keeps its lease."),
    ];
    fill(
      this.element,
      this.notice,
      this.field,
      this.warning,
      h("div", { class: "buttons" }, buttons),
    );
    this.validate();
    this.field.focus({ preventScroll: true });
  }

  /** Shows the diff that saving would apply. */
  showDiff() {
    if (!this.isChanged) {
      notify("No changes to save.");
      return;
    }
    this.validate();
    const save = button("Save", () => this.save(this.base), "primary");
    const buttons = h(
      "div",
      { class: "buttons" },
      save,
      button("Continue editing", () => this.showTextArea()),
    );
    const difference = renderTextDiff(this.base.text, this.text);
    fill(
      this.element,
      this.notice,
      h("h2", null, "Save these changes?"),
      difference,
      this.warning,
      buttons,
    );
    save.focus();
  }

  /**
   * Saves the text if the key still has the revision of `seen`, the value that the user last saw.
   * That revision is `null` if the key did not exist.
   */
  async save(seen) {
    this.isSaving = true;
    for (const element of this.element.querySelectorAll("button")) element.disabled = true;
    try {
      const revision = await writeKey(
        this.key,
        encoder.encode(this.text),
        seen.revision,
        seen.lease,
      );
      if (revision !== null) {
        notify(`Saved as revision ${revision}.`);
        this.end();
        return;
      }
      this.latest = await readKey(this.key);
      if (this.latest) Object.assign(this.latest, inspect(this.latest.bytes));
      this.showConflict();
    } catch (error) {
      notify(formatError("Save failed", error), "error");
      this.showTextArea();
    } finally {
      this.isSaving = false;
    }
    this.showNotice();
  }

  /** Shows both versions and lets the user resolve the conflict. */
  showConflict() {
    const theirs = this.latest;
    this.seen = revisionOf(theirs); // from now on, only further changes trigger the notice
    // The new base of the edit. A binary or deleted value cannot be diffed by line, so only its
    // revision and lease are adopted.
    const base = theirs?.isText
      ? theirs
      : { ...this.base, revision: revisionOf(theirs), lease: theirs?.lease };
    const accept = (then) => () => {
      this.base = base;
      if (/[\r\n]/.test(base.text)) this.lineEndingSource = base.text;
      this.saveDraft();
      then();
    };
    const mine = encoder.encode(this.text);
    const buttons = [
      button(
        "Continue editing",
        accept(() => this.showTextArea()),
        "primary",
      ),
      button(
        "Keep mine",
        accept(() => this.save(base)),
      ),
      button(theirs ? "Keep theirs" : "Leave it deleted", () => this.end()),
    ];
    this.showNotice();
    fill(
      this.element,
      this.notice,
      h(
        "h2",
        { role: "alert" },
        `Conflict: another client ${theirs ? "modified" : "deleted"} this key`,
      ),
      theirs && [h("h3", null, "Their change"), renderDiff(this.base.bytes, theirs.bytes)],
      h("h3", null, theirs ? "Your version compared with theirs" : "Your version"),
      renderDiff(theirs && theirs.bytes, mine),
      h("div", { class: "buttons" }, buttons),
    );
  }

  async discard() {
    const question = "Your unsaved changes will be lost.";
    if (
      !this.isChanged ||
      (await confirmAction("Discard your changes?", question, "Discard", true))
    ) {
      this.end();
    }
  }

  end() {
    drafts.delete(this.key);
    this.close();
  }
}

function revisionOf(value) {
  return value?.revision ?? null;
}
