// Searches key names by substring. The member searches page by page, and results are displayed as
// they arrive. Keys that are deleted leave the results.

import { getJson, keyUrl, nextRoute } from "../../api/client.js";
import { formatError } from "../../api/errors.js";
import { button, fill, h, update } from "../../util/dom.js";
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
    this.text = "";
    this.keys = [];
    this.next = null; // the route of the next page
    this.deleted = null; // while a request is in flight, the keys that were deleted meanwhile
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
    [this.text, this.keys, this.deleted] = [text, [], null];
    fill(this.list);
    this.refresh();
  }

  /** Whether the search has reached the last key, as opposed to being canceled or cut short. */
  get isComplete() {
    return !this.next;
  }

  /** Repeats the search after changes may have been missed, unless it is still running. */
  refresh() {
    if (!this.text || this.deleted) return;
    const query = `prefix&keys_only&contains=${textToKey(this.text)}&limit=${PAGE_RESULTS}`;
    this.search(keyUrl(this.scope.value, query), [], Math.max(this.keys.length, PAGE_RESULTS));
  }

  /** Receives changes to all keys, and removes the deleted ones from the results. */
  apply(changes) {
    if (!this.text) return;
    const deleted = this.deleted ?? new Set();
    for (const { key, countDelta } of changes) {
      if (countDelta < 0) deleted.add(key);
      else deleted.delete(key);
    }
    if (!this.keys.some((key) => deleted.has(key))) return;
    this.showKeys(this.keys.filter((key) => !deleted.has(key)));
    if (!this.deleted) this.showCount();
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

  /** Adds the pages from `route` on to `keys`, and shows them, until there are `wanted` keys. */
  async search(route, keys, wanted) {
    const [stop, deleted] = [new AbortController(), new Set()];
    [this.stop, this.deleted, this.next] = [stop, deleted, route];
    const cancel = button("Cancel", () => stop.abort());
    this.status.textContent = "Searching…";
    fill(this.footer, this.status, cancel);
    try {
      while (this.next && keys.length < wanted) {
        const page = await getJson(this.next, { signal: stop.signal });
        if (this.deleted !== deleted) return;
        keys = [...keys, ...page.keys.map(({ key }) => key)].filter((key) => !deleted.has(key));
        this.showKeys(keys);
        this.next = nextRoute(page);
        this.status.textContent = `${formatCount(keys.length, "key")} found, searching…`;
      }
      this.showCount();
    } catch (error) {
      if (this.deleted !== deleted) return;
      this.status.textContent = stop.signal.aborted
        ? `Canceled after ${formatCount(keys.length, "key")}.`
        : formatError("Search failed", error);
    }
    this.deleted = null;
    const more = button(stop.signal.aborted ? "Resume" : "Show more", () => {
      const kept = keys.length > 0 ? this.keys : [];
      this.search(this.next, kept, kept.length + PAGE_RESULTS);
    });
    fill(this.footer, this.status, this.next && more);
  }

  showKeys(keys) {
    this.keys = keys;
    update(
      this.list,
      keys.map((key) => this.item(key, this.text)),
    );
    this.select(this.selected);
  }

  showCount() {
    const { length } = this.keys;
    this.status.textContent = this.next
      ? `Showing the first ${length} keys.`
      : length
        ? `${formatCount(length, "key")} found.`
        : "No matching keys.";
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
    this.selected = route;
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
