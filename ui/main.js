// Starts the page: shows the view that the address names, signs users in, and tells whether the member answers.
//
// A view is a module with `show(element, address)`. It fills the element, and returns `{ update(address), close() }`:
// `update` is called when the address changes within the view, `close` before another view is shown.

import { onReachable, onSignInNeeded } from "./api/client.js";
import * as cluster from "./views/cluster/index.js";
import { fill, h, openDialog } from "./util/dom.js";
import { formatTime } from "./util/format.js";
import * as keys from "./views/keys/index.js";
import { addressOf, normalKey, shownKey } from "./util/keys.js";
import { askForUser, showAccount } from "./components/sign-in.js";
import * as watch from "./views/watch/index.js";

const VIEWS = { keys, watch, cluster };
const TITLES = { keys: "Keys", watch: "Watch", cluster: "Cluster" };

const SHORTCUTS = [
  ["/", "Search or filter"],
  ["Arrow keys", "Move through the tree, or through the time of a graph"],
  ["?", "Show this list"],
];

const main = document.getElementById("main");
let current = null;

/** Parses an address like `#/keys/app/x` or `#/keys?key=plain`: the view, the key, and the other parameters. */
function parseAddress(hash) {
  const [path, query] = hash.replace(/^#/, "").split(/\?(.*)/s);
  const [, view, rest] = path.match(/^\/([a-z]*)(.*)$/s) ?? [];
  const parameters = new Map((query ?? "").split("&").filter(Boolean).map((pair) => pair.split(/=(.*)/s)));
  const key = normalKey(parameters.get("key") ?? rest ?? "");
  parameters.delete("key");
  return { view: Object.hasOwn(VIEWS, view) ? view : "keys", key, parameters };
}

function navigate() {
  const address = parseAddress(location.hash);
  showPlace(address);
  if (current?.name === address.view) {
    current.view.update(address);
    return;
  }
  const isFirst = !current;
  current?.view.close();
  fill(main);
  main.className = address.view;
  current = { name: address.view, view: VIEWS[address.view].show(main, address) };
  // Else the focus would stay on the link to the view, and screen readers would not notice the change.
  if (!isFirst && !main.contains(document.activeElement)) main.focus({ preventScroll: true });
}

/** Shows in the title and the links where the user is. Keys and Watch keep the key when the user goes from one to the other. */
function showPlace({ view, key }) {
  const place = view !== "cluster" && key !== "" && key !== "/" ? `${shownKey(key)} · ` : "";
  document.title = `${place}${TITLES[view]} · Callboard`;
  for (const link of document.querySelectorAll("nav a")) {
    if (link.dataset.view !== "cluster" && view !== "cluster") link.href = addressOf(link.dataset.view, key);
    if (link.dataset.view === view) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
}

let silentSince = null;

function showReachable(isReachable) {
  silentSince = isReachable ? null : (silentSince ?? new Date());
  const text = isReachable ? "" : `${location.host} has not answered since ${formatTime(silentSince)}. Trying again…`;
  const element = document.getElementById("connection");
  if (element.textContent !== text) element.textContent = text;
}

function showHelp() {
  const list = h("dl", { class: "shortcuts" }, SHORTCUTS.map(([keys, text]) => [h("dt", null, h("kbd", null, keys)), h("dd", null, text)]));
  openDialog("Keyboard", list, [h("button", { value: "", class: "primary" }, "Close")]);
}

function handleKey(event) {
  const isTyping = event.target.closest("input, textarea, select, dialog, [contenteditable]");
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return;
  if (event.key === "?") showHelp();
  else if (event.key === "/") main.querySelector("input[type=search]")?.focus();
  else return;
  event.preventDefault();
}

onSignInNeeded(askForUser);
onReachable(showReachable);
showAccount();
document.getElementById("help").addEventListener("click", showHelp);
document.getElementById("skip").addEventListener("click", (event) => {
  event.preventDefault(); // `#main` is no address of a view
  main.focus();
});
addEventListener("keydown", handleKey);
addEventListener("hashchange", navigate);
addEventListener("signedin", () => {
  current.view.close();
  current = null;
  navigate();
});
navigate();
