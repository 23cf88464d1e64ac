// Reads what a member returns for `/metrics`: Prometheus' text format.

const LINE = /^[\w:]+(?:\{(.*)\})?\s+(\S+)/;
const LABEL = /([A-Za-z_]\w*)\s*=\s*"((?:[^"\\]|\\.)*)"/g;
const ESCAPE = /\\(.)/g;

/** The metrics of a member at one moment, or how much they have changed between two moments. */
export class Metrics {
  /** Reads the text format. Lines are parsed when their metric is asked for: there are thousands. */
  constructor(text) {
    this.lines = new Map(); // by name
    this.parsed = new Map();
    this.earlier = null;
    for (const line of text.split("\n")) {
      const name = /^\w[\w:]*/.exec(line)?.[0];
      if (!name) continue;
      if (this.lines.has(name)) this.lines.get(name).push(line);
      else this.lines.set(name, [line]);
    }
  }

  /** Whether there is a metric with this name. */
  has(name) {
    return this.lines.has(name);
  }

  /** Returns the samples of a metric as `{ labels, id, value }`, where `id` is the text of all labels. */
  samples(name) {
    if (!this.parsed.has(name)) {
      const samples = (this.lines.get(name) ?? []).map(parseLine).filter(Boolean);
      const before = new Map(this.earlier?.samples(name).map(({ id, value }) => [id, value]));
      for (const sample of samples) sample.value -= before.get(sample.id) ?? 0;
      this.parsed.set(name, samples);
    }
    return this.parsed.get(name);
  }

  /** Returns a value, or `null` if there is none. If it is divided by labels, returns the sum of those with `only`. */
  value(name, only = {}) {
    const found = this.find(name, only);
    return found.length === 0 ? null : found.reduce((sum, sample) => sum + sample.value, 0);
  }

  /** Returns the sum for each value of a label, as a `Map` in the order of the member. */
  byLabel(name, label) {
    const sums = new Map();
    for (const { labels, value } of this.samples(name)) {
      if (label in labels) sums.set(labels[label], (sums.get(labels[label]) ?? 0) + value);
    }
    return sums;
  }

  /** Returns the samples that have all labels of `only`. */
  find(name, only = {}) {
    const wanted = Object.entries(only);
    const samples = this.samples(name);
    return wanted.length === 0 ? samples : samples.filter(({ labels }) => wanted.every(([label, value]) => labels[label] === value));
  }

  /**
   * Returns the value below which `quantile` of a histogram's observations are, or `null` if there are none. Like
   * Prometheus, it takes the observations of a bucket as evenly spread.
   */
  quantile(name, quantile, only = {}) {
    const counts = new Map();
    for (const { labels, value } of this.find(`${name}_bucket`, only)) {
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
        // The observations of the last bucket have no upper bound.
        if (bound === Infinity) return lower;
        return count > below ? lower + ((bound - lower) * (rank - below)) / (count - below) : bound;
      }
      [lower, below] = [bound, count];
    }
    return lower;
  }

  /** Returns the mean of a histogram's observations, or `null` if there are none. */
  mean(name, only = {}) {
    const count = this.value(`${name}_count`, only);
    return count > 0 ? this.value(`${name}_sum`, only) / count : null;
  }

  /** Returns how much each value has grown since `earlier`, or `null` if the member has restarted since then. */
  since(earlier) {
    const start = "process_start_time_seconds";
    if (this.value(start) !== earlier.value(start)) return null;
    const changes = new Metrics("");
    changes.lines = this.lines;
    changes.earlier = earlier;
    return changes;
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

/** Parses a number in Go's notation. Returns `null` if it is none. */
function parseNumber(text) {
  if (text === undefined) return null;
  const infinity = /^([+-]?)Inf$/i.exec(text);
  if (infinity) return infinity[1] === "-" ? -Infinity : Infinity;
  const number = Number(text);
  return text === "" || Number.isNaN(number) ? null : number;
}
