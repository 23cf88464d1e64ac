// Renders changes as a list of expandable rows. Rows are created only as the user scrolls to them.

import { formatError } from "../../api/errors.js";
import { readKey } from "../../api/kv.js";
import { renderDiff } from "../../components/diff.js";
import { inspect, renderValue } from "../../components/value.js";
import { fill, h, update } from "../../util/dom.js";
import { formatTime } from "../../util/format.js";
import { routeTo } from "../../util/routes.js";

const PAGE_ROWS = 60;

/**
 * Creates the change list.
 *
 * `changes()` returns the changes, oldest first, and `matches()` returns a predicate that filters
 * them. `hold()` is called when the user expands a change and `hold(true)` when the user scrolls
 * down; the rows must then stay in place. `release()` is called when the user scrolls back to the
 * top. `emptyText()` explains an empty list.
 */
export function createChangeList({ changes, matches, hold, release, emptyText }) {
  const rows = new Map(); // maps each change to its element
  let limit = PAGE_ROWS;
  const list = h("ol", { class: "watch-changes" });
  const empty = h("p", { class: "empty muted" });
  const element = h(
    "div",
    { class: "watch-list", tabindex: "0", role: "region", "aria-label": "Changes", onscroll },
    list,
    empty,
  );

  function matching(limit) {
    const [all, isMatch] = [changes(), matches()];
    const result = [];
    for (let index = all.length - 1; index >= 0 && result.length < limit; index--) {
      if (isMatch(all[index])) result.push(all[index]);
    }
    return result;
  }

  function draw() {
    const wanted = matching(limit);
    const kept = new Set(wanted);
    for (const [change, row] of rows) {
      if (kept.has(change)) continue;
      row.remove();
      rows.delete(change);
    }
    let next = list.firstChild;
    for (const change of wanted) {
      const row = rows.get(change);
      if (row) {
        next = row.nextSibling;
      } else {
        const created = createRow(change, hold);
        rows.set(change, created);
        list.insertBefore(created, next);
      }
      showTime(rows.get(change), change);
    }
    empty.hidden = wanted.length > 0;
    if (wanted.length === 0) update(empty, emptyText());
  }

  function showTime(row, { time }) {
    const cell = row.querySelector("time");
    if (!time || cell.hasChildNodes()) return;
    cell.textContent = formatTime(time);
    if (cell.textContent.includes(" ")) list.classList.add("has-dates");
  }

  function onscroll() {
    if (element.scrollTop > 0) hold(true);
    else release();
    if (
      element.scrollTop + element.clientHeight * 2 > element.scrollHeight &&
      rows.size === limit
    ) {
      limit += PAGE_ROWS;
      draw();
    }
  }

  function showNewest() {
    limit = PAGE_ROWS;
    element.scrollTop = 0;
    draw();
  }

  return { element, draw, showNewest, matching };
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
  const button = h("button", {
    class: "plain toggle",
    "aria-expanded": "false",
    "aria-label": `Details for revision ${revision}, ${keyText}`,
  });
  const line = h(
    "div",
    {
      class: "watch-line",
      onclick: (event) => !event.target.closest("a") && getSelection().isCollapsed && toggle(),
    },
    button,
    h("time"),
    h("span", { class: "revision", title: "Revision" }, revision),
    h("span", { class: `kind ${kind}` }, kind),
    h("a", { class: "key mono", href: routeTo("keys", key) }, keyText),
    h("span", { class: "content mono" }, summary),
  );
  return h("li", { class: "watch-change" }, line, details);
}

/** Renders the full value and its diff against the previous version. */
async function showDetails(element, change) {
  fill(element, h("p", { class: "muted" }, "Loading…"));
  try {
    const isDeleted = change.type === "delete";
    const [now, before] = await Promise.all([
      isDeleted ? null : valueAt(change.key, change.revision),
      change.isNew ? null : valueAt(change.key, change.revision - 1),
    ]);
    const section = (title, content) => [h("h2", null, title), content];
    fill(
      element,
      now?.bytes && before?.bytes && section("Diff", renderDiff(before.bytes, now.bytes)),
      now && section("Value", valueElement(now)),
      before &&
        !(now?.bytes && before.bytes) &&
        section(isDeleted ? "Deleted value" : "Previous value", valueElement(before)),
    );
  } catch (error) {
    fill(element, h("p", { class: "error" }, formatError("Failed to load the value", error)));
  }
}

/** Reads a key at a revision. Returns its `bytes`, or the `reason` why they are unavailable. */
async function valueAt(key, rev) {
  try {
    return (await readKey(key, { rev })) ?? { reason: "The key did not exist." };
  } catch (error) {
    if (error.status === 410) return { reason: "This revision has been compacted." };
    throw error;
  }
}

function valueElement({ bytes, reason }) {
  if (reason || bytes.length === 0) {
    return h("p", { class: "muted" }, reason ?? "The value is empty.");
  }
  const { text, format } = inspect(bytes);
  return renderValue(bytes, text, format);
}
