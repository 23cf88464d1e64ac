// Small graphs of the last minutes. All graphs of a timeline show the values of the same moment: the latest, or the one
// below the pointer or selected with the arrow keys.

import { h, svg } from "../../util/dom.js";
import { formatTime } from "../../util/format.js";

const SECONDS = 300;
/** A new timeline begins with this width, and grows. */
const SECONDS_MIN = 60;
const WIDTH = 300;
const HEIGHT = 30;
/** Between points that are further apart there is no line. */
const GAP_SECONDS = 12;

/** The measurements of the last minutes, and the graphs that show them. */
export class Timeline {
  constructor() {
    this.points = []; // `{ time, values }`: in seconds, and a Map of numbers by label
    this.graphs = new Set();
    this.moment = null; // a point, or null for the latest
    this.tip = h("div", { class: "graph-tip", hidden: true, "aria-hidden": "true" });
  }

  /** Adds the point of a moment, and forgets old ones. */
  add(point) {
    this.points.push(point);
    while (this.points[0].time < point.time - SECONDS) this.points.shift();
    if (this.moment && !this.points.includes(this.moment)) this.moment = null;
    for (const graph of this.graphs) graph.draw();
  }

  /** The seconds that the graphs show. */
  get width() {
    return Math.max(this.points.at(-1).time - this.points[0].time, SECONDS_MIN);
  }

  /** Shows the values of a point in all graphs, or the latest ones for `null`. */
  select(point) {
    if (this.moment === point) return;
    this.moment = point;
    for (const graph of this.graphs) graph.showMoment();
  }

  /** The point whose values are shown. */
  get shown() {
    return this.moment ?? this.points.at(-1) ?? null;
  }
}

/**
 * Creates a graph of the values with a label. `format` makes text of a number, `scaleMin` is the smallest number that may
 * fill the height, `levelOf` may return `warning` or `bad` for a number. Returns the `picture`, and the `output` with
 * the value as text.
 */
export function createGraph(timeline, { label, format, scaleMin = 0, levelOf = () => "" }) {
  const area = svg("path", { class: "area" });
  const line = svg("path", { class: "line" });
  const mark = svg("path", { class: "mark" });
  const picture = svg(
    "svg",
    {
      class: "graph",
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      preserveAspectRatio: "none",
      tabindex: "0",
      role: "slider",
      "aria-label": `${label}, by time`,
      "aria-valuemin": -SECONDS,
      "aria-valuemax": 0,
      onpointermove: (event) => point(event),
      onpointerdown: (event) => point(event),
      onpointerleave: (event) => event.pointerType !== "touch" && leave(),
      onblur: () => leave(),
      onkeydown: (event) => move(event),
    },
    area, line, mark,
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
      // A lone value is a dot: a line without length and with round ends.
      const corners = run.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L");
      linePath += `M${corners}${run.length === 1 ? "h0" : ""}`;
      areaPath += `M${run[0][0].toFixed(1)} ${HEIGHT}L${corners}V${HEIGHT}Z`;
      run = [];
    };
    let before = null;
    for (const point of points) {
      const value = valueAt(point);
      if (value === null || point.time - before > GAP_SECONDS) endRun();
      if (value !== null) run.push([xOf(point.time), HEIGHT - 1 - (value / top) * (HEIGHT - 3)]);
      before = point.time;
    }
    endRun();
    line.setAttribute("d", linePath);
    area.setAttribute("d", areaPath);
    showMoment();
  }

  function showMoment() {
    const { shown, moment } = timeline;
    const value = valueAt(shown);
    output.textContent = value === null ? "–" : format(value);
    output.className = `reading ${value === null ? "none" : levelOf(value)}`;
    mark.setAttribute("d", moment ? `M${xOf(moment.time).toFixed(1)} 0V${HEIGHT}` : "");
    const age = shown ? Math.round(timeline.points.at(-1).time - shown.time) : 0;
    picture.setAttribute("aria-valuenow", -age);
    picture.setAttribute("aria-valuetext", `${value === null ? "none" : output.textContent}${moment ? `, ${age} seconds ago` : ""}`);
  }

  function select(moment) {
    timeline.select(moment);
    const { tip } = timeline;
    tip.hidden = !moment;
    if (!moment) return;
    tip.textContent = `${output.textContent} at ${formatTime(new Date(moment.time * 1000))}`;
    const box = picture.getBoundingClientRect();
    const x = box.left + (xOf(moment.time) / WIDTH) * box.width;
    tip.style.left = `${Math.min(Math.max(x - tip.offsetWidth / 2, 4), innerWidth - tip.offsetWidth - 4)}px`;
    tip.style.top = `${box.top - tip.offsetHeight - 4}px`;
  }

  function point(event) {
    const points = timeline.points.filter((point) => valueAt(point) !== null);
    if (points.length === 0) return;
    const box = picture.getBoundingClientRect();
    const time = timeline.points.at(-1).time - (1 - (event.clientX - box.left) / box.width) * timeline.width;
    const distance = (point) => Math.abs(point.time - time);
    select(points.reduce((best, point) => (distance(point) < distance(best) ? point : best)));
  }

  function leave() {
    select(null);
  }

  function move(event) {
    const { points, shown } = timeline;
    const steps = { ArrowLeft: -1, ArrowRight: 1, PageUp: 10, PageDown: -10, Home: -Infinity, End: Infinity };
    if (event.key === "Escape") leave();
    else if (event.key in steps && points.length > 0) {
      const index = Math.min(Math.max(points.indexOf(shown) + steps[event.key], 0), points.length - 1);
      select(points[index]);
      event.preventDefault();
    }
  }

  const graph = { draw, showMoment };
  timeline.graphs.add(graph);
  if (timeline.points.length > 0) draw();
  else showMoment();
  return { picture, output };
}
