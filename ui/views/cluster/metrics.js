// Parses the Prometheus text format that a member serves at `/metrics`.

const LINE = /^[\w:]+(?:\{(.*)\})?\s+(\S+)/;
const LABEL = /([A-Za-z_]\w*)\s*=\s*"((?:[^"\\]|\\.)*)"/g;
const ESCAPE = /\\(.)/g;

/** One scrape of a member's metrics, or the delta between two scrapes. */
export class Metrics {
  /** Indexes a scrape by metric name. There are thousands of lines, so they are parsed lazily. */
  constructor(text) {
    this.lines = new Map(); // by metric name
    this.parsed = new Map();
    this.earlier = null;
    for (const line of text.split("\n")) {
      const name = /^\w[\w:]*/.exec(line)?.[0];
      if (!name) continue;
      if (this.lines.has(name)) this.lines.get(name).push(line);
      else this.lines.set(name, [line]);
    }
  }

  /** The ID of the member that was scraped. */
  get memberId() {
    return this.samples("etcd_server_id")[0]?.labels.server_id;
  }

  /** Returns whether a metric exists. */
  has(name) {
    return this.lines.has(name);
  }

  /** Returns a metric's samples as `{ labels, id, value }`, where `id` is the raw label string. */
  samples(name) {
    if (!this.parsed.has(name)) {
      const samples = (this.lines.get(name) ?? []).map(parseLine).filter(Boolean);
      const before = new Map(this.earlier?.samples(name).map(({ id, value }) => [id, value]));
      for (const sample of samples) sample.value -= before.get(sample.id) ?? 0;
      this.parsed.set(name, samples);
    }
    return this.parsed.get(name);
  }

  /** Returns the sum of the samples that match the labels in `selector`, or `null` if none do. */
  value(name, selector = {}) {
    const found = this.find(name, selector);
    return found.length === 0 ? null : found.reduce((sum, sample) => sum + sample.value, 0);
  }

  /** Returns a `Map` from each value of a label to the sum of its samples, in scrape order. */
  byLabel(name, label) {
    const sums = new Map();
    for (const { labels, value } of this.samples(name)) {
      if (label in labels) sums.set(labels[label], (sums.get(labels[label]) ?? 0) + value);
    }
    return sums;
  }

  /** Returns the samples that match all labels in `selector`. */
  find(name, selector = {}) {
    const wanted = Object.entries(selector);
    const samples = this.samples(name);
    return wanted.length === 0
      ? samples
      : samples.filter(({ labels }) => wanted.every(([label, value]) => labels[label] === value));
  }

  /**
   * Estimates a quantile of a histogram, or returns `null` if it has no observations. Like
   * Prometheus, it interpolates linearly within a bucket.
   */
  quantile(name, quantile, selector = {}) {
    const counts = new Map();
    for (const { labels, value } of this.find(`${name}_bucket`, selector)) {
      const bound = parseNumber(labels.le);
      if (bound !== null) counts.set(bound, (counts.get(bound) ?? 0) + value);
    }
    const buckets = [...counts].sort(([a], [b]) => a - b);
    const total = buckets.at(-1)?.[1] ?? 0;
    if (total <= 0) return null;
    const rank = quantile * total;
    let [lower, below] = [0, 0];
    for (const [bound, count] of buckets) {
      if (count >= rank) {
        // The last bucket has no upper bound to interpolate to.
        if (bound === Infinity) return lower;
        return count > below ? lower + ((bound - lower) * (rank - below)) / (count - below) : bound;
      }
      [lower, below] = [bound, count];
    }
    return lower;
  }

  /** Returns the mean of a histogram's observations, or `null` if there are none. */
  mean(name, selector = {}) {
    const count = this.value(`${name}_count`, selector);
    return count > 0 ? this.value(`${name}_sum`, selector) / count : null;
  }

  /** Returns the delta since the scrape `earlier`, or `null` if that is of another process. */
  since(earlier) {
    if (this.memberId !== earlier.memberId) return null;
    const start = "process_start_time_seconds";
    if (this.value(start) !== earlier.value(start)) return null;
    const delta = new Metrics("");
    delta.lines = this.lines;
    delta.earlier = earlier;
    return delta;
  }
}

/** Parses `name{label="value",…} number`. Returns `null` if the line is invalid. */
function parseLine(line) {
  const [, id = "", number] = LINE.exec(line) ?? [];
  const value = parseNumber(number);
  return value === null ? null : { labels: parseLabels(id), id, value };
}

function parseLabels(text) {
  const labels = {};
  for (const [, name, value] of text.matchAll(LABEL)) {
    labels[name] = value.replace(ESCAPE, (_, character) => (character === "n" ? "\n" : character));
  }
  return labels;
}

/** Parses a number in Go's notation. Returns `null` if it is invalid. */
function parseNumber(text) {
  if (text === undefined) return null;
  const infinity = /^([+-]?)Inf$/i.exec(text);
  if (infinity) return infinity[1] === "-" ? -Infinity : Infinity;
  const number = Number(text);
  return text === "" || Number.isNaN(number) ? null : number;
}
