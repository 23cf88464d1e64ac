// Creates keys: from a form, or from files.

import { confirmAction, fill, h, notify } from "../../util/dom.js";
import { countOf, formatSize } from "../../util/format.js";
import { chooseFiles } from "./copy-menu.js";
import { addressOfFolder, addressOfKey, header } from "./header.js";
import { explained, grantLease, readKey, writeKey } from "../../api/kv.js";
import { keyOfText, shownKey } from "../../util/keys.js";

const UNITS = { seconds: 1, minutes: 60, hours: 3600, days: 86400 };

/** The form for a new key in a folder. */
export class NewKeyPane {
  constructor(element, folder) {
    // A folder whose name is no text cannot be typed: then only the rest of the key is.
    this.prefix = keyOfText(shownKey(folder)) === folder ? "" : folder;
    this.name = h("input", { name: "key", required: true, class: "mono", autocomplete: "off", autocapitalize: "off", spellcheck: "false", value: this.prefix ? "" : shownKey(folder) });
    this.value = h("textarea", { name: "value", class: "mono", spellcheck: "false", rows: 10 });
    this.ttl = h("input", { name: "ttl", type: "number", min: "1", step: "1", "aria-label": "Time until the key is deleted" });
    this.unit = h("select", { name: "unit", "aria-label": "Unit" }, Object.keys(UNITS).map((unit) => h("option", { selected: unit === "minutes" }, unit)));
    this.error = h("div", { role: "alert", class: "error" });
    const form = h(
      "form",
      { class: "new-key", onsubmit: (event) => this.submit(event) },
      h("label", null, "Key", this.prefix && h("span", { class: "mono" }, shownKey(this.prefix)), this.name),
      h("label", null, "Value", this.value),
      h("fieldset", null, h("legend", null, "Delete the key by itself after (optional)"), this.ttl, " ", this.unit),
      this.error,
      h("div", { class: "buttons" }, h("button", { class: "primary" }, "Create"), h("a", { class: "button", href: addressOfFolder(folder) }, "Cancel")),
    );
    fill(element, header(folder, true), h("h2", null, "New key"), form);
    this.name.focus();
    this.name.setSelectionRange(this.name.value.length, this.name.value.length);
  }

  async submit(event) {
    event.preventDefault();
    const key = this.prefix + keyOfText(this.name.value);
    const seconds = Math.round(Number(this.ttl.value) * UNITS[this.unit.value]);
    fill(this.error);
    try {
      const lease = seconds > 0 ? await grantLease(seconds) : null;
      const revision = await writeKey(key, this.value.value, null, lease);
      if (revision === null) {
        fill(this.error, "This key exists already: ", h("a", { href: addressOfKey(key) }, shownKey(key)));
        return;
      }
      notify(`${shownKey(key)} created.`);
      location.hash = addressOfKey(key);
    } catch (error) {
      fill(this.error, explained("Not created", error));
    }
  }

  apply() {}
  close() {}
}

/** Lets the user choose files, and stores each in a folder under its name. */
export async function uploadFiles(folder) {
  const files = await chooseFiles(true);
  let stored = 0;
  for (const file of files) {
    const key = folder + keyOfText(file.name);
    try {
      if ((await writeKey(key, file, null)) !== null || (await replace(key, file))) stored++;
    } catch (error) {
      notify(explained(`${file.name} is not stored`, error), "error");
    }
  }
  if (stored > 0) notify(`${countOf(stored, "file")} stored.`);
}

/** Stores a file as the value of a key that exists, if the user wants it. */
export async function replace(key, file) {
  const current = await readKey(key, { isHead: true });
  const text = `${shownKey(key)} has ${formatSize(current?.size ?? 0)}, and the file ${file.name} has ${formatSize(file.size)}.`;
  if (!(await confirmAction("Replace the value?", text, "Replace"))) return false;
  const revision = await writeKey(key, file, current ? current.revision : null, current?.lease);
  if (revision === null) throw new Error("somebody else has changed the key at this moment");
  return true;
}
