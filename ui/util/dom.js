// Creates and updates DOM elements. Strings always become text nodes, so keys and values are never
// parsed as HTML.

/**
 * Creates an element: `h("button", { class: "primary", onclick: save }, "Save")`. A function
 * attribute becomes an event listener, `true` sets a boolean attribute, and `false`, `null` and
 * `undefined` omit the attribute.
 */
export function h(tag, attributes, ...children) {
  const element = document.createElement(tag);
  setAttributes(element, attributes);
  element.append(...flattenChildren(children));
  return element;
}

/** Creates an SVG element, like `h`. */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  setAttributes(element, attributes);
  element.append(...flattenChildren(children));
  return element;
}

/** Creates a button. `kind` is its CSS class: `primary`, `danger` or `plain`. */
export function button(label, onclick, kind) {
  return h("button", { type: "button", class: kind, onclick }, label);
}

/** Replaces the content of an element. */
export function fill(element, ...children) {
  element.replaceChildren(...flattenChildren(children));
  return element;
}

/**
 * Patches the content of an element to match `children`, changing only what differs, so that focus,
 * text selection and open `<details>` are preserved. Existing nodes keep their original event
 * listeners, which must therefore read their inputs from the DOM.
 */
export function update(element, ...children) {
  const nodes = flattenChildren(children).map((child) =>
    child instanceof Node ? child : document.createTextNode(child),
  );
  for (const [index, child] of nodes.entries()) {
    const old = element.childNodes[index];
    if (!old) {
      element.append(child);
    } else if (old.nodeName !== child.nodeName) {
      old.replaceWith(child);
    } else if (child.nodeType === Node.TEXT_NODE) {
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
  while (element.childNodes.length > nodes.length) element.lastChild.remove();
}

function setAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if (name === "value" || name === "checked") element[name] = value;
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
}

function flattenChildren(children) {
  return children.flat(Infinity).filter((child) => child != null && child !== false);
}
