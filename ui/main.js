// The dashboard's entry point: routes URLs to views, prompts for sign-in, and reports connection
// problems.
//
// A view is a module that exports `show(element, route)`, which renders into the element and
// returns `{ update(route), close() }`. `update` is called when the route changes within the view,
// and `close` before another view is shown. A view lasts for at most one session, so it never deals
// with signing in.

import { currentSession } from "./api/session.js";
import { onConnectionChange } from "./api/transport.js";
import { guardAddress } from "./components/address.js";
import { monitorHealth, otherMembers } from "./components/health.js";
import { promptSignIn, showAccount, signedOutPage } from "./components/sign-in.js";
import { closeOverlays, openDialog } from "./components/widgets.js";
import { button, fill, h, update } from "./util/dom.js";
import { formatTime } from "./util/format.js";
import { displayKey, normalizeKey } from "./util/keys.js";
import { dashboardUrl, routeTo } from "./util/routes.js";
import * as cluster from "./views/cluster/index.js";
import * as keys from "./views/keys/index.js";
import * as services from "./views/services/index.js";
import * as watch from "./views/watch/index.js";

const VIEWS = { keys, watch, services, cluster };
const TITLES = { keys: "Keys", watch: "Watch", services: "Services", cluster: "Cluster" };
const START_ROUTES = {
  keys: "#/keys/",
  watch: "#/watch/",
  services: "#/services",
  cluster: "#/cluster",
};
/** The views whose routes name a key. */
const KEY_VIEWS = ["keys", "watch"];
/** The views that show local data while there is no quorum. */
const DATA_VIEWS = ["keys", "services"];

const SHORTCUTS = [
  ["/", "Search or filter"],
  ["Arrow keys", "Navigate the tree, or move along a graph's time axis"],
  ["?", "Show this list"],
];

const main = document.getElementById("main");
const viewLinks = document.querySelectorAll(".top nav a");
let current = null;

/**
 * Parses a URL fragment such as `#/keys/app/x` or `#/keys?key=plain` into the view, the key and the
 * remaining parameters.
 */
function parseRoute(hash) {
  const [path, query] = hash.replace(/^#/, "").split(/\?(.*)/s);
  const [, view, rest] = path.match(/^\/([a-z]*)(.*)$/s) ?? [];
  const parameters = new Map(
    (query ?? "")
      .split("&")
      .filter(Boolean)
      .map((pair) => pair.split(/=(.*)/s)),
  );
  const key = normalizeKey(parameters.get("key") ?? rest ?? "");
  parameters.delete("key");
  return { view: Object.hasOwn(VIEWS, view) ? view : "keys", key, parameters };
}

/** Removes another user's route from the address. Returns whether the address has changed. */
function checkAddress() {
  return guardAddress(START_ROUTES[parseRoute(location.hash).view]);
}

function navigate() {
  checkAddress();
  const route = parseRoute(location.hash);
  showLocation(route);
  drawConnection();
  if (currentSession().prompt) {
    main.className = "";
    fill(main, signedOutPage());
    return;
  }
  if (current?.name === route.view) {
    current.view.update(route);
    return;
  }
  const isFirst = !current;
  current?.view.close();
  fill(main);
  main.className = route.view;
  current = { name: route.view, view: VIEWS[route.view].show(main, route) };
  // Otherwise focus would stay on the navigation link, and screen readers would miss the change.
  if (!isFirst && !main.contains(document.activeElement)) main.focus({ preventScroll: true });
}

function recreateView() {
  current?.view.close();
  current = null;
  navigate();
}

/** Removes everything that an earlier session has put on the page, and starts again. */
function showSession() {
  closeOverlays();
  showAccount();
  for (const link of viewLinks) link.href = START_ROUTES[link.dataset.view];
  recreateView();
  monitorHealth(document.getElementById("health"));
  if (currentSession().prompt) promptSignIn();
}

/**
 * Updates the document title and the navigation links. Switching between the Keys and Watch views
 * preserves the key.
 */
function showLocation({ view, key }) {
  const subject = view === "services" ? key.slice(1) : KEY_VIEWS.includes(view) ? key : "";
  const keyTitle = subject !== "" && subject !== "/" ? `${displayKey(subject)} · ` : "";
  document.title = `${keyTitle}${TITLES[view]} · Callboard`;
  for (const link of viewLinks) {
    if (KEY_VIEWS.includes(link.dataset.view) && KEY_VIEWS.includes(view)) {
      link.href = routeTo(link.dataset.view, key);
    }
    if (link.dataset.view === view) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
}

let connectionProblem = null;
let problemSince = null;

function setConnectionProblem(problem) {
  connectionProblem = problem;
  problemSince = problem && (problemSince ?? new Date());
  drawConnection();
}

/** Shows or clears the banner for a connection problem. */
function drawConnection() {
  const element = document.getElementById("connection");
  if (!connectionProblem) return update(element);
  const remedy =
    connectionProblem.kind === "session"
      ? button("Reload", () => location.reload())
      : linksToOtherMembers();
  update(element, connectionText(connectionProblem), remedy);
}

/** Renders links to the current route in the dashboards of the other members. */
function linksToOtherMembers() {
  const links = otherMembers().flatMap(({ name, urls }) => {
    const href = urls.map((url) => dashboardUrl(url, location.hash)).find(Boolean);
    return href ? h("a", { class: "in-text", href }, name) : [];
  });
  return (
    links.length > 0 && [
      " Open the dashboard of another member: ",
      links.map((link, at) => [at > 0 && ", ", link]),
    ]
  );
}

function connectionText({ kind, detail }) {
  if (kind === "session") return "Your session with the proxy has expired. Reload to sign in. ";
  if (kind === "stalled") {
    return (
      `Waiting for a response from ${location.host}. The member may be overloaded or frozen, ` +
      "or other dashboard windows may be using all of the browser's connections to it."
    );
  }
  const since = formatTime(problemSince);
  return `${location.host} has been unreachable since ${since}${detail ? ` (${detail})` : ""}. Retrying…`;
}

function showHelp() {
  const list = h(
    "dl",
    { class: "shortcuts" },
    SHORTCUTS.map(([keys, text]) => [h("dt", null, h("kbd", null, keys)), h("dd", null, text)]),
  );
  openDialog("Keyboard shortcuts", list, [h("button", { value: "", class: "primary" }, "Close")]);
}

function handleKey(event) {
  const isTyping = event.target.closest("input, textarea, select, dialog, [contenteditable]");
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return;
  if (event.key === "?") showHelp();
  else if (event.key === "/") main.querySelector("input[type=search]")?.focus();
  else return;
  event.preventDefault();
}

onConnectionChange(setConnectionProblem);
document.getElementById("help").addEventListener("click", showHelp);
document.getElementById("skip").addEventListener("click", (event) => {
  event.preventDefault(); // `#main` is not a route
  main.focus();
});
addEventListener("keydown", handleKey);
addEventListener("hashchange", navigate);
// Two entries can have the same address, and then a step between them causes no `hashchange`.
addEventListener("popstate", () => checkAddress() && navigate());
addEventListener("sessionchange", showSession);
addEventListener("quorumchange", () => DATA_VIEWS.includes(current?.name) && recreateView());
showSession();
