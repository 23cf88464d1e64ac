// Creates and finds elements. Text always becomes text nodes, so keys and values are never parsed as HTML.

/**
 * Creates an element: `h("button", { class: "primary", onclick: save }, "Save")`. Functions become event listeners;
 * `true` sets an attribute without a value; `false`, `null` and `undefined` leave it out.
 */
export function h(tag, attributes, ...children) {
  const element = document.createElement(tag);
  setAttributes(element, attributes);
  element.append(...present(children));
  return element;
}

/** Creates an SVG element, like `h`. */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  setAttributes(element, attributes);
  element.append(...present(children));
  return element;
}

/** Creates a button. `kind` is a class: `primary`, `danger` or `plain`. */
export function button(label, onclick, kind) {
  return h("button", { type: "button", class: kind, onclick }, label);
}

/** Replaces the content of an element. */
export function fill(element, ...children) {
  element.replaceChildren(...present(children));
  return element;
}

/**
 * Makes the content of an element equal to `children`, and changes only what differs: focus, selected text and opened
 * details stay. Event listeners stay those of the first content, so they must read from the page what they need.
 */
export function update(element, ...children) {
  const wanted = present(children).map((child) => (child instanceof Node ? child : document.createTextNode(child)));
  for (const [index, child] of wanted.entries()) {
    const old = element.childNodes[index];
    if (!old) element.append(child);
    else if (old.nodeName !== child.nodeName) old.replaceWith(child);
    else if (child.nodeType === Node.TEXT_NODE) {
      if (old.data !== child.data) old.data = child.data;
    } else {
      for (const { name } of [...old.attributes]) {
        if (!child.hasAttribute(name) && name !== "open") old.removeAttribute(name);
      }
      for (const { name, value } of child.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      update(old, ...child.childNodes);
    }
  }
  while (element.childNodes.length > wanted.length) element.lastChild.remove();
}

function setAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if (name === "value" || name === "checked") element[name] = value;
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
}

function present(children) {
  return children.flat(Infinity).filter((child) => child != null && child !== false);
}

/**
 * Creates a table; the first cell of each row names it. On narrow screens rows become blocks, so the roles are told.
 * `titleId` is the id of its heading.
 */
export function blockTable(titleId, headings, rows) {
  const row = ([name, ...cells]) =>
    h("tr", { role: "row" }, h("th", { role: "rowheader" }, name), cells.map((cell, index) => h("td", { role: "cell", "data-label": headings[index + 1] }, cell)));
  const head = h("tr", { role: "row" }, headings.map((heading) => h("th", { role: "columnheader" }, heading)));
  return h("table", { class: "block-table", role: "table", "aria-labelledby": titleId }, h("thead", { role: "rowgroup" }, head), h("tbody", { role: "rowgroup" }, rows.map(row)));
}

/**
 * Opens a modal dialog and returns a promise of its result: the value of the button that closed it, or `""` if it was
 * cancelled. `content` is an element or a list of them; the buttons are in a form, so Enter presses the first one.
 */
export function openDialog(title, content, buttons) {
  return new Promise((resolve) => {
    const heading = h("h2", { id: "dialog-title" }, title);
    const form = h("form", { method: "dialog" }, heading, content, h("div", { class: "dialog-buttons" }, buttons));
    const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, form);
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Asks a question; `content` is a text or elements. Resolves to whether the action was confirmed. */
export async function confirmAction(title, content, action, isDangerous = false) {
  const buttons = [
    h("button", { value: "yes", class: isDangerous ? "danger" : "primary" }, action),
    h("button", { value: "", formnovalidate: true }, "Cancel"),
  ];
  return (await openDialog(title, typeof content === "string" ? h("p", null, content) : content, buttons)) === "yes";
}

/** Shows a message at the top of the page, which goes away by itself unless it is an error. */
export function notify(text, kind = "info") {
  const close = h("button", { class: "plain", "aria-label": "Close this message", onclick: () => notice.remove() }, "×");
  const notice = h("div", { class: `notice ${kind}` }, h("span", null, text), close);
  document.getElementById("notices").append(notice);
  if (kind !== "error") setTimeout(() => notice.remove(), 5000);
}

/** Returns a button that opens a menu of buttons. `items` are `[label, action]`; it is called when the menu opens. */
export function menuButton(label, items) {
  const list = h("div", { class: "menu", popover: "auto" });
  const button = h("button", { class: "opens-menu", "aria-haspopup": "true", "aria-expanded": "false" }, label);
  const choose = (action) => () => {
    list.hidePopover();
    button.focus();
    action();
  };
  button.popoverTargetElement = list;
  list.addEventListener("beforetoggle", (event) => {
    const isOpening = event.newState === "open";
    button.setAttribute("aria-expanded", String(isOpening));
    if (isOpening) fill(list, items().map(([text, action]) => h("button", { type: "button", onclick: choose(action) }, text)));
  });
  list.addEventListener("toggle", () => {
    const place = button.getBoundingClientRect();
    list.style.top = `${Math.min(place.bottom + 4, innerHeight - list.offsetHeight - 8)}px`;
    list.style.left = `${Math.max(8, Math.min(place.left, innerWidth - list.offsetWidth - 8))}px`;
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
