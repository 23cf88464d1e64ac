// The Keys view: a tree of folders and keys next to a pane for the selected item.

import { writeAccess } from "../../api/permissions.js";
import { whyNotWritable } from "../../components/widgets.js";
import { fill, h } from "../../util/dom.js";
import { parentOf } from "../../util/keys.js";
import { folderRoute, keyRoute } from "../../util/routes.js";
import { FolderPane } from "./folder-pane.js";
import { KeyPane } from "./key-pane.js";
import { watchChanges } from "./live-updates.js";
import { NewKeyPane } from "./new-key-pane.js";
import { Search } from "./search.js";
import { Folder, KeyTree } from "./tree-model.js";
import { TreeView } from "./tree-view.js";

/** Renders the view into `element`. */
export function show(element, route) {
  const tree = new KeyTree(() => view.drawSoon());
  const view = new TreeView(tree);
  const detail = h("section", {
    class: "keys-detail",
    "aria-label": "Selected key",
    tabindex: "-1",
  });
  const search = new Search({
    folder: () => (selected.isFolder ? selected.key : parentOf(selected.key)),
    onToggle(isActive) {
      const isBack = view.element.hidden && !isActive;
      view.element.hidden = isActive;
      if (isBack && view.active) view.scrollTo(view.active, true);
    },
  });
  const newKey = h("a", { class: "button", role: "link", "aria-disabled": "true" }, "New key");
  const details = h("a", { class: "button narrow-only" }, "Folder");
  const bar = h("div", { class: "keys-bar" }, search.element, newKey, details);
  fill(
    element,
    h(
      "section",
      { class: "keys-list", "aria-label": "All keys" },
      // On a narrow screen, the heading of the details is hidden with them.
      h("div", { class: "narrow-only visually-hidden", role: "heading", "aria-level": 1 }, "Keys"),
      bar,
      view.element,
      search.results,
    ),
    detail,
  );

  let selected = null;
  let pane = null;
  let isFirstLoad = true;

  async function update({ key, parameters }) {
    const isFolder = (key === "" || key.endsWith("/")) && !parameters.has("value");
    const name = `${key} ${isFolder} ${[...parameters.keys()]}`;
    if (selected?.name === name) return;
    selected = { key, isFolder, name };
    pane?.close();
    if (!isFolder) pane = new KeyPane(detail, key, parameters.has("history"));
    else if (parameters.has("new")) pane = new NewKeyPane(detail, key);
    else pane = new FolderPane(detail, key, tree, parameters.has("history"));
    element.classList.toggle("shows-detail", !isFolder || parameters.size > 0);
    detail.scrollTop = 0;
    // On a narrow screen the list is now hidden, so move the focus to the pane.
    if (bar.offsetParent === null && !detail.contains(document.activeElement)) detail.focus();
    live?.moved();
    const folder = isFolder ? key : parentOf(key);
    linkNewKey();
    details.href = folderRoute(folder, "details");
    search.select(selectedRoute());
    await started;
    await reveal();
  }

  /** Points "New key" to the selected folder, or disables it if the user cannot write there. */
  async function linkNewKey() {
    const access = await writeAccess();
    const folder = selected.isFolder ? selected.key : parentOf(selected.key);
    const isPermitted = access.allowsAnyIn(folder);
    if (isPermitted) newKey.href = folderRoute(folder, "new");
    else newKey.removeAttribute("href");
    newKey.ariaDisabled = isPermitted ? null : "true";
    newKey.title = isPermitted ? "Create a key in the selected folder" : whyNotWritable();
  }

  function selectedRoute() {
    return selected.isFolder ? folderRoute(selected.key) : keyRoute(selected.key);
  }

  /** Reveals the selected key or folder in the tree. */
  async function reveal() {
    const target = selected;
    const item = await tree.reveal(target.key, target.isFolder);
    if (selected !== target) return;
    target.isMissing = !item;
    view.select(selectedRoute(), item);
    if (target.isFolder && item && !item.isOpen) tree.open(item);
    pane.refresh?.();
  }

  let start;
  const started = new Promise((resolve) => (start = resolve));
  let live = null;
  update(route);
  live = watchChanges({
    watched() {
      let folder = tree.folders.get(selected.key);
      while (folder?.items?.length === 1 && folder.items[0] instanceof Folder) {
        folder = folder.items[0];
      }
      return folder?.key ?? selected.key;
    },
    async refresh() {
      const revision = await tree.refresh((folder) => view.keyInView(folder));
      const folders = tree.root.items?.filter((item) => item instanceof Folder) ?? [];
      // Expand the top-level folder if it is the only one.
      if (isFirstLoad && folders.length === 1) await tree.open(folders[0]);
      isFirstLoad = false;
      start();
      pane.load?.();
      linkNewKey();
      search.refresh();
      return revision;
    },
    async refreshOutside(prefix) {
      await tree.refresh((folder) => view.keyInView(folder), prefix);
      if (selected.key.startsWith(prefix)) pane.refresh?.();
      else pane.load?.();
      if (search.isComplete) search.refresh();
    },
    apply(changes) {
      tree.apply(changes);
      pane.apply(changes);
      search.apply(changes);
      // The selected item may have just been created.
      if (selected.isMissing && changes.some(({ key }) => key.startsWith(selected.key))) reveal();
    },
  });

  return {
    update,
    close() {
      live.close();
      pane.close();
      view.close();
      search.close();
    },
  };
}
