// @ts-check
// Line charts of the whole cluster's load since the page was opened, for up to five minutes.

import { workload } from "./node.js";
import { at, element, missingNotices, patch } from "./page.js";

/** The shortest and the longest time that a chart spans, in seconds. */
const [SPAN_MIN, SPAN_MAX] = [60, 300];

/** Samples that are further apart, as after the tab was in the background, aren't connected. */
const GAP_SECONDS = 15;

/** The size of a chart, and the edges of the area between its axes. */
const [WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM] = [340, 140, 46, 324, 10, 118];

/**
 * @typedef {{ nodes: import("./node.js").Workload[], time: number }} Sample Its time is in seconds.
 * @typedef {(now: Sample, before: Sample) => number} Measure
 */

/** @param {number[]} numbers */
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

/**
 * Returns each node's value of a metric.
 * @param {Sample} sample
 * @param {string} name
 */
const ofEachNode = ({ nodes }, name) => nodes.map(({ metrics }) => metrics[name] ?? 0);

/**
 * Returns the total increase of some counters on the nodes that are in both samples.
 * @param {string[]} names
 * @param {Sample} now
 * @param {Sample} before
 */
function increase(names, now, before) {
  const increases = now.nodes.flatMap(({ node, metrics }) => {
    const earlier = before.nodes.find((other) => other.node === node)?.metrics ?? metrics;
    // Counters start again at zero when their node restarts.
    return names.map((name) => Math.max(0, (metrics[name] ?? 0) - (earlier[name] ?? 0)));
  });
  return sum(increases);
}

/**
 * Returns a function that computes the increase of some counters per second.
 * @param {string[]} names
 * @returns {Measure}
 */
function rate(...names) {
  return (now, before) => increase(names, now, before) / (now.time - before.time);
}

/**
 * Returns a function that computes the mean of some histograms between two samples, in
 * milliseconds.
 * @param {string[]} names
 * @returns {Measure}
 */
function mean(...names) {
  const counts = names.map((name) => `${name}_count`);
  const sums = names.map((name) => `${name}_sum`);
  return (now, before) => {
    const count = increase(counts, now, before);
    return count > 0 ? (increase(sums, now, before) / count) * 1000 : 0;
  };
}

/**
 * A chart with `needs` is shown only if a node has that metric. Applications on a mount read
 * without the node, so only the queries of other clients are counted.
 * @type {{ title: string, unit: string, value: Measure, needs?: string }[]}
 */
const CHARTS = [
  {
    title: "Writes",
    unit: "/s",
    value: rate("write_seconds_count", "mount_commits_total"),
  },
  { title: "Write latency", unit: "ms", value: mean("write_seconds", "mount_commit_seconds") },
  {
    title: "Interactive transactions",
    unit: "/s",
    value: rate("sessions_ended_committed_total"),
  },
  {
    title: "Lock wait on mounts",
    unit: "ms",
    value: mean("mount_lock_wait_seconds"),
    needs: "mount_connections",
  },
  {
    title: "Connections to mounts",
    unit: "open",
    value: (now) => sum(ofEachNode(now, "mount_connections")),
    needs: "mount_connections",
  },
  { title: "Reads without a mount", unit: "/s", value: rate("query_seconds_count") },
  { title: "Latency of those reads", unit: "ms", value: mean("query_seconds") },
  { title: "Log sync latency", unit: "ms", value: mean("log_sync_seconds") },
  {
    title: "Database size",
    unit: "MB",
    value: (now) => Math.max(0, ...ofEachNode(now, "databases_bytes")) / 1e6,
  },
];

const NUMBER = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * @param {string} name
 * @param {Record<string, string | number>} attributes
 * @param {string} [text]
 */
function shape(name, attributes, text = "") {
  const created = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) created.setAttribute(key, String(value));
  created.textContent = text;
  return created;
}

/**
 * Returns round values for an axis, from zero to at least `largest`.
 * @param {number} largest
 */
function ticks(largest) {
  const top = largest > 0 ? largest : 1;
  const magnitude = 10 ** Math.floor(Math.log10(top / 4));
  const step = magnitude * ([1, 2, 5].find((factor) => factor * magnitude >= top / 4) ?? 10);
  return Array.from({ length: Math.ceil(top / step) + 1 }, (_, index) => index * step);
}

/**
 * Returns the axes and the line of a chart.
 * @param {{ time: number, value: number }[]} samples The samples, with times in seconds.
 * @param {number} now
 */
function draw(samples, now) {
  const span = now - (samples[0]?.time ?? now) > SPAN_MIN ? SPAN_MAX : SPAN_MIN;
  const values = ticks(Math.max(0, ...samples.map(({ value }) => value)));
  const x = (/** @type {number} */ age) => RIGHT - (age / span) * (RIGHT - LEFT);
  const y = (/** @type {number} */ value) =>
    BOTTOM - (value / (values.at(-1) ?? 1)) * (BOTTOM - TOP);
  const shapes = values.flatMap((value) => [
    shape("line", { x1: LEFT, x2: RIGHT, y1: y(value), y2: y(value) }),
    shape("text", { x: LEFT - 6, y: y(value) + 4, class: "y" }, NUMBER.format(value)),
  ]);
  for (let age = 0; age <= span; age += span === SPAN_MIN ? 20 : 60) {
    const label = span === SPAN_MIN ? `−${age} s` : `−${age / 60} min`;
    shapes.push(shape("line", { x1: x(age), x2: x(age), y1: TOP, y2: BOTTOM + 4 }));
    shapes.push(shape("text", { x: x(age), y: HEIGHT - 4, class: "x" }, age ? label : "now"));
  }
  const steps = samples.map(({ time, value }, index) => {
    const isConnected = time - (samples[index - 1]?.time ?? Number.NEGATIVE_INFINITY) < GAP_SECONDS;
    return `${isConnected ? "L" : "M"}${x(now - time).toFixed(1)},${y(value).toFixed(1)}`;
  });
  return steps.length === 0 ? shapes : [...shapes, shape("path", { d: steps.join("") })];
}

/**
 * Creates a line chart that also shows its latest value.
 * @param {(typeof CHARTS)[number]} definition
 */
function chart({ title, unit, value: measure, needs }) {
  const label = `${title} (${unit}) over time`;
  const svg = shape("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": label });
  svg.append(...draw([], 0));
  const latest = element("strong", "–");
  const caption = element("figcaption", [title, element("span", [latest, ` ${unit}`])]);
  /** @type {{ time: number, value: number }[]} */
  let samples = [];
  const figure = element("figure", [caption, svg]);
  figure.hidden = needs !== undefined;
  return {
    figure,
    /** @param {Sample} sample */
    reveal({ nodes }) {
      figure.hidden = needs !== undefined && !nodes.some(({ metrics }) => needs in metrics);
    },
    /**
     * @param {Sample} now
     * @param {Sample} before
     */
    add(now, before) {
      const { time } = now;
      const value = measure(now, before);
      samples = [...samples.filter((sample) => time - sample.time <= SPAN_MAX), { time, value }];
      svg.replaceChildren(...draw(samples, time));
      latest.textContent = NUMBER.format(value);
    },
  };
}

const charts = CHARTS.map(chart);

/** @type {Sample | undefined} */
let before;

export function init() {
  at("charts", HTMLDivElement).append(...charts.map(({ figure }) => figure));
}

export async function update() {
  // The members report at once, but the response can wait for one that is down.
  const time = performance.now() / 1000;
  const { workload: nodes, missing } = await workload();
  const now = { nodes, time };
  patch(at("uncharted", HTMLDivElement), ...missingNotices(missing));
  for (const { reveal } of charts) reveal(now);
  if (before !== undefined) {
    // A rate over a very short time would be mostly noise.
    if (now.time - before.time < 1) return;
    for (const { add } of charts) add(now, before);
  }
  before = now;
}
