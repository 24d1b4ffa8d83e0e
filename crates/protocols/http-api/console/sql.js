// @ts-check
// The SQL editor and its results.

import { CONTROL } from "./batch.js";
import * as draft from "./draft.js";
import { exportButtons } from "./export.js";
import { describePage, grid, PAGE_ROWS, pager, replaceKeepingFocus } from "./grid.js";
import * as history from "./history.js";
import { at, element, errorNotice, plural, submitOnce } from "./page.js";
import { planTree } from "./plan.js";
import * as schema from "./schema.js";
import * as transaction from "./transaction.js";

/** @typedef {import("./connection.js").Result} Result */

/** The statements for which SQLite counts changed rows. */
const CHANGES_ROWS = /^(?:INSERT|REPLACE|UPDATE|DELETE|WITH)\b/i;

/**
 * What to say when an error has ended a transaction.
 * @type {Partial<Record<import("./batch.js").Fate, string>>}
 */
const ENDINGS = {
  "rolled back": "The transaction was rolled back, and all of its changes are gone.",
  unknown: "The transaction may or may not have been committed. Check before you repeat it.",
  final: "The transaction was committed despite the error, so don't repeat it.",
};

/** Whether statements are running. */
let isRunning = false;

/**
 * @param {Result} result
 * @param {string} took
 */
function renderRows(result, took) {
  const container = element("div");
  const columns = result.cols.map(({ name }) => name);
  const total = result.rows.length;
  const show = (/** @type {number} */ page) => {
    const rows = result.rows.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);
    const summary = element("span", `${describePage(page, rows.length, total)}, ${took}`, "count");
    const steps = pager(page, (page + 1) * PAGE_ROWS < total, show);
    const tools = element("div", [summary, steps, exportButtons("result", () => [result])], "row");
    replaceKeepingFocus(container, tools, grid(columns, rows));
  };
  show(0);
  return container;
}

/**
 * Returns the badge of a change that isn't known to be committed.
 * @param {import("./batch.js").Fate} fate
 */
function renderFate(fate) {
  if (fate === "final") return "";
  const text = fate === "unknown" ? "may not be committed" : fate;
  return element("span", text, fate === "not committed" ? "badge pending" : "badge bad");
}

/**
 * @param {import("./batch.js").Outcome} outcome
 * @param {boolean} isLabeled Whether to show which statement the outcome belongs to.
 */
function renderOutcome(outcome, isLabeled) {
  const { sql, fate } = outcome;
  const block = element("article", isLabeled ? [element("code", sql.slice(0, 300))] : []);
  if ("error" in outcome) {
    block.append(errorNotice(outcome.error));
    return block;
  }
  const { cols, affected_row_count: changed, query_duration_ms: millis } = outcome.result;
  const took = `${millis.toFixed(1)} ms`;
  if (cols.length > 0) {
    if (CHANGES_ROWS.test(sql) && changed > 0) block.append(renderFate(fate));
    block.append(planTree(sql, outcome.result) ?? renderRows(outcome.result, took));
    return block;
  }
  const effect = CHANGES_ROWS.test(sql) ? `${plural(changed, "row")} changed` : "done";
  // Most pragmas outlast a rollback.
  const badge = CONTROL.test(sql) || /^PRAGMA/i.test(sql) ? "" : renderFate(fate);
  block.append(element("p", [`${effect}, ${took} `, badge], "quiet"));
  return block;
}

/** @param {import("./batch.js").Report} report */
function renderReport({ outcomes, skipped, ending }) {
  const isLabeled = outcomes.length + skipped > 1;
  const blocks = outcomes.map((outcome) => renderOutcome(outcome, isLabeled));
  // The error itself is last, and may be out of sight.
  const summary = [];
  const failed = outcomes.find((outcome) => "error" in outcome);
  if (ending !== undefined) summary.push(errorNotice(ENDINGS[ending]));
  if (isLabeled && failed !== undefined && failed === outcomes.at(-1)) {
    const rest = skipped > 0 ? `, and ${plural(skipped, "later statement")} didn't run` : "";
    const start = failed.sql.slice(0, 60).trim();
    summary.push(errorNotice(`The run stopped at an error${rest}: ${start}`));
  }
  const details = element("div", blocks.length > 0 ? blocks : "There is no statement to run.");
  at("results", HTMLDivElement).replaceChildren(...summary, details);
}

async function submit() {
  if (isRunning) return;
  isRunning = true;
  const text = at("text", HTMLTextAreaElement).value;
  const results = at("results", HTMLDivElement);
  const level = at("level", HTMLSelectElement).value;
  const isWrapped = at("transaction", HTMLInputElement).checked;
  if (history.add(text)) draft.markAsRun();
  results.ariaBusy = "true";
  results.replaceChildren(element("p", "running …", "quiet"));
  try {
    await transaction.run(text, { level, isWrapped }, renderReport);
  } catch (error) {
    results.replaceChildren(errorNotice(error));
  }
  isRunning = false;
  results.ariaBusy = "false";
  await schema.update();
}

/**
 * Shows the editor with a text, without running it.
 * @param {string} sql
 */
export function edit(sql) {
  draft.replace(sql);
  location.hash = "sql";
}

export function init() {
  const form = at("sql", HTMLFormElement);
  draft.init();
  history.init();
  transaction.init();
  submitOnce(form);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    void submit();
  });
  form.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      if (!event.repeat) form.requestSubmit();
    }
  });
}
