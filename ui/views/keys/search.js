// Searches key names by substring. The member searches page by page, and results are displayed as
// they arrive.

import { formatError, getJson, keyUrl, nextRoute } from "../../api/client.js";
import { button, fill, h } from "../../util/dom.js";
import { formatCount } from "../../util/format.js";
import { displayKey, textToKey } from "../../util/keys.js";
import { keyRoute } from "../../util/routes.js";

/** The number of results shown before the user has to request more. */
const PAGE_RESULTS = 100;
const TYPING_DELAY_MILLISECONDS = 250;

/**
 * The search form (`element`) and its `results`. `folder()` returns the selected folder, and
 * `onToggle(isActive)` is called when a search starts or ends.
 */
export class Search {
  constructor({ folder, onToggle }) {
    this.folder = folder;
    this.onToggle = onToggle;
    this.stop = null;
    this.field = h("input", {
      type: "search",
      placeholder: "Search keys",
      "aria-label": "Search keys",
      autocomplete: "off",
      spellcheck: "false",
      oninput: () => this.startSoon(),
    });
    this.scope = h("select", { "aria-label": "Search scope", onchange: () => this.start() });
    this.scope.hidden = true;
    this.list = h("ul", { "aria-label": "Search results" });
    this.status = h("span", { role: "status" });
    this.footer = h("div", { class: "search-foot" });
    this.results = h("div", { class: "search-results" }, this.list, this.footer);
    this.results.hidden = true;
    this.element = h(
      "form",
      { role: "search", onsubmit: (event) => (event.preventDefault(), this.start()) },
      this.field,
      this.scope,
    );
    this.results.addEventListener("keydown", (event) => this.handleKey(event));
    this.element.addEventListener("keydown", (event) => this.handleKey(event));
  }

  startSoon() {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.start(), this.field.value ? TYPING_DELAY_MILLISECONDS : 0);
  }

  /** Searches for the text in the field. An empty field restores the tree. */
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
    if (text) {
      this.search(
        text,
        keyUrl(
          this.scope.value,
          `prefix&keys_only&contains=${textToKey(text)}&limit=${PAGE_RESULTS}`,
        ),
      );
    }
  }

  /** Fills the scope menu with all keys and the selected folder. */
  showScopes() {
    const folder = this.folder();
    const option = (key, text) => h("option", { value: key }, text);
    fill(
      this.scope,
      option("", "in all keys"),
      folder && folder !== "/" && option(folder, `in ${displayKey(folder)}`),
    );
  }

  async search(text, url) {
    const stop = new AbortController();
    this.stop = stop;
    const shownUntil = this.found + PAGE_RESULTS;
    const cancel = button("Cancel", () => stop.abort());
    this.status.textContent = "Searching…";
    fill(this.footer, this.status, cancel);
    let next = url;
    try {
      while (next && this.found < shownUntil) {
        const page = await getJson(next, { signal: stop.signal });
        if (this.stop !== stop) return;
        this.list.append(...page.keys.map(({ key }) => this.item(key, text)));
        this.found += page.keys.length;
        next = nextRoute(page);
        if (next) this.status.textContent = `${formatCount(this.found, "key")} found, searching…`;
      }
      this.status.textContent = next
        ? `Showing the first ${this.found} keys.`
        : this.found
          ? `${formatCount(this.found, "key")} found.`
          : "No matching keys.";
    } catch (error) {
      if (this.stop !== stop) return;
      this.status.textContent = stop.signal.aborted
        ? `Canceled after ${formatCount(this.found, "key")}.`
        : formatError("Search failed", error);
    }
    const more = button(stop.signal.aborted ? "Resume" : "Show more", () =>
      this.search(text, next),
    );
    fill(this.footer, this.status, next && more);
  }

  item(key, text) {
    const name = displayKey(key);
    const at = name.toLowerCase().indexOf(text.toLowerCase());
    const parts =
      at < 0
        ? [name]
        : [
            name.slice(0, at),
            h("mark", null, name.slice(at, at + text.length)),
            name.slice(at + text.length),
          ];
    return h("li", null, h("a", { href: keyRoute(key) }, parts));
  }

  /** Handles key presses: the arrow keys move through the results, and Escape ends the search. */
  handleKey(event) {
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

  /** Highlights the selected key in the results. */
  select(route) {
    for (const link of this.list.querySelectorAll("a")) {
      if (link.getAttribute("href") === route) link.setAttribute("aria-current", "true");
      else link.removeAttribute("aria-current");
    }
  }

  close() {
    clearTimeout(this.timer);
    this.stop?.abort();
  }
}
