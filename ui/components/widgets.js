// Tables, dialogs, notifications and menus shared by all views.

import { isReadingLocally } from "../api/quorum.js";
import { fill, h } from "../util/dom.js";
import { displayKey } from "../util/keys.js";

/**
 * Creates a table in which the first cell of each row is the row header. ARIA roles are explicit
 * because rows are displayed as blocks on narrow screens. `titleId` is the ID of the heading.
 */
export function responsiveTable(titleId, headings, rows) {
  const row = ([name, ...cells]) =>
    h(
      "tr",
      { role: "row" },
      h("th", { role: "rowheader" }, name),
      cells.map((cell, index) =>
        h("td", { role: "cell", "data-label": headings[index + 1] }, cell),
      ),
    );
  const head = h(
    "tr",
    { role: "row" },
    headings.map((heading) => h("th", { role: "columnheader" }, heading)),
  );
  return h(
    "table",
    { class: "block-table", role: "table", "aria-labelledby": titleId },
    h("thead", { role: "rowgroup" }, head),
    h("tbody", { role: "rowgroup" }, rows.map(row)),
  );
}

/** Returns the explanation on a control that is disabled because the user may not write. */
export function whyNotWritable() {
  return isReadingLocally()
    ? "Changes need a quorum."
    : "You do not have permission to make this change.";
}

/** Enables a button if it is both available and permitted, and explains a lack of permission. */
export function enable(element, isAvailable, isPermitted) {
  element.disabled = !isAvailable || !isPermitted;
  element.title = isPermitted ? "" : whyNotWritable();
}

/**
 * Opens a modal dialog. Resolves to the value of the button that closed it, or `""` if it was
 * canceled. `content` is an element or an array of elements. The buttons are in a form, so Enter
 * activates the first one.
 */
export function openDialog(title, content, buttons) {
  return new Promise((resolve) => {
    const heading = h("h2", { id: "dialog-title" }, title);
    const form = h(
      "form",
      { method: "dialog" },
      heading,
      content,
      h("div", { class: "dialog-buttons" }, buttons),
    );
    const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, form);
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Prompts for confirmation and resolves to the result. `content` is a string or elements. */
export async function confirmAction(title, content, action, isDangerous = false) {
  const buttons = [
    h("button", { value: "yes", class: isDangerous ? "danger" : "primary" }, action),
    h("button", { value: "", formnovalidate: true }, "Cancel"),
  ];
  return (
    (await openDialog(
      title,
      typeof content === "string" ? h("p", null, content) : content,
      buttons,
    )) === "yes"
  );
}

/** Cancels all dialogs, and removes all notifications. */
export function closeOverlays() {
  for (const dialog of document.querySelectorAll("dialog")) {
    dialog.close("");
    dialog.remove();
  }
  fill(document.getElementById("notices"));
}

/**
 * Shows a notification. Errors stay until they are dismissed; other kinds disappear on their own.
 * `topic`, such as a key, is what the notification is about. It replaces earlier ones on that topic.
 */
export function notify(text, kind = "info", topic = null) {
  if (topic !== null) dismissNotices(topic);
  const close = h(
    "button",
    { class: "plain", "aria-label": "Dismiss notification", onclick: () => notice.remove() },
    "×",
  );
  const attributes = { class: `notice ${kind}`, "data-topic": topic };
  const notice = h("div", attributes, h("span", null, text), close);
  document.getElementById("notices").append(notice);
  if (kind !== "error") setTimeout(() => notice.remove(), 5000);
}

/** Reports a failed change to a key or folder. It is named, because the error outlasts its pane. */
export function notifyFailure(key, text) {
  notify([h("strong", { class: "key mono" }, displayKey(key)), text], "error", key);
}

/** Removes the notifications on a topic. */
export function dismissNotices(topic) {
  for (const notice of document.querySelectorAll(".notice")) {
    if (notice.dataset.topic === topic) notice.remove();
  }
}

/**
 * Creates a menu button. `items()` is called each time the menu opens and returns `[label, action]`
 * pairs.
 */
export function menuButton(label, items) {
  const list = h("div", { class: "menu", popover: "auto" });
  const button = h(
    "button",
    { class: "opens-menu", "aria-haspopup": "true", "aria-expanded": "false" },
    label,
  );
  const choose = (action) => () => {
    list.hidePopover();
    button.focus();
    action();
  };
  button.popoverTargetElement = list;
  list.addEventListener("beforetoggle", (event) => {
    const isOpening = event.newState === "open";
    button.setAttribute("aria-expanded", String(isOpening));
    if (isOpening) {
      fill(
        list,
        items().map(([text, action]) =>
          h("button", { type: "button", onclick: choose(action) }, text),
        ),
      );
    }
  });
  list.addEventListener("toggle", () => {
    const bounds = button.getBoundingClientRect();
    list.style.top = `${Math.min(bounds.bottom + 4, innerHeight - list.offsetHeight - 8)}px`;
    list.style.left = `${Math.max(8, Math.min(bounds.left, innerWidth - list.offsetWidth - 8))}px`;
    list.querySelector("button")?.focus();
  });
  list.addEventListener("keydown", (event) => {
    const step = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
    if (!step) return;
    document.activeElement[step]?.focus();
    event.preventDefault();
  });
  return h("span", { class: "menu-holder" }, button, list);
}
