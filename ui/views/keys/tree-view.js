// Renders the key tree as a virtualized list. Only visible rows are in the DOM, so a folder can be
// of any size.

import { formatError } from "../../api/errors.js";
import { h } from "../../util/dom.js";
import { formatCount, formatNumber } from "../../util/format.js";
import { displayKey, nameOf, textToKey } from "../../util/keys.js";
import { folderRoute, keyRoute } from "../../util/routes.js";
import { depthOf, Folder } from "./tree-model.js";

/** The row height in pixels. Rows are taller on touch screens. */
const ROW_HEIGHT = matchMedia("(pointer: coarse)").matches ? 38 : 26;
const TYPING_DELAY_MILLISECONDS = 800;

function itemRoute(item) {
  return item instanceof Folder ? folderRoute(item.key) : keyRoute(item.key);
}

/** Renders a `KeyTree` into `element`. */
export class TreeView {
  constructor(tree) {
    this.tree = tree;
    this.selected = null; // the route of the selected entry
    this.active = null; // the entry that has the keyboard focus
    this.drawn = new Map();
    this.typed = "";
    this.rows = h("div", { class: "tree-rows", role: "presentation" });
    this.element = h(
      "div",
      {
        class: "tree",
        role: "tree",
        tabindex: "0",
        "aria-label": "Keys",
        onscroll: () => this.drawSoon(),
        onkeydown: (event) => this.handleKey(event),
        onclick: (event) => this.click(event),
        onmousedown: (event) =>
          event.target.closest("a") && (event.preventDefault(), this.element.focus()),
      },
      this.rows,
    );
    this.element.style.setProperty("--row-height", `${ROW_HEIGHT}px`);
    this.observer = new ResizeObserver(() => this.drawSoon());
    this.observer.observe(this.element);
  }

  /** Schedules a redraw for the next animation frame. */
  drawSoon() {
    this.frame ??= requestAnimationFrame(() => {
      this.frame = null;
      this.draw();
    });
  }

  draw() {
    const rows = this.tree.rows();
    this.keepPosition(rows);
    this.setHeight(rows);
    const count = Math.ceil(this.element.clientHeight / ROW_HEIGHT) + 1;
    const first = Math.min(this.firstVisible(), Math.max(0, rows.length - 1));
    const start = Math.max(0, first - 5);
    const shown = new Set(rows.slice(start, first + count + 5));
    for (const [row, element] of this.drawn) {
      if (shown.has(row)) continue;
      element.remove();
      this.drawn.delete(row);
    }
    let next = this.rows.firstChild;
    let index = start;
    for (const row of shown) {
      const element = this.drawn.get(row) ?? h("a", { class: "row" });
      this.drawn.set(row, element);
      this.update(element, row, index++);
      if (element === next) next = next.nextSibling;
      else this.rows.insertBefore(element, next);
    }
    this.keepAnchor(rows, first, count);
    for (
      let index = Math.max(0, first - 1);
      index <= Math.min(rows.length - 1, first + count);
      index++
    ) {
      if (rows[index].isGap && !rows[index].error) this.fill(rows[index], index);
    }
    const active = this.drawn.get(this.active);
    if (active) this.element.setAttribute("aria-activedescendant", active.id);
    else this.element.removeAttribute("aria-activedescendant");
  }

  /** Records the position of a visible row: the active one, or else the first non-gap row. */
  keepAnchor(rows, first, count) {
    let index = rows.indexOf(this.active, first);
    if (index < 0 || index > first + count - 2) {
      index = first;
      while (rows[index]?.isGap) index++;
    }
    this.anchor = rows[index] && {
      row: rows[index],
      index,
      offset: this.element.scrollTop - index * ROW_HEIGHT,
    };
  }

  /** Keeps the visible rows in place when rows are inserted above them. */
  keepPosition(rows) {
    if (rows === this.drawnRows) return;
    this.drawnRows = rows;
    if (!this.anchor || this.element.scrollTop === 0) return;
    const index = rows.indexOf(this.anchor.row);
    if (index < 0 || index === this.anchor.index) return;
    this.setHeight(rows);
    this.element.scrollTop = index * ROW_HEIGHT + this.anchor.offset;
  }

  setHeight(rows) {
    this.rows.style.height = `${rows.length * ROW_HEIGHT}px`;
  }

  /** Returns the first visible key of a large folder, or `null` if its first page is visible. */
  keyInView(folder) {
    const first = this.firstVisible();
    const index =
      folder.items?.indexOf(
        this.tree
          .rows()
          .slice(first)
          .find((row) => row.parent === folder && row.key),
      ) ?? 0;
    return index > 500 || (index > 0 && folder.items[0].isGap) ? folder.items[index].key : null;
  }

  firstVisible() {
    return Math.floor(this.element.scrollTop / ROW_HEIGHT);
  }

  /** Loads a visible gap, starting from the end that is on screen. */
  fill(gap, index) {
    if (!this.tree.loads.has(gap)) {
      this.tree.fillGap(gap, { isBackward: this.anchor?.index > index });
    }
  }

  update(element, row, index) {
    element.row = row;
    element.id = `row-${index}`;
    element.style.top = `${index * ROW_HEIGHT}px`;
    const depth = depthOf(row);
    const isFolder = row instanceof Folder;
    const isSelected = !row.isGap && !row.note && itemRoute(row) === this.selected;
    const isActive = row === this.active;
    const state = [depth, row.isOpen, row.keys, row.mark, isSelected, isActive, row.error].join();
    if (element.state === state) return;
    element.state = state;
    element.className = [
      "row",
      isFolder && "folder",
      isSelected && "selected",
      isActive && "active",
      row.mark,
    ]
      .filter(Boolean)
      .join(" ");
    element.style.paddingLeft = `${8 + (depth - 1) * 14}px`;
    if (row.isGap || row.note) {
      element.classList.add("note");
      element.classList.toggle("error", Boolean(row.isError || row.error));
      element.textContent =
        row.note ?? (row.error ? formatError("Click to retry", row.error) : "Loading…");
      element.title = element.textContent;
      return;
    }
    const name = displayName(row);
    const attributes = {
      href: itemRoute(row),
      tabindex: "-1",
      role: "treeitem",
      title: displayKey(row.key),
      "aria-level": depth,
      "aria-label": isFolder ? `${name}, ${formatCount(row.keys, "key")}` : name,
      "aria-selected": isSelected,
      "aria-expanded": isFolder ? row.isOpen : null,
    };
    for (const [attribute, value] of Object.entries(attributes)) {
      if (value !== null) element.setAttribute(attribute, value);
    }
    element.replaceChildren(
      h("span", { class: isFolder ? "arrow" : "leaf" }),
      h("span", { class: "name" }, name),
      isFolder ? h("span", { class: "count" }, formatNumber(row.keys)) : "",
    );
  }

  /** Selects the entry with the given route and scrolls to it. */
  select(route, item) {
    this.selected = route;
    if (item) {
      // On a narrow screen, going back from a key selects its folder. Keep the list where it was.
      const isBack = this.active?.parent === item && matchMedia("(max-width: 700px)").matches;
      this.scrollTo(isBack ? this.active : item, true);
      this.active = item;
    }
    this.drawSoon();
  }

  scrollTo(item, isCentered = false) {
    const index = this.tree.rows().indexOf(item);
    if (index < 0) return;
    this.setHeight(this.tree.rows());
    const height = this.element.clientHeight;
    const top = index * ROW_HEIGHT;
    const scrolled = this.element.scrollTop;
    if (top >= scrolled && top + ROW_HEIGHT <= scrolled + height) return;
    if (isCentered) this.element.scrollTop = top - (height - ROW_HEIGHT) / 2;
    else this.element.scrollTop = top < scrolled ? top : top + ROW_HEIGHT - height;
    this.anchor = null;
  }

  click(event) {
    const element = event.target.closest("a");
    if (!element || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    const { row } = element;
    if (row.isGap) {
      row.error = null;
      this.tree.changed();
    } else if (row.note) {
      if (row.isError) this.tree.load(row.parent);
    } else {
      this.active = row;
      if (row instanceof Folder && event.target.className === "arrow") this.toggle(row);
      else this.choose(row);
    }
  }

  toggle(folder) {
    if (folder.isOpen) this.tree.close(folder);
    else this.tree.open(folder);
  }

  /** Selects an entry. A collapsed folder expands, and an already selected folder toggles. */
  choose(row) {
    const route = itemRoute(row);
    if (row instanceof Folder && (route === this.selected || !row.isOpen)) this.toggle(row);
    if (route !== this.selected || location.hash !== route) location.hash = route;
    this.drawSoon();
  }

  handleKey(event) {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const rows = this.tree.rows();
    const index = Math.max(0, rows.indexOf(this.active));
    const page = Math.max(1, Math.floor(this.element.clientHeight / ROW_HEIGHT) - 1);
    const row = rows[index];
    const steps = {
      ArrowDown: this.active ? 1 : 0,
      ArrowUp: -1,
      PageDown: page,
      PageUp: -page,
      Home: -Infinity,
    };
    if (event.key === "End") {
      this.moveToEnd();
    } else if (event.key in steps) {
      this.move(
        Math.min(rows.length - 1, Math.max(0, index + steps[event.key])),
        steps[event.key] < 0 ? -1 : 1,
      );
    } else if (event.key === "ArrowRight" && row instanceof Folder) {
      if (row.isOpen) this.move(index + 1, 1);
      else this.tree.open(row);
    } else if (event.key === "ArrowLeft" && row) {
      if (row.isOpen) this.tree.close(row);
      else if (row.parent !== this.tree.root) this.move(rows.indexOf(row.parent), -1);
    } else if (
      (event.key === "Enter" || (event.key === " " && !this.typed)) &&
      row &&
      !row.note &&
      !row.isGap
    ) {
      this.choose(row);
    } else if (event.key.length === 1 && (this.typed || !"/?".includes(event.key))) {
      this.find(event.key);
    } else {
      return;
    }
    event.preventDefault();
  }

  /** Activates the last entry, loading it first if necessary. */
  async moveToEnd() {
    const last = this.tree.rows().at(-1);
    if (last?.isGap) await this.tree.fillGap(last, { isBackward: true });
    this.move(this.tree.rows().length - 1, 1);
  }

  /**
   * Activates the row at `index`. If that is a gap or a note, backs up against `direction` to the
   * nearest entry.
   */
  move(index, direction) {
    const rows = this.tree.rows();
    while (rows[index] && (rows[index].isGap || rows[index].note)) {
      if (rows[index].isGap) {
        this.tree.fillGap(rows[index], {
          isBackward: direction < 0 || !Number.isFinite(direction),
        });
      }
      index -= direction;
    }
    if (!rows[index]) return;
    this.active = rows[index];
    this.scrollTo(this.active);
    this.drawSoon();
  }

  /**
   * Type-ahead search: activates the first sibling of the active entry whose name starts with the
   * typed text, loading it if necessary.
   */
  async find(character) {
    this.typed += character;
    const { typed } = this;
    const folder = this.active?.parent ?? this.tree.root;
    const isMatch = (item) =>
      !item.isGap && displayName(item).toLowerCase().startsWith(typed.toLowerCase());
    clearTimeout(this.typingTimer);
    this.typingTimer = setTimeout(() => (this.typed = ""), TYPING_DELAY_MILLISECONDS);
    let found = folder.items.find(isMatch);
    if (!found) {
      await new Promise((resolve) => setTimeout(resolve, TYPING_DELAY_MILLISECONDS / 2));
      if (this.typed !== typed && this.typed !== "") return; // superseded by further typing
      await this.tree.loadPageAt(folder, folder.key + textToKey(typed));
      found = folder.items.find(isMatch);
    }
    if (found) this.move(this.tree.rows().indexOf(found), 1);
  }

  close() {
    this.observer.disconnect();
  }
}

/** Returns the display name of an entry. */
function displayName(item) {
  const isFolderKey = item.key === item.parent.key; // a key with the same name as its folder
  return isFolderKey
    ? "(no name)"
    : displayKey(item.key.slice(item.parent.key.length)) || nameOf(item.key);
}
