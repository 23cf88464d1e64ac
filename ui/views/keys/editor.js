// The text editor for values. It always shows a diff before saving, and never overwrites a
// concurrent change that the user has not seen.

import { formatError } from "../../api/errors.js";
import { readKey, readLease, writeKey } from "../../api/kv.js";
import { renderDiff, renderTextDiff } from "../../components/diff.js";
import { drafts } from "../../components/drafts.js";
import { formatJson, inspect, isJsonText } from "../../components/value.js";
import { confirmAction, notify, notifyFailure, openDialog } from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { formatDuration } from "../../util/format.js";
import { confirmIfOnTrial } from "./trial-warnings.js";
import { ValueField, hasLines } from "./value-field.js";

const encoder = new TextEncoder();

/** Returns whether a key has unsaved edits. */
export function hasDraft(key) {
  return drafts().has(draftName(key));
}

function draftName(key) {
  return `edit ${key}`;
}

/**
 * Edits one value. `value` is the result of `readKey` merged with that of `inspect`, or `null` if
 * the key has a draft but was deleted. `close()` is called when editing ends.
 */
export class Editor {
  constructor(key, value, close) {
    const draft = drafts().get(draftName(key));
    this.key = key;
    this.sent = draft?.sent ?? new Set(); // texts that may have been saved without a response
    this.latest = value;
    this.close = close;
    this.element = h("div", { class: "editor" });
    this.notice = h("div", { role: "alert" });
    this.warning = h("p", { class: "warning", role: "status" });
    this.leaseNote = h("span", { class: "muted" });
    this.input = new ValueField(
      draft?.text ?? value.text,
      { "aria-label": "Value", onkeydown: (event) => this.handleKey(event) },
      () => this.saveDraft(),
    );
    this.field = this.input.element;
    this.setBase(draft?.base ?? value);
    this.showTextArea();
  }

  /** The edited value. If the user changed nothing, it is identical to the original. */
  get text() {
    return this.input.text;
  }

  get isChanged() {
    return this.text !== this.base.text;
  }

  /** Sets the value that the edit is based on. Its `revision` is `null` if the key is gone. */
  async setBase(base) {
    this.base = base;
    const keepsLease = base.lease && base.revision !== null;
    fill(this.leaseNote, keepsLease ? "The key keeps its lease." : null);
    if (!keepsLease) return;
    // The TTL can no longer be looked up once it is needed to recreate the key.
    base.ttl ||= (await readLease(base.lease))?.granted;
    if (base.ttl && base === this.base) {
      fill(this.leaseNote, `The key keeps its lease, with a TTL of ${formatDuration(base.ttl)}.`);
    }
  }

  saveDraft() {
    const { text, base, sent } = this;
    if (text !== base.text) drafts().set(draftName(this.key), { text, base, sent });
    else drafts().delete(draftName(this.key));
    clearTimeout(this.validateTimer);
    this.validateTimer = setTimeout(() => this.validate(), 300);
  }

  handleKey(event) {
    if (event.key === "s" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      this.showDiff();
    }
  }

  get looksLikeJson() {
    return this.base.format === "json" || /^\s*[[{]/.test(this.field.value);
  }

  format() {
    const text = this.field.value;
    if (!isJsonText(text)) notify("The text is not valid JSON, so it was not formatted.");
    const formatted = formatJson(text);
    if (formatted !== text) this.input.replace(formatted);
    this.field.focus();
  }

  /** Shows a warning if the text looks like JSON but does not parse. */
  validate() {
    const text = this.field.value;
    let problem = "";
    if (this.looksLikeJson) {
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
    if (this.isSaving) return;
    if (this.adoptOwnSave()) {
      notify(`Saved as revision ${value.revision}.`, "info", this.key);
      if (!this.isChanged) return this.end();
      this.showTextArea();
    }
    this.showNotice();
  }

  /** Bases the edit on the latest value if an earlier save wrote it. Returns whether one did. */
  adoptOwnSave() {
    const { latest } = this;
    if (!latest || latest.revision === this.base.revision || !this.sent.has(latest.text)) {
      return false;
    }
    this.sent.clear();
    this.setBase(latest);
    this.saveDraft();
    return true;
  }

  /** Says what has happened to the key since the edit began. */
  describeConflict() {
    if (this.latest) return "another client modified this key";
    // A lease ends in the same way whether it expires or is revoked.
    return this.base.lease ? "this key expired or was deleted" : "another client deleted this key";
  }

  /** Shows a notice if the key has changed since the edit began. */
  showNotice() {
    const hasConflict = revisionOf(this.latest) !== this.seen;
    const cause = this.describeConflict().replace(/^./, (first) => first.toUpperCase());
    const text = hasConflict ? `${cause} while you were editing. ` : "";
    // Leave an unchanged notice in place, so that its button is not replaced during a click.
    if (this.notice.firstChild?.data === (text || undefined)) return;
    this.notice.className = hasConflict ? "conflict-notice" : "";
    fill(this.notice, hasConflict && [text, button("Compare", () => this.showConflict())]);
  }

  /** Shows the text area. */
  showTextArea() {
    this.seen = this.base.revision;
    const buttons = [
      button("Save…", () => this.showDiff(), "primary"),
      this.looksLikeJson && button("Format", () => this.format()),
      button("Cancel", () => this.discard()),
      this.leaseNote,
    ];
    fill(
      this.element,
      this.notice,
      this.field,
      this.input.note,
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
    const save = button("Save", () => this.save(), "primary");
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

  /** Saves the text if the key still has the revision of the base. */
  async save() {
    const { text, base } = this;
    const hasLostLease = base.lease && base.revision === null;
    const ttl = hasLostLease ? await promptTtl(base.ttl) : 0;
    if (ttl === null) return this.showTextArea();
    this.isSaving = true;
    for (const element of this.element.querySelectorAll(".buttons button")) element.disabled = true;
    if (!(await confirmIfOnTrial(this.key, "Save"))) {
      this.isSaving = false;
      this.showTextArea();
      return this.update(this.latest);
    }
    this.sent.add(text);
    try {
      const lease = hasLostLease ? null : base.lease;
      const written = await writeKey(this.key, encoder.encode(text), base.revision, lease, ttl);
      if (written) {
        notify(`Saved as revision ${written.revision}.`, "info", this.key);
        return this.end();
      }
      this.sent.delete(text);
      this.latest = await readKey(this.key);
      if (this.latest) Object.assign(this.latest, inspect(this.latest.bytes));
      if (this.adoptOwnSave()) return this.save();
      this.showConflict();
    } catch (error) {
      notifyFailure(this.key, formatError("Save failed", error));
      this.showTextArea();
    }
    this.isSaving = false;
    this.update(this.latest);
  }

  /** Shows both versions and lets the user resolve the conflict. */
  showConflict() {
    const theirs = this.latest;
    this.seen = revisionOf(theirs); // from now on, only further changes trigger the notice
    // The new base of the edit. A binary or deleted value cannot be diffed by line, so only its
    // revision and lease are adopted.
    const base = theirs?.isText
      ? theirs
      : { ...this.base, revision: revisionOf(theirs), ...(theirs && { lease: theirs.lease }) };
    const accept = (then) => () => {
      this.setBase(base);
      if (theirs?.isText && hasLines(base.text)) this.input.useLineEndingsOf(base.text);
      this.saveDraft();
      then();
    };
    const hasOtherExpiry = theirs && Boolean(theirs.lease) !== Boolean(this.base.lease);
    const expiry = theirs?.lease ? "now has a lease or TTL" : "no longer expires";
    const mine = encoder.encode(this.text);
    const buttons = [
      button(
        "Continue editing",
        accept(() => this.showTextArea()),
        "primary",
      ),
      button(
        "Keep mine",
        accept(() => this.save()),
      ),
      button(theirs ? "Keep theirs" : "Leave it deleted", () => this.end()),
    ];
    this.showNotice();
    fill(
      this.element,
      this.notice,
      h("h2", { role: "alert" }, `Conflict: ${this.describeConflict()}`),
      hasOtherExpiry &&
        h("p", { class: "warning" }, `The key ${expiry}, whichever version you keep.`),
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
    drafts().delete(draftName(this.key));
    this.close();
  }
}

/**
 * Prompts for the TTL of a key that has lost its lease. Resolves to seconds, to 0 for a permanent
 * key, or to `null` if the user cancels.
 */
async function promptTtl(earlier) {
  const field = h("input", { type: "number", min: "1", required: true, value: earlier || "" });
  const content = [
    h("p", null, "The key had a lease or TTL. Saving creates it again, and nothing renews it."),
    h("label", null, "TTL in seconds", field),
  ];
  const choice = await openDialog("Should the key expire?", content, [
    h("button", { value: "ttl", class: "primary" }, "Save with this TTL"),
    h("button", { value: "permanent", formnovalidate: true }, "Save permanently"),
    h("button", { value: "", formnovalidate: true }, "Cancel"),
  ]);
  return choice === "ttl" ? Number(field.value) : choice === "permanent" ? 0 : null;
}

function revisionOf(value) {
  return value?.revision ?? null;
}
