// Finds keys by a part of their name. The member searches, page by page, and results are shown as they come.

import { getJson, keyUrl } from "../../api/client.js";
import { button, fill, h } from "../../util/dom.js";
import { countOf } from "../../util/format.js";
import { addressOfKey } from "./header.js";
import { explained } from "../../api/kv.js";
import { keyOfText, shownKey } from "../../util/keys.js";

/** How many results are shown before the user asks for more. */
const RESULTS = 100;
const TYPING_MILLISECONDS = 250;

/** The search field, `element`, and its `results`. `folder()` names the selected folder; `onToggle(isActive)` tells whether there is a search. */
export class Search {
  constructor({ folder, onToggle }) {
    this.folder = folder;
    this.onToggle = onToggle;
    this.stop = null;
    this.field = h("input", { type: "search", placeholder: "Find keys", "aria-label": "Find keys", autocomplete: "off", spellcheck: "false", oninput: () => this.startSoon() });
    this.scope = h("select", { "aria-label": "Where to search", onchange: () => this.start() });
    this.scope.hidden = true;
    this.list = h("ul", { "aria-label": "Keys found" });
    this.status = h("span", { role: "status" });
    this.foot = h("div", { class: "search-foot" });
    this.results = h("div", { class: "search-results" }, this.list, this.foot);
    this.results.hidden = true;
    this.element = h("form", { role: "search", onsubmit: (event) => (event.preventDefault(), this.start()) }, this.field, this.scope);
    this.results.addEventListener("keydown", (event) => this.press(event));
    this.element.addEventListener("keydown", (event) => this.press(event));
  }

  startSoon() {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.start(), this.field.value ? TYPING_MILLISECONDS : 0);
  }

  /** Searches for the text in the field; without text, the tree is back. */
  start() {
    clearTimeout(this.timer);
    this.stop?.abort();
    const text = this.field.value;
    if (this.results.hidden && text) this.showScopes();
    this.results.hidden = !text;
    this.scope.hidden = !text || this.scope.options.length < 2;
    this.onToggle(Boolean(text));
    fill(this.list);
    this.found = 0;
    if (text) this.search(text, keyUrl(this.scope.value, `prefix&keys_only&contains=${keyOfText(text)}&limit=${RESULTS}`));
  }

  /** Offers the selected folder and all keys. */
  showScopes() {
    const folder = this.folder();
    const option = (key, text) => h("option", { value: key }, text);
    fill(this.scope, option("", "in all keys"), folder && folder !== "/" && option(folder, `in ${shownKey(folder)}`));
  }

  async search(text, url) {
    const stop = new AbortController();
    this.stop = stop;
    const shownUntil = this.found + RESULTS;
    const cancel = button("Cancel", () => stop.abort());
    this.status.textContent = "Searching…";
    fill(this.foot, this.status, cancel);
    let next = url;
    try {
      while (next && this.found < shownUntil) {
        const page = await getJson(next, { signal: stop.signal });
        if (this.stop !== stop) return;
        this.list.append(...page.keys.map(({ key }) => this.item(key, text)));
        this.found += page.keys.length;
        next = page.next;
        if (next) this.status.textContent = `${countOf(this.found, "key")} found, searching…`;
      }
      this.status.textContent = next ? `The first ${this.found} are shown.` : this.found ? `${countOf(this.found, "key")} found.` : "No key has this text.";
    } catch (error) {
      if (this.stop !== stop) return;
      this.status.textContent = stop.signal.aborted ? `Cancelled after ${countOf(this.found, "key")}.` : explained("The search failed", error);
    }
    const more = button(stop.signal.aborted ? "Go on" : "More", () => this.search(text, next));
    fill(this.foot, this.status, next && more);
  }

  item(key, text) {
    const name = shownKey(key);
    const at = name.toLowerCase().indexOf(text.toLowerCase());
    const parts = at < 0 ? [name] : [name.slice(0, at), h("mark", null, name.slice(at, at + text.length)), name.slice(at + text.length)];
    return h("li", null, h("a", { href: addressOfKey(key) }, parts));
  }

  /** Arrows move through the results; Escape ends the search. */
  press(event) {
    if (event.target === this.scope) return;
    const links = Array.from(this.list.querySelectorAll("a"));
    const at = links.indexOf(document.activeElement);
    if (event.key === "Escape" && this.field.value) {
      this.field.value = "";
      this.start();
      this.field.focus();
    } else if (event.key === "ArrowDown" && links[at + 1]) {
      links[at + 1].focus();
    } else if (event.key === "ArrowUp" && at >= 0) {
      (links[at - 1] ?? this.field).focus();
    } else {
      return;
    }
    event.preventDefault();
  }

  /** Marks the selected key among the results. */
  select(address) {
    for (const link of this.list.querySelectorAll("a")) {
      if (link.getAttribute("href") === address) link.setAttribute("aria-current", "true");
      else link.removeAttribute("aria-current");
    }
  }

  close() {
    clearTimeout(this.timer);
    this.stop?.abort();
  }
}
