// Sparklines of the last few minutes. All graphs on a timeline show their values for the same point
// in time: the latest one, or the one selected with the pointer or the arrow keys.

import { h, svg } from "../../util/dom.js";
import { formatTime } from "../../util/format.js";

const WINDOW_SECONDS_MAX = 300;
/** The initial time span of a timeline. It grows to `WINDOW_SECONDS_MAX`. */
const WINDOW_SECONDS_MIN = 60;
const WIDTH = 300;
const HEIGHT = 30;
/** Points further apart than this are not connected by a line. */
const GAP_SECONDS = 12;

/** Holds recent measurements and the graphs that display them. */
export class Timeline {
  constructor() {
    this.points = []; // `{ time, values }`: seconds, and a Map from label to number
    this.graphs = new Set();
    this.selected = null; // a point, or null to follow the latest
    this.tip = h("div", { class: "graph-tip", hidden: true, "aria-hidden": "true" });
  }

  /** Adds a point and drops those that have left the time window. */
  add(point) {
    this.points.push(point);
    while (this.points[0].time < point.time - WINDOW_SECONDS_MAX) this.points.shift();
    if (this.selected && !this.points.includes(this.selected)) this.selected = null;
    for (const graph of this.graphs) graph.draw();
  }

  /** The time span of the graphs, in seconds. */
  get width() {
    return Math.max(this.points.at(-1).time - this.points[0].time, WINDOW_SECONDS_MIN);
  }

  /** Selects a point in all graphs. `null` selects the latest. */
  select(point) {
    if (this.selected === point) return;
    this.selected = point;
    for (const graph of this.graphs) graph.showSelected();
  }

  /** The point whose values are displayed. */
  get shown() {
    return this.selected ?? this.points.at(-1) ?? null;
  }
}

/**
 * Creates a graph of the series named `label`. `format` converts a value to text, `scaleMin` is the
 * minimum range of the y-axis, and `levelOf` may classify a value as `warning` or `bad`. Returns
 * the `chart` and an `output` element that shows the value as text.
 */
export function createGraph(timeline, { label, format, scaleMin = 0, levelOf = () => "" }) {
  const area = svg("path", { class: "area" });
  const line = svg("path", { class: "line" });
  const mark = svg("path", { class: "mark" });
  const chart = svg(
    "svg",
    {
      class: "graph",
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      preserveAspectRatio: "none",
      tabindex: "0",
      role: "slider",
      "aria-label": `${label} over time`,
      "aria-valuemin": -WINDOW_SECONDS_MAX,
      "aria-valuemax": 0,
      onpointermove: (event) => selectAtPointer(event),
      onpointerdown: (event) => selectAtPointer(event),
      onpointerleave: (event) => event.pointerType !== "touch" && leave(),
      onblur: () => leave(),
      onkeydown: (event) => move(event),
    },
    area,
    line,
    mark,
  );
  const output = h("span", { class: "reading" });

  const valueAt = (point) => point?.values.get(label) ?? null;
  const xOf = (time) => WIDTH - ((timeline.points.at(-1).time - time) / timeline.width) * WIDTH;

  function draw() {
    const { points } = timeline;
    const top = Math.max(scaleMin, ...points.map((point) => valueAt(point) ?? 0)) || 1;
    let [linePath, areaPath, run] = ["", "", []];
    const endRun = () => {
      if (run.length === 0) return;
      // An isolated value is drawn as a dot: a zero-length line with round caps.
      const vertices = run.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L");
      linePath += `M${vertices}${run.length === 1 ? "h0" : ""}`;
      areaPath += `M${run[0][0].toFixed(1)} ${HEIGHT}L${vertices}V${HEIGHT}Z`;
      run = [];
    };
    let previousTime = null;
    for (const point of points) {
      const value = valueAt(point);
      if (value === null || point.time - previousTime > GAP_SECONDS) endRun();
      if (value !== null) run.push([xOf(point.time), HEIGHT - 1 - (value / top) * (HEIGHT - 3)]);
      previousTime = point.time;
    }
    endRun();
    line.setAttribute("d", linePath);
    area.setAttribute("d", areaPath);
    showSelected();
  }

  function showSelected() {
    const { shown, selected } = timeline;
    const value = valueAt(shown);
    output.textContent = value === null ? "–" : format(value);
    output.className = `reading ${value === null ? "none" : levelOf(value)}`;
    mark.setAttribute("d", selected ? `M${xOf(selected.time).toFixed(1)} 0V${HEIGHT}` : "");
    const age = shown ? Math.round(timeline.points.at(-1).time - shown.time) : 0;
    chart.setAttribute("aria-valuenow", -age);
    chart.setAttribute(
      "aria-valuetext",
      `${value === null ? "no data" : output.textContent}${selected ? `, ${age} seconds ago` : ""}`,
    );
  }

  function select(selected) {
    timeline.select(selected);
    const { tip } = timeline;
    tip.hidden = !selected;
    if (!selected) return;
    tip.textContent = `${output.textContent} at ${formatTime(new Date(selected.time * 1000))}`;
    const box = chart.getBoundingClientRect();
    const x = box.left + (xOf(selected.time) / WIDTH) * box.width;
    const left = Math.min(Math.max(x - tip.offsetWidth / 2, 4), innerWidth - tip.offsetWidth - 4);
    tip.style.left = `${left}px`;
    tip.style.top = `${box.top - tip.offsetHeight - 4}px`;
  }

  function selectAtPointer(event) {
    const points = timeline.points.filter((point) => valueAt(point) !== null);
    if (points.length === 0) return;
    const box = chart.getBoundingClientRect();
    const time =
      timeline.points.at(-1).time - (1 - (event.clientX - box.left) / box.width) * timeline.width;
    const distance = (point) => Math.abs(point.time - time);
    select(points.reduce((best, point) => (distance(point) < distance(best) ? point : best)));
  }

  function leave() {
    select(null);
  }

  function move(event) {
    const { points, shown } = timeline;
    const steps = {
      ArrowLeft: -1,
      ArrowRight: 1,
      PageUp: 10,
      PageDown: -10,
      Home: -Infinity,
      End: Infinity,
    };
    if (event.key === "Escape") {
      leave();
    } else if (event.key in steps && points.length > 0) {
      const index = Math.min(
        Math.max(points.indexOf(shown) + steps[event.key], 0),
        points.length - 1,
      );
      select(points[index]);
      event.preventDefault();
    }
  }

  const graph = { draw, showSelected };
  timeline.graphs.add(graph);
  if (timeline.points.length > 0) draw();
  else showSelected();
  return { chart, output };
}
