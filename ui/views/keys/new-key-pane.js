// The detail pane for creating a key.

import { confirmAction, fill, h, notify } from "../../util/dom.js";
import { formatCount, formatSize } from "../../util/format.js";
import { chooseFiles } from "./copy-menu.js";
import { folderRoute, keyRoute, header } from "./header.js";
import { formatError, grantLease, readKey, writeKey } from "../../api/kv.js";
import { textToKey, displayKey } from "../../util/keys.js";

const UNITS = { seconds: 1, minutes: 60, hours: 3600, days: 86400 };

/** The form that creates a key in a folder. */
export class NewKeyPane {
  constructor(element, folder) {
    // A folder name that is not valid text cannot be typed, so it becomes a fixed prefix.
    this.prefix = textToKey(displayKey(folder)) === folder ? "" : folder;
    this.name = h("input", { name: "key", required: true, class: "mono", autocomplete: "off", autocapitalize: "off", spellcheck: "false", value: this.prefix ? "" : displayKey(folder) });
    this.value = h("textarea", { name: "value", class: "mono", spellcheck: "false", rows: 10 });
    this.ttl = h("input", { name: "ttl", type: "number", min: "1", step: "1", "aria-label": "TTL" });
    this.unit = h("select", { name: "unit", "aria-label": "Unit" }, Object.keys(UNITS).map((unit) => h("option", { selected: unit === "minutes" }, unit)));
    this.error = h("div", { role: "alert", class: "error" });
    const form = h(
      "form",
      { class: "new-key", onsubmit: (event) => this.submit(event) },
      h("label", null, "Key", this.prefix && h("span", { class: "mono" }, displayKey(this.prefix)), this.name),
      h("label", null, "Value", this.value),
      h("fieldset", null, h("legend", null, "Time to live (optional)"), this.ttl, " ", this.unit),
      this.error,
      h("div", { class: "buttons" }, h("button", { class: "primary" }, "Create"), h("a", { class: "button", href: folderRoute(folder) }, "Cancel")),
    );
    fill(element, header(folder, true), h("h2", null, "New key"), form);
    this.name.focus();
    this.name.setSelectionRange(this.name.value.length, this.name.value.length);
  }

  async submit(event) {
    event.preventDefault();
    const key = this.prefix + textToKey(this.name.value);
    const seconds = Math.round(Number(this.ttl.value) * UNITS[this.unit.value]);
    fill(this.error);
    try {
      const lease = seconds > 0 ? await grantLease(seconds) : null;
      const revision = await writeKey(key, this.value.value, null, lease);
      if (revision === null) {
        fill(this.error, "This key already exists: ", h("a", { href: keyRoute(key) }, displayKey(key)));
        return;
      }
      notify(`${displayKey(key)} created.`);
      location.hash = keyRoute(key);
    } catch (error) {
      fill(this.error, formatError("Create failed", error));
    }
  }

  apply() {}
  close() {}
}

/** Prompts for files and stores each one in `folder` under its file name. */
export async function uploadFiles(folder) {
  const files = await chooseFiles(true);
  let stored = 0;
  for (const file of files) {
    const key = folder + textToKey(file.name);
    try {
      if ((await writeKey(key, file, null)) !== null || (await replaceWithFile(key, file))) stored++;
    } catch (error) {
      notify(formatError(`Failed to upload ${file.name}`, error), "error");
    }
  }
  if (stored > 0) notify(`${formatCount(stored, "file")} uploaded.`);
}

/** Replaces the value of an existing key with a file, after confirmation. */
export async function replaceWithFile(key, file) {
  const current = await readKey(key, { isHead: true });
  const text = `The value of ${displayKey(key)} (${formatSize(current?.size ?? 0)}) will be replaced with ${file.name} (${formatSize(file.size)}).`;
  if (!(await confirmAction("Replace the value?", text, "Replace"))) return false;
  const revision = await writeKey(key, file, current ? current.revision : null, current?.lease);
  if (revision === null) throw new Error("another client modified the key");
  return true;
}
