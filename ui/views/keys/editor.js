// Edits the value of a key as text. Nothing is saved before its difference was shown, and a change by somebody else is
// never overwritten unseen.

import { button, confirmAction, fill, h, notify } from "../../util/dom.js";
import { compareLines, linesOf, shownDifference, shownTextDifference } from "../../components/diff.js";
import { formatJson, inspect, isJsonText } from "../../components/value.js";
import { explained, readKey, writeKey } from "../../api/kv.js";

/** Texts that were not saved yet, by key: they survive a look at another key. */
const drafts = new Map();
const encoder = new TextEncoder();

addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) event.preventDefault();
});

/** Returns whether there is unsaved text of a key. */
export function hasDraft(key) {
  return drafts.has(key);
}

/**
 * Gives an edited text the line ends of the original, since a text field knows only `\n`. New lines get the line end
 * that most lines have.
 */
export function withLineEnds(original, edited) {
  const [before, after] = [linesOf(original), linesOf(edited)];
  const endOf = (line) => line.match(/(\r\n|\r|\n)?$/)[0];
  const counts = new Map();
  for (const line of before) if (endOf(line)) counts.set(endOf(line), (counts.get(endOf(line)) ?? 0) + 1);
  if (counts.size === 0 || (counts.size === 1 && counts.has("\n"))) return edited;
  const [usual] = [...counts].reduce((most, other) => (other[1] > most[1] ? other : most));
  const text = (line) => line.slice(0, line.length - endOf(line).length);
  const ends = after.map((line) => endOf(line) && usual);
  for (const { kind, before: old, after: now } of compareLines(before.map(text), after.map(text))) {
    if (kind === " " && ends[now]) ends[now] = endOf(before[old]) || usual;
  }
  const result = after.map((line, index) => text(line) + ends[index]).join("");
  // A `\r` before an empty line with `\n` would be one line end.
  return result.replace(/\r\n?/g, "\n") === edited ? result : edited.replaceAll("\n", usual);
}

/** The editor. `value` is what `readKey` returns, inspected; `close()` is called when it is not needed any more. */
export class Editor {
  constructor(value, close) {
    const draft = drafts.get(value.key);
    this.key = value.key;
    this.base = draft?.base ?? value; // the value that is being changed
    this.ended = this.base.text; // the text whose line ends are kept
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
      oninput: () => this.keepDraft(),
      onkeydown: (event) => this.press(event),
    });
    this.write();
    this.showNotice();
  }

  /** The new value. A text that was not touched is exactly the old one. */
  get text() {
    return this.isChanged ? withLineEnds(this.ended, this.field.value) : this.base.text;
  }

  get isChanged() {
    return this.field.value !== this.base.text.replace(/\r\n?/g, "\n");
  }

  keepDraft() {
    if (this.isChanged) drafts.set(this.key, { text: this.field.value, base: this.base });
    else drafts.delete(this.key);
    clearTimeout(this.checkTimer);
    this.checkTimer = setTimeout(() => this.check(), 300);
  }

  press(event) {
    if (event.key === "s" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      this.compare();
    }
  }

  /** Warns about JSON that does not parse. */
  check() {
    const text = this.field.value;
    let problem = "";
    if (this.base.format === "json" || /^\s*[[{]/.test(text)) {
      try {
        JSON.parse(text);
      } catch (error) {
        problem = `This is no valid JSON: ${error.message}`;
      }
    }
    if (this.warning.textContent !== problem) this.warning.textContent = problem;
  }

  /** Gets the value after each change by anybody; `null` if the key was deleted. */
  update(value) {
    this.latest = value;
    if (!this.isSaving) this.showNotice();
  }

  /** Tells whether somebody else has changed the key since its value was taken. */
  showNotice() {
    const isOther = revisionOf(this.latest) !== this.seen;
    const text = isOther ? `Somebody else has ${this.latest ? "changed" : "deleted"} this key meanwhile. ` : "";
    if (this.notice.firstChild?.data === (text || undefined)) return; // the button stays where the user clicks
    this.notice.className = isOther ? "changed-meanwhile" : "";
    fill(this.notice, isOther && [text, button("Compare", () => this.conflict())]);
  }

  /** Shows the text field. */
  write() {
    this.seen = this.base.revision;
    const format = () => {
      this.field.value = formatJson(this.field.value);
      this.keepDraft();
      this.field.focus();
    };
    const isStructure = /^\s*[[{]/.test(this.field.value) && isJsonText(this.field.value);
    const buttons = [
      button("Save…", () => this.compare(), "primary"),
      isStructure && button("Format", format),
      button("Cancel", () => this.discard()),
      this.base.lease && h("span", { class: "muted" }, "The key keeps its lease."),
    ];
    fill(this.element, this.notice, this.field, this.warning, h("div", { class: "buttons" }, buttons));
    this.check();
    this.field.focus({ preventScroll: true });
  }

  /** Shows what saving would change. */
  compare() {
    if (!this.isChanged) {
      notify("There is nothing to save: the value is unchanged.");
      return;
    }
    this.check();
    const save = button("Save", () => this.save(this.base), "primary");
    const buttons = h("div", { class: "buttons" }, save, button("Edit on", () => this.write()));
    const difference = shownTextDifference(this.base.text, this.text);
    fill(this.element, this.notice, h("h2", null, "Save these changes?"), difference, this.warning, buttons);
    save.focus();
  }

  /** Saves the text over a value that the user has seen. Its revision is `null` if there was none. */
  async save(seen) {
    this.isSaving = true;
    for (const element of this.element.querySelectorAll("button")) element.disabled = true;
    try {
      const revision = await writeKey(this.key, encoder.encode(this.text), seen.revision, seen.lease);
      if (revision !== null) {
        notify(`Saved as revision ${revision}.`);
        this.end();
        return;
      }
      this.latest = await readKey(this.key);
      if (this.latest) Object.assign(this.latest, inspect(this.latest.bytes));
      this.conflict();
    } catch (error) {
      notify(explained("Not saved", error), "error");
      this.write();
    } finally {
      this.isSaving = false;
    }
    this.showNotice();
  }

  /** Shows both versions, and lets the user choose. */
  conflict() {
    const theirs = this.latest;
    this.seen = revisionOf(theirs); // until the user decides, only a further change is news
    // What the text replaces from now on. A value that is no text, or none, cannot be compared with it line by line.
    const base = theirs?.isText ? theirs : { ...this.base, revision: revisionOf(theirs), lease: theirs?.lease };
    const accept = (then) => () => {
      this.base = base;
      if (/[\r\n]/.test(base.text)) this.ended = base.text;
      this.keepDraft();
      then();
    };
    const mine = encoder.encode(this.text);
    const buttons = [
      button("Edit on", accept(() => this.write()), "primary"),
      button("Keep mine", accept(() => this.save(base))),
      button(theirs ? "Take theirs" : "Leave it deleted", () => this.end()),
    ];
    this.showNotice();
    fill(
      this.element,
      this.notice,
      h("h2", { role: "alert" }, `Somebody else has ${theirs ? "changed" : "deleted"} this key`),
      theirs && [h("h3", null, "Their change"), shownDifference(this.base.bytes, theirs.bytes)],
      h("h3", null, theirs ? "From their version to yours" : "Your version"),
      shownDifference(theirs && theirs.bytes, mine),
      h("div", { class: "buttons" }, buttons),
    );
  }

  async discard() {
    const question = "The text that you have changed is not saved.";
    if (!this.isChanged || (await confirmAction("Discard your changes?", question, "Discard", true))) this.end();
  }

  end() {
    drafts.delete(this.key);
    this.close();
  }
}

function revisionOf(value) {
  return value?.revision ?? null;
}
