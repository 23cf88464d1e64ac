// The detail pane for a folder: its contents or its history, and its actions.

import { formatError, keyUrl, request } from "../../api/client.js";
import { writeAccess } from "../../api/permissions.js";
import { copyText } from "../../components/clipboard.js";
import { confirmAction, enable, notify } from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { formatCount } from "../../util/format.js";
import { ancestorsOf, displayKey, keyToBytes } from "../../util/keys.js";
import { folderRoute } from "../../util/routes.js";
import { copyMenu, endpointsOption, shellQuote } from "./copy-menu.js";
import { uploadFiles } from "./files.js";
import { FolderTable } from "./folder-table.js";
import { TITLE_ID, header, tabs } from "./header.js";
import { KeyHistory } from "./history.js";
import { watchersLine } from "./watchers.js";

/** Deleting more keys than this requires typing their count as confirmation. */
const TYPED_CONFIRMATION_THRESHOLD = 20;

/** Displays a folder, or with `isHistory` its changes. The key count comes from `tree`. */
export class FolderPane {
  constructor(element, key, tree, isHistory) {
    this.key = key;
    this.tree = tree;
    this.count = h("p", { class: "muted" });
    this.note = h("div", { role: "status" });
    this.deleteButton = key !== "" && button("Delete folder…", () => this.delete(), "danger");
    this.uploadButton = button("Upload files…", () => uploadFiles(key));
    this.table = isHistory ? null : new FolderTable(key, TITLE_ID);
    this.history = isHistory ? new KeyHistory(key, true) : null;
    this.access = null;
    this.stop = new AbortController();
    const actions = [this.uploadButton, copyMenu(key, true), this.deleteButton];
    fill(
      element,
      header(key, true, actions),
      this.count,
      watchersLine(key, true, this.stop.signal),
      this.note,
      tabs(
        "Folder details",
        ["Contents", folderRoute(key, "details"), !isHistory],
        ["History", folderRoute(key, "history"), isHistory],
      ),
      (this.table ?? this.history).element,
    );
    this.refresh();
    this.loadAccess();
  }

  async loadAccess() {
    this.access = await writeAccess();
    this.refresh();
  }

  /** Reloads the pane after changes may have been missed. */
  load() {
    this.table?.load();
    this.loadAccess();
  }

  get keys() {
    return this.tree.folders.get(this.key)?.keys ?? 0;
  }

  refresh() {
    const { access, key, keys } = this;
    enable(this.uploadButton, true, access?.allowsAnyIn(key) ?? true);
    if (this.deleteButton) enable(this.deleteButton, keys > 0, access?.allowsAllIn(key) ?? true);
    // A folder that is missing from the tree is empty only if its ancestors could be listed.
    const path = [...ancestorsOf(key), key].map((folder) => this.tree.folders.get(folder));
    const isKnown = this.tree.root.items !== null && !path.some((folder) => folder?.error);
    this.count.textContent = keys > 0 ? formatCount(keys, "key") : isKnown ? "No keys." : "";
  }

  apply(changes) {
    this.refresh();
    const last = changes.findLast(({ key }) => key.startsWith(this.key));
    if (!last) return;
    this.table?.load();
    this.history?.showChangedNotice(last.revision);
  }

  async delete() {
    if (!(await this.confirmDeletion(this.keys))) return;
    try {
      const response = await request(keyUrl(this.key, "prefix"), { method: "DELETE" });
      const { revision, deleted } = await response.json();
      const name = shellQuote(keyToBytes(this.key));
      const words = ["callboard revert", endpointsOption(), name, `--to ${revision - 1}`];
      const command = words.filter(Boolean).join(" ");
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

  close() {
    this.stop.abort();
    this.table?.close();
  }
}
