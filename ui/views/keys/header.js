// The head of the right side: the path of a key or folder, and what can be done with it.

import { h } from "../../util/dom.js";
import { foldersAbove } from "./tree-model.js";
import { addressOf, nameOf, parentOf, shownKey } from "../../util/keys.js";

/** Returns the head: the folders above as links, the name as the heading, and buttons. */
export function header(key, isFolder, actions) {
  const isOwnKey = !isFolder && key.endsWith("/"); // a key with the same name as its folder
  const above = foldersAbove(key).concat(isOwnKey ? key : []).filter(Boolean);
  const links = above.map((folder) => h("a", { href: addressOfFolder(folder) }, shownKey(nameOf(folder))));
  const name = isOwnKey ? "(no name)" : key === "" ? "All keys" : shownKey(nameOf(key));
  const back = addressOfFolder(isFolder || isOwnKey ? key : parentOf(key));
  return h(
    "header",
    null,
    h("a", { class: "back", href: back }, "‹ Keys"),
    h("h1", { class: "path", title: shownKey(key) }, links, h("span", null, name)),
    h("div", { class: "actions" }, actions),
  );
}

/** Returns the address of a folder, with parameters: `new` or `details`. */
export function addressOfFolder(folder, ...parameters) {
  const address = addressOf("keys", folder);
  return parameters.length === 0 ? address : `${address}${address.includes("?") ? "&" : "?"}${parameters.join("&")}`;
}

/** Returns the address of a key, with the parameter `history` if wanted. One that ends in a slash is told from its folder. */
export function addressOfKey(key, ...parameters) {
  return addressOfFolder(key, ...(key.endsWith("/") ? ["value"] : []), ...parameters);
}
