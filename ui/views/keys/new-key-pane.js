// The detail pane for creating a key.

import { formatError } from "../../api/errors.js";
import { writeKey } from "../../api/kv.js";
import { writeAccess } from "../../api/permissions.js";
import { drafts } from "../../components/drafts.js";
import { confirmAction, enable, notify } from "../../components/widgets.js";
import { button, fill, h } from "../../util/dom.js";
import { displayKey, textToKey } from "../../util/keys.js";
import { folderRoute, keyRoute } from "../../util/routes.js";
import { header } from "./header.js";
import { confirmIfOnTrial } from "./trial-warnings.js";
import { ValueField } from "./value-field.js";

const UNITS = { seconds: 1, minutes: 60, hours: 3600, days: 86400 };

/** The form that creates a key in a folder. */
export class NewKeyPane {
  constructor(element, folder) {
    this.folder = folder;
    this.draftName = `new ${folder}`;
    const draft = drafts().get(this.draftName);
    // A folder name that is not valid text cannot be typed, so it becomes a fixed prefix.
    this.prefix = textToKey(displayKey(folder)) === folder ? "" : folder;
    this.initialName = this.prefix ? "" : displayKey(folder);
    this.name = h("input", {
      name: "key",
      required: true,
      class: "mono",
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      value: draft?.name ?? this.initialName,
    });
    this.value = new ValueField(draft?.text ?? "", { name: "value", rows: 10 }, () =>
      this.saveDraft(),
    );
    this.ttl = h("input", {
      name: "ttl",
      type: "number",
      min: "1",
      step: "1",
      "aria-label": "TTL",
      value: draft?.ttl ?? "",
    });
    this.unit = h(
      "select",
      { name: "unit", "aria-label": "Unit" },
      Object.keys(UNITS).map((unit) => h("option", null, unit)),
    );
    this.unit.value = draft?.unit ?? "minutes";
    this.error = h("div", { role: "alert", class: "error" });
    this.createButton = h("button", { class: "primary" }, "Create");
    this.name.addEventListener("input", () => this.checkPermission());
    for (const field of [this.name, this.ttl, this.unit]) {
      field.addEventListener("input", () => this.saveDraft());
    }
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
      h("label", null, "Value", this.value.element),
      this.value.note,
      h("fieldset", null, h("legend", null, "Time to live (optional)"), this.ttl, " ", this.unit),
      this.error,
      h(
        "div",
        { class: "buttons" },
        this.createButton,
        button("Cancel", () => this.discard()),
      ),
    );
    fill(element, header(folder, true), h("h2", null, "New key"), form);
    this.name.focus();
    this.name.setSelectionRange(this.name.value.length, this.name.value.length);
  }

  get key() {
    return this.prefix + textToKey(this.name.value);
  }

  saveDraft() {
    const { text } = this.value;
    const [name, ttl, unit] = [this.name.value, this.ttl.value, this.unit.value];
    if (name === this.initialName && !text && !ttl) drafts().delete(this.draftName);
    else drafts().set(this.draftName, { name, text, ttl, unit });
  }

  async discard() {
    const isConfirmed =
      !this.value.text ||
      (await confirmAction("Discard the new key?", "Its value will be lost.", "Discard", true));
    if (!isConfirmed) return;
    drafts().delete(this.draftName);
    location.hash = folderRoute(this.folder);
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
    if (key.endsWith("/")) {
      fill(this.error, "Add the name of the key after the last slash.");
      this.name.focus();
      return;
    }
    fill(this.error);
    if (!(await confirmIfOnTrial(key, "Create"))) return;
    try {
      const written = await writeKey(key, this.value.text, null, null, seconds);
      if (!written) {
        fill(
          this.error,
          "This key already exists: ",
          h("a", { href: keyRoute(key) }, displayKey(key)),
        );
        return;
      }
      drafts().delete(this.draftName);
      const outcome = written.isConfirmed ? "created" : "exists with this value";
      notify(`${displayKey(key)} ${outcome}.`, "info", key);
      location.hash = keyRoute(key);
    } catch (error) {
      fill(this.error, formatError("Create failed", error));
    }
  }

  apply() {}

  close() {}
}
