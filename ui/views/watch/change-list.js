// Draws changes as a list of rows that open. However many changes there are, only as many rows exist as were scrolled to.

import { fill, h, update } from "../../util/dom.js";
import { formatTime } from "../../util/format.js";
import { shownDifference } from "../../components/diff.js";
import { inspect, shownValue } from "../../components/value.js";
import { readKey } from "../../api/kv.js";
import { addressOf } from "../../util/keys.js";

const ROWS = 60;

/**
 * Creates the list. `changes()` returns the changes, the oldest first; `matches()` a function that selects some. `hold()`
 * is called when the user looks at a change, `hold(true)` when the user scrolls down: the rows must not move then.
 * `release()` is called when the user has scrolled up again. `emptyText()` says why there are no rows, and
 * `loadTimes(revisions)` gets the times of revisions.
 */
export function createChangeList({ changes, matches, hold, release, emptyText, loadTimes }) {
  const rows = new Map(); // elements by change
  let limit = ROWS;
  const list = h("ol", { class: "watch-changes" });
  const empty = h("p", { class: "empty muted" });
  const element = h("div", { class: "watch-list", tabindex: "0", role: "region", "aria-label": "Changes", onscroll }, list, empty);

  function found(limit) {
    const [all, isWanted] = [changes(), matches()];
    const result = [];
    for (let index = all.length - 1; index >= 0 && result.length < limit; index--) {
      if (isWanted(all[index])) result.push(all[index]);
    }
    return result;
  }

  function draw() {
    const wanted = found(limit);
    const kept = new Set(wanted);
    for (const [change, row] of rows) {
      if (kept.has(change)) continue;
      row.remove();
      rows.delete(change);
    }
    let next = list.firstChild;
    for (const change of wanted) {
      const row = rows.get(change);
      if (row) next = row.nextSibling;
      else {
        const created = createRow(change, hold);
        showTime(created, change);
        rows.set(change, created);
        list.insertBefore(created, next);
      }
    }
    empty.hidden = wanted.length > 0;
    if (wanted.length === 0) update(empty, emptyText());
    findTimes(wanted);
  }

  function showTime(row, { time }) {
    const text = time ? formatTime(time) : "";
    row.querySelector("time").textContent = text;
    if (text.includes(" ")) list.classList.add("has-dates");
  }

  let isFinding = false;
  async function findTimes(wanted) {
    const unknown = wanted.filter(({ time }) => time === null);
    if (unknown.length === 0 || isFinding) return;
    isFinding = true;
    const times = await loadTimes([...new Set(unknown.map(({ revision }) => revision))]).catch(() => new Map());
    isFinding = false;
    for (const change of unknown) {
      change.time = times.get(change.revision); // undefined: unknown for good
      const row = rows.get(change);
      if (row) showTime(row, change);
    }
    findTimes([...rows.keys()]);
  }

  function onscroll() {
    if (element.scrollTop > 0) hold(true);
    else release();
    if (element.scrollTop + element.clientHeight * 2 > element.scrollHeight && rows.size === limit) {
      limit += ROWS;
      draw();
    }
  }

  function showNewest() {
    limit = ROWS;
    element.scrollTop = 0;
    draw();
  }

  return { element, draw, showNewest, found };
}

function createRow(change, hold) {
  const details = h("div", { class: "watch-details", hidden: true });
  const toggle = () => {
    const isOpen = details.hidden;
    details.hidden = !isOpen;
    button.setAttribute("aria-expanded", isOpen);
    if (isOpen) {
      hold();
      if (!details.hasChildNodes()) showDetails(details, change);
    }
  };
  const { type, key, keyText, revision, summary, isNew } = change;
  const kind = type === "delete" ? "delete" : isNew ? "create" : "put";
  const button = h("button", { class: "plain toggle", "aria-expanded": "false", "aria-label": `Details of revision ${revision}, ${keyText}` });
  const line = h(
    "div",
    { class: "watch-line", onclick: (event) => !event.target.closest("a") && getSelection().isCollapsed && toggle() },
    button,
    h("time"),
    h("span", { class: "revision", title: "Revision" }, revision),
    h("span", { class: `kind ${kind}` }, kind),
    h("a", { class: "key mono", href: addressOf("keys", key) }, keyText),
    h("span", { class: "content mono" }, summary),
  );
  return h("li", { class: "watch-change" }, line, details);
}

/** Shows the whole value, and what has changed against the version before. */
async function showDetails(element, change) {
  fill(element, h("p", { class: "muted" }, "Loading…"));
  try {
    const isDeleted = change.type === "delete";
    const [now, before] = await Promise.all([isDeleted ? null : valueAt(change.key, change.revision), change.isNew ? null : valueAt(change.key, change.revision - 1)]);
    const part = (title, content) => [h("h2", null, title), content];
    fill(
      element,
      now?.bytes && before?.bytes && part("Difference", shownDifference(before.bytes, now.bytes)),
      now && part("Value", valueElement(now)),
      before && !(now?.bytes && before.bytes) && part(isDeleted ? "Deleted value" : "Value before", valueElement(before)),
    );
  } catch (error) {
    fill(element, h("p", { class: "error" }, `The value cannot be shown: ${error.message}`));
  }
}

/** Reads the value of a key as it was at a revision: its `bytes`, or the `reason` why there are none. */
async function valueAt(key, rev) {
  try {
    return (await readKey(key, { rev })) ?? { reason: "The key did not exist." };
  } catch (error) {
    if (error.status === 410) return { reason: "It is no longer in the history." };
    throw error;
  }
}

function valueElement({ bytes, reason }) {
  if (reason || bytes.length === 0) return h("p", { class: "muted" }, reason ?? "It is empty.");
  const { text, format } = inspect(bytes);
  return shownValue(bytes, text, format);
}
