// The header of the detail pane: the path of a key or folder, and its actions.

import { h } from "../../util/dom.js";
import { ancestorsOf, displayKey, nameOf, parentOf } from "../../util/keys.js";
import { folderRoute } from "../../util/routes.js";

/** The ID of the heading. */
export const TITLE_ID = "detail-title";

/** Renders the header: breadcrumb links to the ancestors, the name, and the action buttons. */
export function header(key, isFolder, actions) {
  const isFolderKey = !isFolder && key.endsWith("/"); // a key with the same name as its folder
  const ancestors = ancestorsOf(key)
    .concat(isFolderKey ? key : [])
    .filter(Boolean);
  const links = ancestors.map((folder) =>
    h("a", { href: folderRoute(folder) }, displayKey(nameOf(folder))),
  );
  const name = isFolderKey ? "(no name)" : key === "" ? "All keys" : displayKey(nameOf(key));
  const back = folderRoute(isFolder || isFolderKey ? key : parentOf(key));
  return h(
    "header",
    null,
    h("a", { class: "back", href: back }, "‹ Keys"),
    h("h1", { id: TITLE_ID, class: "path", title: displayKey(key) }, links, h("span", null, name)),
    h("div", { class: "actions" }, actions),
  );
}

/** Renders the tabs below the header. Each is `[label, route, isCurrent]`. */
export function tabs(label, ...items) {
  const tab = ([text, route, isCurrent]) =>
    h("a", { href: route, "aria-current": isCurrent && "true" }, text);
  return h("nav", { class: "tabs", "aria-label": label }, items.map(tab));
}
