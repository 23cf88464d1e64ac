// The detail pane for a key: its value, metadata and actions, updated live.

import { ApiError } from "../../api/client.js";
import { formatError, isTemporary } from "../../api/errors.js";
import { deleteKey, readKey, readLease } from "../../api/kv.js";
import { writeAccess } from "../../api/permissions.js";
import { revisionTimes } from "../../api/revisions.js";
import { highlightNewLines } from "../../components/diff.js";
import { inspect, renderValue } from "../../components/value.js";
import {
  confirmAction,
  dismissNotices,
  enable,
  notify,
  notifyFailure,
} from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { formatDuration, formatNumber, formatSize, formatTime } from "../../util/format.js";
import { displayKey } from "../../util/keys.js";
import { keyRoute } from "../../util/routes.js";
import { copyMenu } from "./copy-menu.js";
import { Editor, hasDraft } from "./editor.js";
import { chooseFiles, download, replaceWithFile } from "./files.js";
import { header, tabs } from "./header.js";
import { KeyHistory } from "./history.js";
import { trialWarnings } from "./trial-warnings.js";
import { watchersLine } from "./watchers.js";

const FORMATS = { text: "Text", json: "JSON", hex: "Hex" };

/** Displays a key. With `isHistory`, shows its history instead of its current value. */
export class KeyPane {
  constructor(element, key, isHistory) {
    this.key = key;
    this.current = undefined; // `undefined` until loaded; `null` if the key does not exist
    this.format = null;
    this.isWritable = true;
    this.changedText = this.leaseText = "…";
    this.editor = null;
    this.stop = new AbortController();
    this.facts = h("dl", { class: "facts" });
    this.body = h("div", { class: "body" }, h("p", { class: "muted late" }, "Loading…"));
    const choose = (name) => () => {
      this.format = name;
      this.showValue();
    };
    this.formatButtons = new Map(
      Object.entries(FORMATS).map(([name, label]) => [name, button(label, choose(name))]),
    );
    this.formats = h(
      "div",
      { class: "formats", role: "group", "aria-label": "Format" },
      ...this.formatButtons.values(),
    );
    this.editButton = button("Edit", () => this.startEditing(), "primary");
    this.replaceButton = button("Replace with file…", () => this.replace());
    this.downloadButton = button("Download", () => download(key, this.current.bytes));
    this.deleteButton = button("Delete", () => this.delete(), "danger");
    const actions = [
      this.editButton,
      copyMenu(key, false, () => this.current?.text ?? null),
      this.downloadButton,
      this.replaceButton,
      this.deleteButton,
    ];
    this.history = isHistory ? new KeyHistory(key) : null;
    this.showButtons();
    fill(
      element,
      header(key, false, actions),
      this.facts,
      watchersLine(key, false, this.stop.signal, this.history),
      tabs(
        "Key details",
        ["Value", keyRoute(key), !isHistory],
        ["History", keyRoute(key, "history"), isHistory],
      ),
      this.history ? this.history.element : this.body,
    );
    this.load();
  }

  /** Loads the key, and loads it again if it changes during the request. */
  async load() {
    if (this.isLoading) {
      this.isStale = true;
      return;
    }
    this.isLoading = true;
    do {
      this.isStale = false;
      try {
        const value = await readKey(this.key, { cached: this.current, signal: this.stop.signal });
        this.isWritable = (await writeAccess()).allowsKey(this.key);
        this.show(value);
        this.showButtons();
      } catch (error) {
        if (this.stop.signal.aborted) return;
        if (!(error instanceof ApiError)) throw error;
        this.showError(error);
      }
    } while (this.isStale);
    this.isLoading = false;
  }

  show(value) {
    if (
      this.stop.signal.aborted ||
      (this.current !== undefined && value?.revision === this.current?.revision)
    ) {
      return;
    }
    const isChange = this.current !== undefined;
    this.current = value;
    if (value) Object.assign(value, inspect(value.bytes));
    this.showButtons();
    if (value) this.showMetadata(isChange);
    else fill(this.facts);
    if (isChange) this.history?.showChangedNotice(value?.revision);
    if (this.editor) this.editor.update(value);
    else if (hasDraft(this.key) && !this.history) this.startEditing();
    else if (value) this.showValue(isChange);
    else this.showMissing(isChange);
  }

  showButtons() {
    const value = this.current;
    this.downloadButton.disabled = !value;
    enable(this.replaceButton, value, this.isWritable);
    enable(this.deleteButton, value, this.isWritable);
    enable(this.editButton, value?.isText && this.editor === null, this.isWritable);
    this.editButton.hidden = this.history !== null;
    if (this.isWritable && value && !value.isText) {
      this.editButton.title =
        "Binary values cannot be edited. Replace the value with a file instead.";
    }
  }

  showMissing(isChange) {
    const history = h("a", { href: keyRoute(this.key, "history") }, "Its history");
    const text = isChange ? "This key was deleted. " : "This key does not exist. ";
    fill(this.body, h("p", null, text, history, " may contain earlier values."));
  }

  startEditing() {
    this.editor = new Editor(this.key, this.current, () => {
      this.editor = null;
      this.showButtons();
      if (this.current) this.showValue();
      else this.showMissing(true);
      this.load();
    });
    this.showButtons();
    fill(this.body, this.editor.element);
    this.editor.field.focus({ preventScroll: true });
    this.editor.update(this.current); // the key may have changed since its draft was made
  }

  /** Replaces the value, but only if the version that was displayed is still current. */
  async replace() {
    const seen = this.current;
    const [file] = await chooseFiles();
    try {
      if (file && (await replaceWithFile(this.key, file, seen))) {
        notify("Value replaced.", "info", this.key);
      }
    } catch (error) {
      notifyFailure(this.key, formatError("Replace failed", error));
    }
  }

  /** Deletes the key, but only if the displayed version is still current. */
  async delete() {
    const { revision } = this.current;
    const content = [
      h("p", null, "The value remains in the key's history for as long as that is kept."),
      await trialWarnings(this.key),
    ];
    if (!(await confirmAction(`Delete ${displayKey(this.key)}?`, content, "Delete", true))) return;
    try {
      if (await deleteKey(this.key, revision)) return dismissNotices(this.key);
      const text = "Delete failed: another client modified the key. Review it and try again.";
      notifyFailure(this.key, text);
    } catch (error) {
      notifyFailure(this.key, formatError("Delete failed", error));
    }
  }

  showValue(isChange = false) {
    if (this.history) return;
    const { bytes, text, format: defaultFormat, isJson } = this.current;
    const isAvailable = { text: text !== null, json: isJson, hex: true };
    const format = isAvailable[this.format] ? this.format : defaultFormat;
    for (const [name, element] of this.formatButtons) {
      element.disabled = !isAvailable[name];
      element.setAttribute("aria-pressed", String(name === format));
    }
    const value =
      bytes.length === 0
        ? h("p", { class: "muted" }, "The value is empty.")
        : renderValue(bytes, text, format);
    const before = this.formats.isConnected && this.formats.nextSibling;
    if (before) {
      before.replaceWith(value);
    } // keeps the focus on the format buttons
    else {
      fill(this.body, this.formats, value);
    }
    if (before && isChange) highlightNewLines(value, before.textContent);
  }

  async showMetadata(isChange) {
    const value = this.current;
    const fact = (name, ...content) => {
      const element = h("dd", null, ...content);
      this.facts.append(h("div", null, h("dt", null, name), element));
      return element;
    };
    fill(this.facts);
    fact("Size", formatSize(value.size));
    // Show the previous timestamp until the new one has loaded.
    const changed = fact("Modified", this.changedText);
    fact("Revision", formatNumber(value.revision));
    fact("Version", formatNumber(value.version));
    if (value.lease) this.countDown(value, fact("Expires", this.leaseText));
    if (isChange) this.markChange();
    const time = (await revisionTimes([value.revision])).get(value.revision);
    if (time) changed.textContent = this.changedText = formatTime(time);
    else changed.parentElement.remove();
  }

  /** Briefly highlights the metadata and the added lines of the value. */
  markChange() {
    this.facts.classList.add("changed");
    clearTimeout(this.markTimer);
    this.markTimer = setTimeout(() => {
      this.facts.classList.remove("changed");
      CSS.highlights?.delete("new-line");
    }, 1600);
  }

  /** Counts down the TTL of a lease, refetching it periodically because it may be renewed. */
  async countDown(value, element) {
    let end = null;
    for (let second = 0; this.current === value && !this.stop.signal.aborted; second++) {
      if (second % 10 === 0) {
        const lease = await readLease(value.lease);
        end = lease && Date.now() + lease.remaining * 1000;
      }
      const left = end && Math.max(0, Math.round((end - Date.now()) / 1000));
      element.textContent = this.leaseText =
        left === null ? "with its lease" : left > 0 ? `in ${formatDuration(left)}` : "now";
      element.title = `Lease ${BigInt(value.lease).toString(16)}`;
      await new Promise((resolve) => setTimeout(resolve, 1000));
    }
  }

  showError(error) {
    if (isTemporary(error)) {
      setTimeout(() => this.stop.signal.aborted || this.load(), 1000);
      if (this.current !== undefined) return;
    }
    const text =
      error.status === 403
        ? "You do not have permission to read this key."
        : formatError("Failed to load", error);
    if (this.editor) return; // keep the draft visible; saving reports the error
    this.current = undefined; // so that the next successful read replaces the error
    this.showButtons();
    fill(this.facts);
    fill(
      this.body,
      h("p", { class: "error", role: "alert" }, text),
      button("Retry", () => this.load()),
    );
  }

  /** Receives changes to all keys, and reloads if one affects this key. */
  apply(changes) {
    if (changes.some((change) => change.key === this.key)) this.load();
  }

  close() {
    this.stop.abort();
  }
}
