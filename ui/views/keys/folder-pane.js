// Shows a folder on the right side of the page: how many keys it has, and what can be done with it.

import { request, keyUrl } from "../../api/client.js";
import { button, confirmAction, fill, h, notify } from "../../util/dom.js";
import { countOf } from "../../util/format.js";
import { copyButton, copyText, shellWord } from "./copy-menu.js";
import { header } from "./header.js";
import { uploadFiles } from "./new-key-pane.js";
import { explained } from "../../api/kv.js";
import { bytesOfKey, shownKey } from "../../util/keys.js";

/** To delete more keys than this, the user has to type their number. */
const KEYS_DELETED_AT_ONCE = 20;

/** A folder. `tree` knows the number of its keys. */
export class FolderPane {
  constructor(element, key, tree) {
    this.key = key;
    this.tree = tree;
    this.count = h("p", { class: "muted" });
    this.note = h("div", { role: "status" });
    this.deletion = key !== "" && button("Delete folder…", () => this.delete(), "danger");
    const actions = [button("Upload files…", () => uploadFiles(key)), copyButton(key, true), this.deletion];
    fill(element, header(key, true, actions), this.count, this.note);
    this.refresh();
  }

  get keys() {
    return this.tree.folders.get(this.key)?.keys ?? 0;
  }

  refresh() {
    if (this.tree.top.items === null) return;
    this.count.textContent = this.keys > 0 ? countOf(this.keys, "key") : "There are no keys here.";
    if (this.deletion) this.deletion.disabled = this.keys === 0;
  }

  apply() {
    this.refresh();
  }

  async delete() {
    if (!(await this.confirmDeletion(this.keys))) return;
    try {
      const response = await request(keyUrl(this.key, "prefix"), { method: "DELETE" });
      const { revision, deleted } = await response.json();
      const name = shellWord(bytesOfKey(this.key));
      const command = `callboard revert --endpoints=${location.origin} ${name} --to ${revision - 1}`;
      const undo = name && [` This command brings ${deleted === 1 ? "it" : "them"} back: `, h("code", null, command), " ", button("Copy", () => copyText(command, "Command"))];
      fill(this.note, h("p", null, `${countOf(deleted, "key")} deleted.`, undo));
    } catch (error) {
      notify(explained("Not deleted", error), "error");
    }
  }

  confirmDeletion(keys) {
    const title = `Delete ${countOf(keys, "key")} in ${shownKey(this.key)}?`;
    const text = "The folder and everything below it is deleted.";
    if (keys <= KEYS_DELETED_AT_ONCE) return confirmAction(title, text, "Delete", true);
    const digits = String(keys).replace(/\B(?=(\d{3})+$)/g, ",?");
    const field = h("input", { required: true, pattern: digits, autocomplete: "off", inputmode: "numeric", title: `Type ${keys}` });
    const content = [h("p", null, text), h("label", null, `Type the number of keys, ${keys}, to delete them`, field)];
    return confirmAction(title, content, "Delete", true);
  }

  close() {}
}
