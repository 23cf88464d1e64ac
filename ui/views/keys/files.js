// Downloads values as files, and uploads files as values.

import { formatError } from "../../api/errors.js";
import { readKey, writeKey } from "../../api/kv.js";
import { currentSession } from "../../api/session.js";
import { confirmAction, dismissNotices, notify } from "../../components/widgets.js";
import { h } from "../../util/dom.js";
import { formatCount, formatSize } from "../../util/format.js";
import { displayBytes, displayKey, keyToBytes, nameOf, textToKey } from "../../util/keys.js";
import { confirmIfOnTrial, trialWarnings } from "./trial-warnings.js";

/** Downloads bytes as a file named after their key. */
export function download(key, bytes) {
  const url = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  const name = displayBytes(keyToBytes(nameOf(key))).replace(/[\\/:*?"<>|]/g, "_") || "value";
  const link = h("a", { href: url, download: name });
  document.body.append(link);
  link.click();
  link.remove();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

/** Opens the file picker. Resolves to an empty array if the user cancels or the session ends. */
export function chooseFiles(allowsMultiple = false) {
  const { signal } = currentSession();
  return new Promise((resolve) => {
    const input = h("input", {
      type: "file",
      multiple: allowsMultiple,
      onchange: () => resolve(signal.aborted ? [] : Array.from(input.files)),
      oncancel: () => resolve([]),
    });
    input.click();
  });
}

/** Prompts for files and stores each one in `folder` under its file name. */
export async function uploadFiles(folder) {
  const files = await chooseFiles(true);
  let stored = 0;
  for (const file of files) {
    const key = folder + textToKey(file.name);
    try {
      if (!(await upload(key, file))) continue;
      dismissNotices(key);
      stored++;
    } catch (error) {
      notify(formatError(`Failed to upload ${file.name}`, error), "error", key);
    }
  }
  if (stored > 0) notify(`${formatCount(stored, "file")} uploaded.`);
}

/** Stores a file as a new key or, after confirmation, over an existing one. */
async function upload(key, file) {
  const read = () => readKey(key, { isHead: true });
  // A trial may have deleted the key.
  if ((await trialWarnings(key, { precedesWrite: true })).length > 0) {
    const current = await read();
    if (current) return replaceWithFile(key, file, current);
    if (!(await confirmIfOnTrial(key, "Upload"))) return false;
  }
  return (await writeKey(key, file, null)) ?? replaceWithFile(key, file, await read());
}

/** Replaces a value with a file, after confirmation, if the key is still the version `current`. */
export async function replaceWithFile(key, file, current) {
  const text =
    `The value of ${displayKey(key)} (${formatSize(current?.size ?? 0)}) ` +
    `will be replaced with ${file.name} (${formatSize(file.size)}).`;
  const content = [h("p", null, text), await trialWarnings(key)];
  if (!(await confirmAction("Replace the value?", content, "Replace"))) return false;
  const written = await writeKey(key, file, current ? current.revision : null, current?.lease);
  if (!written) throw new Error("the key has changed in the meantime. Review it and try again");
  return true;
}
