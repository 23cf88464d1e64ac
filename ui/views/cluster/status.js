// Renders the response of `/cluster`: problems and the commands that fix them, a cluster summary,
// and the members.

import { formatError } from "../../api/errors.js";
import { copyText } from "../../components/clipboard.js";
import { responsiveTable } from "../../components/widgets.js";
import { h, svg, update } from "../../util/dom.js";
import {
  formatCount,
  formatDuration,
  formatNumber,
  formatPercent,
  formatRate,
  formatSize,
  formatTime,
} from "../../util/format.js";
import { dashboardUrl } from "../../util/routes.js";

const SEVERITIES = { error: "Error", warning: "Warning", advice: "Advice" };
const ROLE_LEVELS = {
  leader: "good",
  follower: "good",
  replica: "good",
  learner: "warning",
  unknown: "warning",
  "not started": "warning",
};
/** Warning thresholds: the fraction of the quota in use, and a member's lag in changes. */
const QUOTA_WARNING = 0.8;
const LAG_WARNING = 1000;
/** The lag in seconds from which a replica is behind. */
const REPLICA_LAG_WARNING = 10;
/** The age in seconds from which a backup is overdue. */
const BACKUP_AGE_WARNING = 300;

/** Renders the error that prevented the check for problems. */
export function showUnknownStatus(element, error) {
  const reason =
    error.status === 403
      ? "You do not have permission to view the cluster status."
      : formatError("Failed to load the cluster status", error);
  update(element, h("p", { class: "verdict warning" }, reason));
}

/**
 * Renders the problems, most urgent first. `rejections` is this member's rate of rejections, which
 * can be more recent than the status.
 */
export function showProblems(element, state, rejections) {
  const [advice, urgent] = [true, false].map((isAdvice) =>
    state.problems.filter(({ severity }) => (severity === "advice") === isAdvice),
  );
  update(
    element,
    state.healthy && verdict(state, rejections),
    urgent.map(problemCard),
    state.not_known.map((missing) => h("p", { class: "muted" }, `Unknown: ${missing}`)),
    advice.length > 0 &&
      h("details", null, h("summary", null, `Advice (${advice.length})`), advice.map(problemCard)),
  );
}

function verdict(state, rejections) {
  if (rejections > 0) {
    const text = `This member is overloaded, and rejects requests at ${formatRate(rejections)}.`;
    return h("p", { class: "verdict warning" }, text);
  }
  return state.not_known.length === 0
    ? h("p", { class: "verdict good" }, "The cluster is healthy.")
    : h("p", { class: "verdict" }, "No problems found, but some checks could not run.");
}

function problemCard({ severity, message, explanation, steps }) {
  return h(
    "article",
    { class: `problem is-${severity}` },
    h("h2", null, h("span", { class: "severity" }, SEVERITIES[severity] ?? severity), message),
    explanation && h("p", null, explanation),
    steps.length > 0 && h("ol", { class: "steps" }, steps.map(stepLine)),
  );
}

function stepLine({ on, command }) {
  return h(
    "li",
    null,
    h("code", { class: "command" }, command),
    h("button", { onclick: copyCommand, "aria-label": `Copy command: ${command}` }, "Copy"),
    on.length > 0 && h("span", { class: "muted" }, `on ${on.join(", ")}`),
  );
}

function copyCommand(event) {
  copyText(event.currentTarget.parentElement.querySelector(".command").textContent, "Command");
}

/** Renders the cluster-wide summary. */
export function showSummary(element, state) {
  const fact = (name, value, level) =>
    value != null && h("div", null, h("dt", null, name), h("dd", { class: level }, value));
  const alarms = state.alarms.map(({ member, alarm }) => `${alarm} (${member})`).join(", ");
  update(
    element,
    fact("Revision", formatNumber(state.revision)),
    fact("Leases", state.leases === null ? null : formatNumber(state.leases)),
    fact("Alarms", alarms || "none", alarms && "bad"),
    fact(
      "Authentication",
      state.authentication === null ? null : state.authentication ? "enabled" : "disabled",
    ),
    fact("Last good backup", ...backupAge(state.backup)),
    state.certificates.length > 0 && fact("Certificate", certificates(state.certificates)),
  );
}

/** Returns the text and the level for the age of the backup. */
function backupAge(backup) {
  if (!backup) return ["not configured", "muted"];
  const seconds = backup.age_seconds;
  if (seconds === null) {
    return [backup.uncertain ? "unknown" : "none since the members started", "warning"];
  }
  const age = `${formatDuration(Math.max(1, seconds))} ago`;
  return [backup.uncertain ? `at most ${age}` : age, seconds > BACKUP_AGE_WARNING && "warning"];
}

/** Renders the certificates. The server sorts them by expiry. */
function certificates(list) {
  const line = ({ place, expires, warn_after }) => {
    const seconds = expires - Date.now() / 1000;
    const text =
      seconds > 0
        ? `expires in ${formatDuration(seconds)}`
        : `expired ${formatDuration(-seconds)} ago`;
    const isDue = Date.now() / 1000 > warn_after;
    const level = seconds < 7 * 86400 ? "bad" : isDue ? "warning" : "";
    return [
      h("span", { class: level, title: formatTime(new Date(expires * 1000)) }, text),
      h("span", { class: "muted" }, ` (${place})`),
    ];
  };
  if (list.length === 1) return line(list[0]);
  return h(
    "details",
    null,
    h("summary", null, line(list[0])),
    h(
      "ul",
      null,
      list.slice(1).map((certificate) => h("li", null, line(certificate))),
    ),
  );
}

/** Renders the member table. */
export function showMembers(element, state) {
  const others = state.other_endpoints.map(({ url, error }) => ({
    name: url,
    role: "down",
    endpoints: [{ url, error }],
  }));
  const members = [...state.members, ...others];
  const rows = members.map((member) => memberCells(member, state.member_id));
  const title = h("h2", { id: "members-title" }, formatCount(members.length, "member"));
  update(
    element,
    title,
    responsiveTable("members-title", ["Member", "Role", "Lag", "Size", "Version"], rows),
  );
}

/** Renders a replica's lag in time, and that of another member in changes. */
function lagCell({ behind, replica }) {
  if (replica) {
    const seconds = replica.lag_seconds;
    if (seconds == null) return h("span", { class: "warning" }, "unknown");
    const text = seconds < 10 ? `${seconds.toFixed(1)} s` : formatDuration(seconds);
    return h("span", { class: seconds > REPLICA_LAG_WARNING ? "warning" : "" }, text);
  }
  if (!behind) return behind == null ? "–" : "0";
  return h("span", { class: behind > LAG_WARNING ? "warning" : "" }, formatCount(behind, "change"));
}

function roleName({ role, replica }) {
  if (!replica) return role;
  return role === "learner" ? "replica" : `replica, ${role}`;
}

function memberCells(member, localId) {
  const { id, name, size, quota, version, endpoints } = member;
  const error = endpoints.find((endpoint) => endpoint.error)?.error;
  const role = roleName(member);
  return [
    [
      name || id,
      " ",
      id === localId && h("span", { class: "badge" }, "this member"),
      endpoints.map(endpointLine),
    ],
    [
      h("span", { class: ROLE_LEVELS[role] ?? "bad" }, role),
      error && h("div", { class: "note" }, error),
    ],
    lagCell(member),
    size == null ? "–" : sizeBar(size, quota),
    version ?? "–",
  ];
}

/** Renders an endpoint. Only HTTP and HTTPS URLs become links to that member's dashboard. */
function endpointLine({ url }) {
  const href = dashboardUrl(url, "#/cluster");
  return h("div", { class: "endpoint" }, href ? h("a", { href }, url) : url);
}

function sizeBar(size, quota) {
  if (!(quota > 0)) return formatSize(size);
  const fraction = Math.min(size / quota, 1);
  const bar = svg(
    "svg",
    {
      class: `bar ${fraction > QUOTA_WARNING ? "is-full" : ""}`,
      viewBox: "0 0 100 4",
      preserveAspectRatio: "none",
      "aria-hidden": "true",
    },
    svg("rect", { class: "free", width: 100, height: 4 }),
    svg("rect", { class: "used", width: Math.max(fraction * 100, 1).toFixed(1), height: 4 }),
  );
  return [
    h(
      "div",
      null,
      formatSize(size),
      h("span", { class: "muted" }, ` ${formatPercent(fraction)} of ${formatSize(quota)}`),
    ),
    bar,
  ];
}
