// The detail pane for a folder: its key count and its actions.

import { formatError, keyUrl, request } from "../../api/client.js";
import { copyText } from "../../components/clipboard.js";
import { confirmAction, notify } from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { formatCount } from "../../util/format.js";
import { displayKey, keyToBytes } from "../../util/keys.js";
import { copyMenu, shellQuote } from "./copy-menu.js";
import { uploadFiles } from "./files.js";
import { header } from "./header.js";

/** Deleting more keys than this requires typing their count as confirmation. */
const TYPED_CONFIRMATION_THRESHOLD = 20;

/** Displays a folder. The key count comes from `tree`. */
export class FolderPane {
  constructor(element, key, tree) {
    this.key = key;
    this.tree = tree;
    this.count = h("p", { class: "muted" });
    this.note = h("div", { role: "status" });
    this.deleteButton = key !== "" && button("Delete folder…", () => this.delete(), "danger");
    const actions = [
      button("Upload files…", () => uploadFiles(key)),
      copyMenu(key, true),
      this.deleteButton,
    ];
    fill(element, header(key, true, actions), this.count, this.note);
    this.refresh();
  }

  get keys() {
    return this.tree.folders.get(this.key)?.keys ?? 0;
  }

  refresh() {
    if (this.tree.root.items === null) return;
    this.count.textContent = this.keys > 0 ? formatCount(this.keys, "key") : "No keys.";
    if (this.deleteButton) this.deleteButton.disabled = this.keys === 0;
  }

  apply() {
    this.refresh();
  }

  async delete() {
    if (!(await this.confirmDeletion(this.keys))) return;
    try {
      const response = await request(keyUrl(this.key, "prefix"), { method: "DELETE" });
      const { revision, deleted } = await response.json();
      const name = shellQuote(keyToBytes(this.key));
      const endpoints = `--endpoints=${location.origin}`;
      const command = `callboard revert ${endpoints} ${name} --to ${revision - 1}`;
      const undo = name && [
        ` To restore ${deleted === 1 ? "it" : "them"}, run: `,
        h("code", null, command),
        " ",
        button("Copy", () => copyText(command, "Command")),
      ];
      fill(this.note, h("p", null, `${formatCount(deleted, "key")} deleted.`, undo));
    } catch (error) {
      notify(formatError("Delete failed", error), "error");
    }
  }

  confirmDeletion(keys) {
    const title = `Delete ${formatCount(keys, "key")} in ${displayKey(this.key)}?`;
    const text = "The folder and all its contents will be deleted.";
    if (keys <= TYPED_CONFIRMATION_THRESHOLD) return confirmAction(title, text, "Delete", true);
    const digits = String(keys).replace(/\B(?=(\d{3})+$)/g, ",?");
    const field = h("input", {
      required: true,
      pattern: digits,
      autocomplete: "off",
      inputmode: "numeric",
      title: `Type ${keys}`,
    });
    const content = [
      h("p", null, text),
      h("label", null, `Type the number of keys (${keys}) to confirm`, field),
    ];
    return confirmAction(title, content, "Delete", true);
  }

  close() {}
}
