// Classifies the errors of requests, and words them with the user's next step.

/**
 * @typedef {object} RequestError
 * @property {string} message
 * @property {number} [status] The HTTP status, or 0 if the member was not reached.
 * @property {boolean} [isWrite] Whether the request would have changed keys.
 */

const SEE_CLUSTER = "The Cluster view shows the cause and the remedy.";

/**
 * The next step for each error, by its message.
 *
 * @type {[RegExp, string][]}
 */
const NEXT_STEPS = [
  [/too many requests/i, `The member is overloaded, so try again in a moment. ${SEE_CLUSTER}`],
  [/permission denied/, "Ask an administrator for a role with this permission."],
  [/space exceeded/, `The cluster is out of space. ${SEE_CLUSTER}`],
  [/too large/, "Use a smaller value, or ask an administrator to raise the limit."],
  [/no leader|unhealthy cluster/, `Try again when the cluster has a quorum. ${SEE_CLUSTER}`],
  [/timed out|leader changed|server stopped/, "Try again in a moment."],
  [/corrupt cluster/, SEE_CLUSTER],
  [
    /not supported for learner/,
    "Open the dashboard of a voting member, to which the Cluster view links.",
  ],
  [/lease not found/, "The key's lease has expired. Review the key and try again."],
  [/has been compacted/, "Choose a later revision."],
  [/unreachable/, "Try again when it is back."],
];

/**
 * Returns whether a request may succeed if it is repeated unchanged.
 *
 * @param {RequestError} error
 */
export function isTemporary({ status = 0 }) {
  return status < 400 || status === 429 || status >= 500;
}

/**
 * Returns whether a write may have been applied although its request has failed.
 *
 * @param {RequestError} error
 */
export function isOutcomeUnknown({ isWrite = false, status, message }) {
  return isWrite && (status === 0 || /timed out|deadline|server stopped/.test(message));
}

/**
 * Formats an error for display, with the failed action and the next step: "Delete failed: …".
 *
 * @param {string} action
 * @param {RequestError} error
 */
export function formatError(action, error) {
  const cause = error.message.replace(/^etcdserver: (mvcc: )?|\.$/g, "");
  const step = isOutcomeUnknown(error)
    ? "The change may still have been made, so check before you repeat it."
    : NEXT_STEPS.find(([pattern]) => pattern.test(cause))?.[1];
  return `${action}: ${cause}.${step ? ` ${step}` : ""}`;
}
