// Says what a change does to a deployment that is on trial, or that it brings back a failed one.

import { listTrials } from "../../api/trials.js";
import { confirmAction } from "../../components/widgets.js";
import { h } from "../../util/dom.js";
import { displayText } from "../../util/keys.js";

/** A member that takes longer would not take the change either. */
const LOOKUP_MILLISECONDS = 3000;

/**
 * Resolves to the warnings about a change to a key or to all keys of a folder. If the trials cannot be
 * listed, there are none, and the change itself reports the problem.
 *
 * @param {string} key
 * @param {{ isFolder?: boolean, restored?: number, precedesWrite?: boolean }} change `restored` is the
 *   revision of the version that it restores.
 * @returns {Promise<HTMLElement[]>}
 */
export async function trialWarnings(key, { isFolder = false, restored, precedesWrite } = {}) {
  const signal = AbortSignal.timeout(LOOKUP_MILLISECONDS);
  const options = { endedAfter: restored, signal, precedesWrite };
  const trials = await listTrials(key, isFolder, options).catch(() => null);
  if (!trials) return [];
  const [subject, object] = isFolder
    ? ["Keys in this folder are", "them"]
    : ["This key is", "the key"];
  const effect = trials.releasesKeys
    ? `This change takes ${object} out of the trial, and is not reverted. Unless it matches what ` +
      "the deployment has written, the deployment fails, and its other keys are reverted."
    : "Unless this change matches what the deployment has written, the deployment fails, and " +
      "none of its keys is reverted.";
  const texts = trials.open.map(({ revision, user }) => {
    const author = user ? ` by ${displayText(user)}` : "";
    return `${subject} on trial in the deployment of revision ${revision}${author}.`;
  });
  const undone = restored && trials.failed.get(restored);
  const failure = `This value is from a failed deployment, which revision ${undone} has undone.`;
  return [undone && failure, texts.length > 0 && [...texts, effect].join(" ")]
    .filter(Boolean)
    .map((text) => h("p", { class: "warning" }, text));
}

/**
 * Resolves to whether a write that has no dialog of its own may proceed. Prompts if the key is on trial.
 *
 * @param {string} key
 * @param {string} action The label of the button.
 * @returns {Promise<boolean>}
 */
export async function confirmIfOnTrial(key, action) {
  const warnings = await trialWarnings(key, { precedesWrite: true });
  if (warnings.length === 0) return true;
  return confirmAction("Change a key that is on trial?", warnings, `${action} anyway`, true);
}
