// The view "Keys": a tree of folders and keys beside the selected one.

import { fill, h } from "../../util/dom.js";
import { FolderPane } from "./folder-pane.js";
import { Folder, KeyTree } from "./tree-model.js";
import { addressOfFolder, addressOfKey } from "./header.js";
import { followChanges } from "./live-updates.js";
import { NewKeyPane } from "./new-key-pane.js";
import { Search } from "./search.js";
import { parentOf } from "../../util/keys.js";
import { TreeView } from "./tree-view.js";
import { KeyPane } from "./key-pane.js";

/** Shows the view. */
export function show(element, address) {
  const tree = new KeyTree(() => view.drawSoon());
  const view = new TreeView(tree);
  const detail = h("section", { class: "keys-detail", "aria-label": "Selected key", tabindex: "-1" });
  const search = new Search({
    folder: () => (selected.isFolder ? selected.key : parentOf(selected.key)),
    onToggle(isActive) {
      const isBack = view.element.hidden && !isActive;
      view.element.hidden = isActive;
      if (isBack && view.active) view.scrollTo(view.active, true);
    },
  });
  const newKey = h("a", { class: "button", title: "Create a key in the selected folder" }, "New key");
  const details = h("a", { class: "button narrow-only" }, "Folder");
  const bar = h("div", { class: "keys-bar" }, search.element, newKey, details);
  fill(element, h("section", { class: "keys-list", "aria-label": "All keys" }, bar, view.element, search.results), detail);

  let selected = null;
  let pane = null;
  let isStart = true;

  async function update({ key, parameters }) {
    const isFolder = (key === "" || key.endsWith("/")) && !parameters.has("value");
    const name = `${key} ${isFolder} ${[...parameters.keys()]}`;
    if (selected?.name === name) return;
    selected = { key, isFolder, name };
    pane?.close();
    if (!isFolder) pane = new KeyPane(detail, key, parameters.has("history"));
    else if (parameters.has("new")) pane = new NewKeyPane(detail, key);
    else pane = new FolderPane(detail, key, tree);
    element.classList.toggle("shows-detail", !isFolder || parameters.size > 0);
    detail.scrollTop = 0;
    if (bar.offsetParent === null && !detail.contains(document.activeElement)) detail.focus(); // the list is hidden
    live?.moved();
    const folder = isFolder ? key : parentOf(key);
    newKey.href = addressOfFolder(folder, "new");
    details.href = addressOfFolder(folder, "details");
    search.select(addressOfSelected());
    await started;
    await reveal();
  }

  function addressOfSelected() {
    return selected.isFolder ? addressOfFolder(selected.key) : addressOfKey(selected.key);
  }

  /** Shows the selected key or folder in the tree. */
  async function reveal() {
    const here = selected;
    const item = await tree.reveal(here.key, here.isFolder);
    if (selected !== here) return;
    here.isMissing = !item;
    view.select(addressOfSelected(), item);
    if (here.isFolder && item && !item.isOpen) tree.open(item);
    pane.refresh?.();
  }

  let start;
  const started = new Promise((resolve) => (start = resolve));
  let live = null;
  update(address);
  live = followChanges({
    watched() {
      let folder = tree.folders.get(selected.key);
      while (folder?.items?.length === 1 && folder.items[0] instanceof Folder) folder = folder.items[0];
      return folder?.key ?? selected.key;
    },
    async refresh() {
      const revision = await tree.refresh((folder) => view.keyInView(folder));
      const folders = tree.top.items?.filter((item) => item instanceof Folder) ?? [];
      if (isStart && folders.length === 1) await tree.open(folders[0]); // one folder is no choice
      isStart = false;
      start();
      pane.load?.();
      return tree.top.error?.status === 401 ? null : revision; // after a sign-in, the view is shown again
    },
    apply(changes) {
      tree.apply(changes);
      pane.apply(changes);
      if (selected.isMissing && changes.some(({ key }) => key.startsWith(selected.key))) reveal(); // it is there now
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

