// The detail pane for creating a key.

import { formatError } from "../../api/client.js";
import { writeKey } from "../../api/kv.js";
import { writeAccess } from "../../api/permissions.js";
import { enable, notify } from "../../components/widgets.js";
import { fill, h } from "../../util/dom.js";
import { displayKey, textToKey } from "../../util/keys.js";
import { folderRoute, keyRoute } from "../../util/routes.js";
import { header } from "./header.js";

const UNITS = { seconds: 1, minutes: 60, hours: 3600, days: 86400 };

/** The input of a form that is recreated, as after a sign-in or a change of the quorum. */
let carried = null;

/** The form that creates a key in a folder. */
export class NewKeyPane {
  constructor(element, folder) {
    // A folder name that is not valid text cannot be typed, so it becomes a fixed prefix.
    this.prefix = textToKey(displayKey(folder)) === folder ? "" : folder;
    this.name = h("input", {
      name: "key",
      required: true,
      class: "mono",
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      value: this.prefix ? "" : displayKey(folder),
    });
    this.value = h("textarea", { name: "value", class: "mono", spellcheck: "false", rows: 10 });
    this.ttl = h("input", {
      name: "ttl",
      type: "number",
      min: "1",
      step: "1",
      "aria-label": "TTL",
    });
    this.unit = h(
      "select",
      { name: "unit", "aria-label": "Unit" },
      Object.keys(UNITS).map((unit) => h("option", { selected: unit === "minutes" }, unit)),
    );
    this.error = h("div", { role: "alert", class: "error" });
    this.createButton = h("button", { class: "primary" }, "Create");
    this.name.addEventListener("input", () => this.checkPermission());
    const form = h(
      "form",
      { class: "new-key", onsubmit: (event) => this.submit(event) },
      h(
        "label",
        null,
        "Key",
        this.prefix && h("span", { class: "mono" }, displayKey(this.prefix)),
        this.name,
      ),
      h("label", null, "Value", this.value),
      h("fieldset", null, h("legend", null, "Time to live (optional)"), this.ttl, " ", this.unit),
      this.error,
      h(
        "div",
        { class: "buttons" },
        this.createButton,
        h("a", { class: "button", href: folderRoute(folder) }, "Cancel"),
      ),
    );
    fill(element, header(folder, true), h("h2", null, "New key"), form);
    this.hash = location.hash;
    this.fields = [this.name, this.value, this.ttl, this.unit];
    if (carried?.hash === this.hash) {
      carried.values.forEach((value, at) => (this.fields[at].value = value));
    }
    carried = null;
    this.name.focus();
    this.name.setSelectionRange(this.name.value.length, this.name.value.length);
  }

  get key() {
    return this.prefix + textToKey(this.name.value);
  }

  /** Disables the form's button while the user may not write the key that is entered. */
  async checkPermission() {
    const access = await writeAccess();
    const isPermitted = this.key === "" || access.allowsKey(this.key);
    enable(this.createButton, true, isPermitted);
    // Do not complain about a name that can still be completed to a permitted one.
    const isHopeless = !access.allowsAnyIn(this.key);
    fill(this.error, isHopeless && "You do not have permission to write this key.");
  }

  async submit(event) {
    event.preventDefault();
    const { key } = this;
    const seconds = Math.round(Number(this.ttl.value) * UNITS[this.unit.value]);
    fill(this.error);
    try {
      const revision = await writeKey(key, this.value.value, null, null, seconds);
      if (revision === null) {
        fill(
          this.error,
          "This key already exists: ",
          h("a", { href: keyRoute(key) }, displayKey(key)),
        );
        return;
      }
      notify(`${displayKey(key)} created.`);
      location.hash = keyRoute(key);
    } catch (error) {
      fill(this.error, formatError("Create failed", error));
    }
  }

  apply() {}

  close() {
    const { hash } = this;
    if (location.hash === hash) carried = { hash, values: this.fields.map(({ value }) => value) };
  }
}
