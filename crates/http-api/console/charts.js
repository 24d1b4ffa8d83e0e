// @ts-check
// Line charts of this node's activity over the last few minutes.

import { metrics } from "./node.js";
import { at, element } from "./page.js";

/** Number of samples in a chart. */
const POINTS = 120;

const SVG = "http://www.w3.org/2000/svg";

/** @typedef {Map<string, number>} Metrics */

/**
 * Returns a function that computes a counter's increase per second.
 * @param {string} name
 */
const rate = (name) => (/** @type {Metrics} */ now, /** @type {Metrics} */ before, /** @type {number} */ seconds) =>
  ((now.get(name) ?? 0) - (before.get(name) ?? 0)) / seconds;

/**
 * Returns a function that computes a histogram's mean between two samples, in milliseconds.
 * @param {string} name
 */
const mean = (name) => (/** @type {Metrics} */ now, /** @type {Metrics} */ before) => {
  const increase = (/** @type {string} */ part) => (now.get(`${name}_${part}`) ?? 0) - (before.get(`${name}_${part}`) ?? 0);
  const count = increase("count");
  return count > 0 ? (increase("sum") / count) * 1000 : 0;
};

/** @type {{ title: string, unit: string, value: (now: Metrics, before: Metrics, seconds: number) => number }[]} */
const CHARTS = [
  { title: "Writes", unit: "/s", value: rate("write_seconds_count") },
  { title: "Reads", unit: "/s", value: rate("query_seconds_count") },
  { title: "Write latency", unit: "ms", value: mean("write_seconds") },
  { title: "Read latency", unit: "ms", value: mean("query_seconds") },
  { title: "Log sync latency", unit: "ms", value: mean("log_sync_seconds") },
  {
    title: "Database and log size",
    unit: "MB",
    value: (now) =>
      ((now.get("database_pages") ?? 0) * (now.get("database_page_bytes") ?? 0) + (now.get("raft_log_bytes") ?? 0)) / 1e6,
  },
];

/** Formats a number with about three significant digits. @param {number} value */
function formatNumber(value) {
  return value >= 100 ? Math.round(value).toLocaleString("en") : value.toFixed(value >= 10 ? 1 : 2);
}

/** Creates a line chart that shows its latest value. @param {string} title @param {string} unit */
function chart(title, unit) {
  const line = document.createElementNS(SVG, "polyline");
  const svg = document.createElementNS(SVG, "svg");
  svg.setAttribute("viewBox", `0 0 ${POINTS - 1} 100`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  svg.append(line);
  const newest = element("strong", "–");
  const figure = element("figure", [element("figcaption", [`${title}: `, newest, ` ${unit}`])]);
  figure.prepend(svg);
  /** @type {number[]} */
  const values = [];
  return {
    figure,
    /** @param {number} value */
    add(value) {
      values.push(value);
      if (values.length > POINTS) values.shift();
      const top = Math.max(...values, 1e-9);
      const left = POINTS - values.length;
      const points = values.map((sample, index) => `${left + index},${100 - (sample / top) * 95}`);
      line.setAttribute("points", points.join(" "));
      newest.textContent = formatNumber(value);
    },
  };
}

const charts = CHARTS.map(({ title, unit }) => chart(title, unit));
/** @type {{ metrics: Metrics, at: number } | undefined} */
let before;

export function init() {
  at("charts", HTMLDivElement).append(...charts.map(({ figure }) => figure));
}

export async function update() {
  const now = { metrics: await metrics(), at: performance.now() };
  if (before !== undefined) {
    const seconds = Math.max((now.at - before.at) / 1000, 0.001);
    for (const [index, { value }] of CHARTS.entries()) {
      charts[index]?.add(value(now.metrics, before.metrics, seconds));
    }
  }
  before = now;
}
