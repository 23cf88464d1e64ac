// The header of the detail pane: the path of a key or folder, and its actions.

import { h } from "../../util/dom.js";
import { ancestorsOf } from "./tree-model.js";
import { routeTo, nameOf, parentOf, displayKey } from "../../util/keys.js";

/** Renders the header: breadcrumb links to the ancestors, the name, and the action buttons. */
export function header(key, isFolder, actions) {
  const isFolderKey = !isFolder && key.endsWith("/"); // a key with the same name as its folder
  const ancestors = ancestorsOf(key).concat(isFolderKey ? key : []).filter(Boolean);
  const links = ancestors.map((folder) => h("a", { href: folderRoute(folder) }, displayKey(nameOf(folder))));
  const name = isFolderKey ? "(no name)" : key === "" ? "All keys" : displayKey(nameOf(key));
  const back = folderRoute(isFolder || isFolderKey ? key : parentOf(key));
  return h(
    "header",
    null,
    h("a", { class: "back", href: back }, "‹ Keys"),
    h("h1", { class: "path", title: displayKey(key) }, links, h("span", null, name)),
    h("div", { class: "actions" }, actions),
  );
}

/** Returns the route to a folder, with an optional `new` or `details` parameter. */
export function folderRoute(folder, ...parameters) {
  const route = routeTo("keys", folder);
  return parameters.length === 0 ? route : `${route}${route.includes("?") ? "&" : "?"}${parameters.join("&")}`;
}

/**
 * Returns the route to a key, with an optional `history` parameter. A key that ends in a slash also
 * gets `value`, which distinguishes it from the folder of the same name.
 */
export function keyRoute(key, ...parameters) {
  return folderRoute(key, ...(key.endsWith("/") ? ["value"] : []), ...parameters);
}
