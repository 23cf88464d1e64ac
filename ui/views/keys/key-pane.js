// Shows a key: its value, its facts, and what can be done with it. Follows its changes.

import { ApiError } from "../../api/client.js";
import { button, confirmAction, fill, h, notify } from "../../util/dom.js";
import { formatDuration, formatNumber, formatSize, formatTime } from "../../util/format.js";
import { inspect, shownValue } from "../../components/value.js";
import { chooseFiles, copyButton, download } from "./copy-menu.js";
import { highlightNewLines } from "../../components/diff.js";
import { Editor, hasDraft } from "./editor.js";
import { addressOfKey, header } from "./header.js";
import { History } from "./history.js";
import { replace } from "./new-key-pane.js";
import { deleteKey, explained, leaseSecondsLeft, readKey, revisionTimes } from "../../api/kv.js";
import { shownKey } from "../../util/keys.js";

const FORMATS = { text: "Text", json: "JSON", hex: "Hex" };

/** A key. With `isHistory`, its earlier values are shown instead of the present one. */
export class KeyPane {
  constructor(element, key, isHistory) {
    this.key = key;
    this.current = undefined; // not read yet; `null` if there is no such key
    this.format = null;
    this.changedText = this.leaseText = "…";
    this.editor = null;
    this.stop = new AbortController();
    this.facts = h("dl", { class: "facts" });
    this.body = h("div", { class: "body" }, h("p", { class: "muted late" }, "Loading…"));
    const choose = (name) => () => {
      this.format = name;
      this.showValue();
    };
    this.formatButtons = new Map(Object.entries(FORMATS).map(([name, label]) => [name, button(label, choose(name))]));
    this.formats = h("div", { class: "formats", role: "group", "aria-label": "Format" }, ...this.formatButtons.values());
    this.edit = button("Edit", () => this.startEditing(), "primary");
    this.replacement = button("Replace by a file…", () => this.replace());
    this.saving = button("Download", () => download(key, this.current.bytes));
    this.deletion = button("Delete", () => this.delete(), "danger");
    const actions = [this.edit, copyButton(key, false, () => this.current?.text ?? null), this.saving, this.replacement, this.deletion];
    const tab = (label, address, isCurrent) => h("a", { href: address, "aria-current": isCurrent && "true" }, label);
    const tabs = h(
      "nav",
      { class: "tabs", "aria-label": "Parts of this key" },
      tab("Value", addressOfKey(key), !isHistory),
      tab("History", addressOfKey(key, "history"), isHistory),
    );
    this.history = isHistory ? new History(key) : null;
    this.showButtons();
    fill(element, header(key, false, actions), this.facts, tabs, this.history ? this.history.element : this.body);
    this.load();
  }

  /** Reads the key, again if it changes meanwhile. */
  async load() {
    if (this.isLoading) {
      this.isOutdated = true;
      return;
    }
    this.isLoading = true;
    do {
      this.isOutdated = false;
      try {
        this.show(await readKey(this.key, { known: this.current, signal: this.stop.signal }));
      } catch (error) {
        if (this.stop.signal.aborted) return;
        if (!(error instanceof ApiError)) throw error;
        this.showError(error);
      }
    } while (this.isOutdated);
    this.isLoading = false;
  }

  show(value) {
    if (this.stop.signal.aborted || (this.current !== undefined && value?.revision === this.current?.revision)) return;
    const isChange = this.current !== undefined;
    this.current = value;
    if (value) Object.assign(value, inspect(value.bytes));
    this.showButtons();
    if (value) this.showFacts(isChange);
    else fill(this.facts);
    if (isChange) this.history?.tellNews();
    if (this.editor) this.editor.update(value);
    else if (value && hasDraft(this.key) && !this.history) this.startEditing();
    else if (value) this.showValue(isChange);
    else this.showMissing(isChange);
  }

  showButtons() {
    const value = this.current;
    for (const element of [this.edit, this.saving, this.replacement, this.deletion]) element.disabled = !value;
    this.edit.disabled = !value?.isText || this.editor !== null;
    this.edit.hidden = this.history !== null;
    this.edit.title = value && !value.isText ? "This value is no text. Replace it by a file instead." : "";
  }

  showMissing(isChange) {
    const history = h("a", { href: addressOfKey(this.key, "history") }, "Its history");
    const text = isChange ? "This key was deleted. " : "There is no such key. ";
    fill(this.body, h("p", null, text, history, " may have earlier values."));
  }

  startEditing() {
    this.editor = new Editor(this.current, () => {
      this.editor = null;
      this.showButtons();
      if (this.current) this.showValue();
      else this.showMissing(true);
      this.load();
    });
    this.showButtons();
    fill(this.body, this.editor.element);
    this.editor.field.focus({ preventScroll: true });
  }

  async replace() {
    const [file] = await chooseFiles();
    try {
      if (file && (await replace(this.key, file))) notify("The value is replaced.");
    } catch (error) {
      notify(explained("Not replaced", error), "error");
    }
  }

  /** Deletes the version that is shown, no other one. */
  async delete() {
    const { revision } = this.current;
    if (!(await confirmAction(`Delete ${shownKey(this.key)}?`, "Its history keeps the value for a while.", "Delete", true))) return;
    try {
      if ((await deleteKey(this.key, revision)) === null) {
        notify("Not deleted: somebody else has changed the key meanwhile. Look at it again.", "error");
      }
    } catch (error) {
      notify(explained("Not deleted", error), "error");
    }
  }

  showValue(isChange = false) {
    if (this.history) return;
    const { bytes, text, format: usual, isJson } = this.current;
    const isPossible = { text: text !== null, json: isJson, hex: true };
    const format = isPossible[this.format] ? this.format : usual;
    for (const [name, element] of this.formatButtons) {
      element.disabled = !isPossible[name];
      element.setAttribute("aria-pressed", String(name === format));
    }
    const value = bytes.length === 0 ? h("p", { class: "muted" }, "The value is empty.") : shownValue(bytes, text, format);
    const before = this.formats.isConnected && this.formats.nextSibling;
    if (before) before.replaceWith(value); // the buttons keep the focus
    else fill(this.body, this.formats, value);
    if (before && isChange) highlightNewLines(value, before.textContent);
  }

  async showFacts(isChange) {
    const value = this.current;
    const fact = (name, ...content) => {
      const element = h("dd", null, ...content);
      this.facts.append(h("div", null, h("dt", null, name), element));
      return element;
    };
    fill(this.facts);
    fact("Size", formatSize(value.size));
    const changed = fact("Changed", this.changedText); // until the new time is known
    fact("Revision", formatNumber(value.revision));
    fact("Version", formatNumber(value.version));
    if (value.lease) this.countDown(value, fact("Expires", this.leaseText));
    if (isChange) this.markChange();
    const time = (await revisionTimes([value.revision])).get(value.revision);
    if (time) changed.textContent = this.changedText = formatTime(time);
    else changed.parentElement.remove();
  }

  /** Marks the facts, and the new lines of the value, for a moment. */
  markChange() {
    this.facts.classList.add("changed");
    clearTimeout(this.markTimer);
    this.markTimer = setTimeout(() => {
      this.facts.classList.remove("changed");
      CSS.highlights?.delete("new-line");
    }, 1600);
  }

  /** Shows the time that a lease has left, and asks for it again regularly: it may be renewed. */
  async countDown(value, element) {
    let end = null;
    for (let second = 0; this.current === value && !this.stop.signal.aborted; second++) {
      if (second % 10 === 0) {
        const left = await leaseSecondsLeft(value.lease);
        end = left === null ? null : Date.now() + left * 1000;
      }
      const left = end && Math.max(0, Math.round((end - Date.now()) / 1000));
      element.textContent = this.leaseText = left === null ? "with its lease" : left > 0 ? `in ${formatDuration(left)}` : "now";
      element.title = `Lease ${BigInt(value.lease).toString(16)}`;
      await new Promise((resolve) => setTimeout(resolve, 1000));
    }
  }

  showError(error) {
    if (error.status === 0 || error.status >= 500) {
      setTimeout(() => this.stop.signal.aborted || this.load(), 1000);
      if (this.current !== undefined) return;
    }
    const text = error.status === 403 ? "Your user may not read this key." : `Not read: ${error.message}.`;
    fill(this.facts);
    fill(this.body, h("p", { class: "error", role: "alert" }, text), button("Try again", () => this.load()));
  }

  /** Gets the changes of all keys. */
  apply(changes) {
    if (changes.some((change) => change.key === this.key)) this.load();
  }

  close() {
    this.stop.abort();
  }
}
