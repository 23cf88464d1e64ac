// The History tab: the changes to a key or a folder, with their users and differences.

import { readChanges } from "../../api/changes.js";
import { formatError } from "../../api/errors.js";
import { readKey, writeKey } from "../../api/kv.js";
import { writeAccess } from "../../api/permissions.js";
import { listTrials } from "../../api/trials.js";
import { renderDiff } from "../../components/diff.js";
import { confirmAction, enable, notify, notifyFailure } from "../../components/widgets.js";
import { button, fill, h, update } from "../../util/dom.js";
import { formatSize, formatTime } from "../../util/format.js";
import { displayKey, displayText } from "../../util/keys.js";
import { download } from "./files.js";
import { trialWarnings } from "./trial-warnings.js";

const PAGE_CHANGES = 20;

function kindOf({ before, after }) {
  if (!after) return "deleted";
  return !before && after.version === 1 ? "created" : "modified";
}

/** Returns the text below the oldest change. */
function endMessage({ isTracked, compactRevision }, oldest, isFolder) {
  if (isTracked) {
    if (isFolder) return "No earlier versions are kept. Keys with a lease or TTL are left out.";
    const isCut = oldest && kindOf(oldest) !== "created";
    return isCut ? "No earlier versions are kept." : "No earlier changes.";
  }
  if (compactRevision === 0) return "No earlier changes.";
  return [
    `Changes up to revision ${compactRevision} have been compacted. `,
    h("code", null, "callboard track PREFIX"),
    " keeps future changes, and records their users.",
  ];
}

/** Warns if only one of two versions expires. `checkbox` chooses to keep the current lease. */
function describeExpiry(earlier, current, checkbox) {
  if (Boolean(earlier.lease) === Boolean(current?.lease)) return null;
  const warning = (text) => h("p", { class: "warning" }, text);
  if (earlier.lease) return warning("The key had a lease or TTL then, but will not expire.");
  return [
    warning("The key has a lease or TTL now, but was permanent then, and will be again."),
    h("label", { class: "choice" }, checkbox, "Keep the lease or TTL instead"),
  ];
}

/** Renders the history of a key or folder into `element`. */
export class KeyHistory {
  constructor(key, isFolder = false) {
    this.key = key;
    this.isFolder = isFolder;
    this.rejections = [];
    this.changedNotice = h("p", { role: "status" });
    this.list = h("ol", { class: "changes", "aria-label": "Changes" });
    this.footer = h("p", { class: "muted", role: "status" });
    this.element = h("div", null, this.changedNotice, this.list, this.footer);
    this.restart();
  }

  /** Reloads the list, starting with the newest change. */
  restart() {
    this.shown = { oldest: null, keys: new Set(), newestRevision: 0, changedRevision: 0 };
    fill(this.changedNotice);
    fill(this.list);
    this.showMore();
  }

  /** Reports a change that the list lacks. The list is not updated until the user refreshes it. */
  showChangedNotice(revision = Infinity) {
    const { shown } = this;
    shown.changedRevision = Math.max(shown.changedRevision, revision);
    if (shown.changedRevision <= shown.newestRevision) {
      fill(this.changedNotice);
    } else if (!this.changedNotice.hasChildNodes()) {
      fill(
        this.changedNotice,
        `The ${this.isFolder ? "folder" : "key"} has changed. `,
        button("Refresh", () => this.restart()),
      );
    }
  }

  /** Marks the versions that watchers reject. `rejections` are `{ name, first, revision }`. */
  markRejected(rejections) {
    this.rejections = rejections;
    for (const mark of this.list.querySelectorAll(".rejection")) {
      const marked = Number(mark.dataset.revision);
      const found = rejections.filter(
        ({ first, revision }) => (first ?? revision) <= marked && marked <= revision,
      );
      const names = found.map(({ name }) => displayText(name)).join(", ");
      mark.hidden = !names;
      update(mark, names && `rejected by ${names}`);
    }
  }

  async showMore() {
    const { shown } = this;
    fill(this.footer, "Loading…");
    try {
      const page = await readChanges(this.key, this.isFolder, PAGE_CHANGES, shown.oldest);
      const oldest = page.changes.at(-1);
      const trials =
        oldest && (await listTrials(this.key, this.isFolder, { endedAfter: oldest.revision - 1 }));
      if (shown !== this.shown) return;
      for (const change of page.changes) {
        this.list.append(this.item(change, !shown.keys.has(change.key), trials));
        if (!shown.oldest) this.list.querySelector("details").open = true;
        shown.keys.add(change.key);
        shown.oldest = change;
        shown.newestRevision ||= change.revision;
      }
      this.markRejected(this.rejections);
      this.showChangedNotice(shown.changedRevision);
      fill(
        this.footer,
        page.hasMore
          ? button("Show earlier changes", () => this.showMore())
          : endMessage(page, shown.oldest, this.isFolder),
      );
    } catch (error) {
      if (shown === this.shown) {
        fill(this.footer, formatError("Failed to load the history", error));
      }
    }
  }

  /** Renders a change. `isNewest` says that it is the last one to its key. */
  item(change, isNewest, { reverts, failed }) {
    const content = h("div", { class: "change" });
    const { key, revision, time, user, after } = change;
    const kind = kindOf(change);
    const summary = h(
      "summary",
      null,
      time && h("span", { class: "time" }, formatTime(time)),
      user && h("span", { class: "user" }, displayText(user)),
      h("span", { class: `kind ${kind}` }, kind),
      this.isFolder && h("span", { class: "name" }, displayKey(key.slice(this.key.length) || key)),
      h(
        "span",
        { class: "muted" },
        `revision ${revision}`,
        after && ` · ${formatSize(after.bytes.length)}`,
      ),
      reverts.has(revision) && h("span", { class: "warning" }, "automatic revert"),
      failed.has(revision) && h("span", { class: "bad" }, "failed deployment"),
      h("span", { class: "rejection bad", "data-revision": revision }),
    );
    const details = h(
      "details",
      {
        ontoggle: () =>
          details.open && !content.hasChildNodes() && this.showChange(change, isNewest, content),
      },
      summary,
      content,
    );
    return h("li", null, details);
  }

  /** Renders the diff of a change, with buttons to restore or download its values. */
  async showChange(change, isNewest, content) {
    const { key, before, after } = change;
    const isUnknown = before === undefined && kindOf(change) !== "created";
    fill(
      content,
      isUnknown && h("p", { class: "muted" }, "The previous value was not kept."),
      (before || after) && renderDiff(before?.bytes ?? null, after?.bytes ?? null),
    );
    const isPermitted = (await writeAccess()).allowsKey(key);
    const restoreButton = (label, version) => {
      const element = button(label, () => this.restore(key, version));
      enable(element, true, isPermitted);
      return element;
    };
    const buttons = [
      after && !isNewest && restoreButton("Restore…", after),
      before && restoreButton("Restore previous value…", before),
      after && button("Download", () => download(key, after.bytes)),
    ];
    content.append(h("div", { class: "buttons" }, buttons));
  }

  /** Restores a previous value after the user confirms the diff. */
  async restore(key, earlier) {
    try {
      const current = await readKey(key);
      const difference = renderDiff(current && current.bytes, earlier.bytes);
      const keepsLease = h("input", { type: "checkbox", checked: Boolean(earlier.lease) });
      const title = `Restore the value from revision ${earlier.revision}?`;
      const warnings = await trialWarnings(key, { restored: earlier.revision });
      const content = [warnings, describeExpiry(earlier, current, keepsLease), difference];
      if (!(await confirmAction(title, content, "Restore"))) return;
      const lease = keepsLease.checked ? current?.lease : null;
      const written = await writeKey(key, earlier.bytes, current ? current.revision : null, lease);
      if (!written) {
        const text = "Restore failed: another client modified the key. Review it and try again.";
        notifyFailure(key, text);
      } else {
        notify(`Restored as revision ${written.revision}.`, "info", key);
      }
      this.restart();
    } catch (error) {
      notifyFailure(key, formatError("Restore failed", error));
    }
  }
}
