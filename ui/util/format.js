// Formats numbers, sizes and times for display.

/** Formats a number with thousands separators: `12,345`. */
export function formatNumber(number) {
  return Number(number).toLocaleString("en");
}

/** Formats a count with its noun: `1 key`, `2 keys`. */
export function formatCount(number, noun) {
  return `${formatNumber(number)} ${noun}${Number(number) === 1 ? "" : "s"}`;
}

/** Formats a byte count: `512 B`, `1.5 MiB`. */
export function formatSize(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) {
    bytes /= 1024;
    unit++;
  }
  return `${unit === 0 || bytes >= 100 ? Math.round(bytes) : bytes.toFixed(1)} ${units[unit]}`;
}

/**
 * Formats a duration given in seconds, using its two largest units: `45 s`, `2 min 5 s`, `3 d 4 h`.
 * Durations under a second appear as `250 ms` or `80 µs`.
 */
export function formatDuration(seconds) {
  if (seconds < 0.001) return `${Math.round(seconds * 1e6)} µs`;
  if (seconds < 1) return `${(seconds * 1000).toFixed(seconds < 0.01 ? 1 : 0)} ms`;
  const units = [
    ["d", 86400],
    ["h", 3600],
    ["min", 60],
    ["s", 1],
  ];
  let rest = Math.round(seconds);
  const parts = [];
  for (const [name, length] of units) {
    const count = Math.floor(rest / length);
    rest -= count * length;
    if (count > 0) parts.push(`${count} ${name}`);
    else if (parts.length > 0) break;
  }
  return parts.slice(0, 2).join(" ");
}

/** Formats a `Date` as local time: `14:03:09`. Includes the date unless it is today. */
export function formatTime(date) {
  const pad = (number) => String(number).padStart(2, "0");
  const time = [date.getHours(), date.getMinutes(), date.getSeconds()].map(pad).join(":");
  const day = (date) =>
    [date.getFullYear(), date.getMonth() + 1, date.getDate()].map(pad).join("-");
  return day(date) === day(new Date()) ? time : `${day(date)} ${time}`;
}

/** Formats a per-second rate: `0.5/s`, `12/s`, `1,234/s`. */
export function formatRate(perSecond) {
  const digits = perSecond > 0 && perSecond < 9.95 ? 1 : 0;
  return `${perSecond.toLocaleString("en", { maximumFractionDigits: digits })}/s`;
}

/** Formats a fraction as a percentage: `45%`, `0.3%`. */
export function formatPercent(fraction) {
  const percent = fraction * 100;
  return `${percent.toLocaleString("en", { maximumFractionDigits: percent < 9.95 ? 1 : 0 })}%`;
}
