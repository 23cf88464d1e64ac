// The detail pane for a folder: its contents or its history, and its actions.

import { getJson, keyUrl } from "../../api/client.js";
import { formatError } from "../../api/errors.js";
import { deleteFolder } from "../../api/kv.js";
import { writeAccess } from "../../api/permissions.js";
import { copyText } from "../../components/clipboard.js";
import { confirmAction, dismissNotices, enable, notifyFailure } from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { formatCount } from "../../util/format.js";
import { ancestorsOf, displayKey } from "../../util/keys.js";
import { folderRoute } from "../../util/routes.js";
import { callboardCommand, copyMenu } from "./copy-menu.js";
import { uploadFiles } from "./files.js";
import { FolderTable } from "./folder-table.js";
import { TITLE_ID, header, tabs } from "./header.js";
import { KeyHistory } from "./history.js";
import { trialWarnings } from "./trial-warnings.js";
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
      watchersLine(key, true, this.stop.signal, this.history),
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

  /** Deletes the keys, but only if they are still those whose count the user has confirmed. */
  async delete() {
    try {
      const { signal } = this.stop;
      const seen = await getJson(keyUrl(this.key, "folders&limit=1"), { signal });
      if (!(await this.confirmDeletion(seen.keys))) return;
      const result = await deleteFolder(this.key, seen.revision);
      if (!result) return this.showChanged();
      // Nothing is left to delete if the request was repeated after a lost response.
      this.showDeleted(result.deleted, result.deleted > 0 ? result.revision - 1 : seen.revision);
    } catch (error) {
      if (error.name !== "AbortError") notifyFailure(this.key, formatError("Delete failed", error));
    }
  }

  /** Reports that nothing was deleted. For a busy folder, every further attempt would fail too. */
  showChanged() {
    const command = callboardCommand("del", this.key, "--prefix");
    const alternative = command && [" If it keeps changing, run: ", h("code", null, command)];
    const text = "Delete failed: the folder has changed. Review it and try again.";
    notifyFailure(this.key, [text, alternative]);
  }

  /** Reports a deletion, with the command that goes back to the revision `before`. */
  showDeleted(count, before) {
    const command = callboardCommand("revert", this.key, `--to ${before}`);
    const undo = command && [
      " To undo that, run: ",
      h("code", null, command),
      " ",
      button("Copy", () => copyText(command, "Command")),
      " Keys that had a lease or TTL stay deleted.",
    ];
    const text = count > 0 ? `${formatCount(count, "key")} deleted.` : "The keys were deleted.";
    dismissNotices(this.key);
    fill(this.note, h("p", null, text, undo));
  }

  async confirmDeletion(keys) {
    const title = `Delete ${formatCount(keys, "key")} in ${displayKey(this.key)}?`;
    const text = [
      h("p", null, "The folder and all its contents will be deleted."),
      await trialWarnings(this.key, { isFolder: true }),
    ];
    if (keys <= TYPED_CONFIRMATION_THRESHOLD) return confirmAction(title, text, "Delete", true);
    const digits = String(keys).replace(/\B(?=(\d{3})+$)/g, ",?");
    const field = h("input", {
      required: true,
      pattern: digits,
      autocomplete: "off",
      inputmode: "numeric",
      title: `Type ${keys}`,
    });
    const content = [text, h("label", null, `Type the number of keys (${keys}) to confirm`, field)];
    return confirmAction(title, content, "Delete", true);
  }

  close() {
    this.stop.abort();
    this.table?.close();
  }
}
