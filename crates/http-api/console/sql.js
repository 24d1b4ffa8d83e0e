// @ts-check
// The SQL editor and its results.

import { Connection, IDLE_SECONDS } from "./connection.js";
import { exportButtons } from "./export.js";
import { describePage, grid, PAGE_ROWS, pager, replaceKeepingFocus } from "./grid.js";
import * as history from "./history.js";
import { at, element, errorNotice, plural } from "./page.js";
import { planTree } from "./plan.js";
import * as schema from "./schema.js";

/** @typedef {import("./connection.js").Result} Result */

const IN_TRANSACTION =
  "A transaction is open. End it with COMMIT or ROLLBACK. " +
  `It is rolled back after ${IDLE_SECONDS} s without a statement.`;

/** White space and comments before a statement. */
const PREAMBLE = /^(?:\s|--[^\n]*|\/\*[\s\S]*?\*\/)*/;

/** The statements for which SQLite counts changed rows. */
const CHANGES_ROWS = /^(?:INSERT|REPLACE|UPDATE|DELETE|WITH)\b/i;

/** The editor's connection, which lasts as long as the page. */
const connection = new Connection();

/** Whether statements are running. A connection handles one request at a time. */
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
    const tools = element("div", [summary, steps, exportButtons("result", () => result)], "row");
    replaceKeepingFocus(container, tools, grid(columns, rows));
  };
  show(0);
  return container;
}

/**
 * @param {import("./connection.js").Outcome} outcome
 * @param {boolean} isLabeled Whether to show which statement the outcome belongs to.
 */
function renderOutcome(outcome, isLabeled) {
  const sql = outcome.sql.replace(PREAMBLE, "");
  const block = element("article", isLabeled ? [element("code", sql.slice(0, 300))] : []);
  if ("error" in outcome) {
    block.append(errorNotice(outcome.error));
    return block;
  }
  const { cols, affected_row_count: changed, query_duration_ms: millis } = outcome.result;
  const took = `${millis.toFixed(1)} ms`;
  const effect = CHANGES_ROWS.test(sql) ? `${plural(changed, "row")} changed` : "done";
  block.append(
    cols.length > 0
      ? (planTree(sql, outcome.result) ?? renderRows(outcome.result, took))
      : element("p", `${effect}, ${took}`, "quiet"),
  );
  return block;
}

function updateTransactionState() {
  at("state", HTMLParagraphElement).textContent = connection.inTransaction ? IN_TRANSACTION : "";
  at("transaction", HTMLInputElement).disabled = connection.inTransaction;
}

async function submit() {
  if (isRunning) return;
  isRunning = true;
  const text = at("text", HTMLTextAreaElement).value;
  const results = at("results", HTMLDivElement);
  const level = at("level", HTMLSelectElement).value;
  const transaction = at("transaction", HTMLInputElement).checked && !connection.inTransaction;
  history.add(text);
  results.ariaBusy = "true";
  results.replaceChildren(element("p", "running …", "quiet"));
  try {
    const { outcomes, skipped } = await connection.run(text, { level, transaction });
    const isLabeled = outcomes.length + skipped > 1;
    const blocks = outcomes.map((outcome) => renderOutcome(outcome, isLabeled));
    results.replaceChildren(
      element("div", blocks.length > 0 ? blocks : "There is no statement to run."),
    );
    if (isLabeled && outcomes.some((outcome) => "error" in outcome)) {
      // The error itself is last, and may be out of sight.
      const rest = skipped > 0 ? `, and ${plural(skipped, "later statement")} didn't run` : "";
      const failed = outcomes.at(-1)?.sql.replace(PREAMBLE, "").slice(0, 60).trim();
      results.prepend(errorNotice(`The run stopped at an error${rest}: ${failed}`));
    }
  } catch (error) {
    results.replaceChildren(errorNotice(error));
  }
  isRunning = false;
  results.ariaBusy = "false";
  updateTransactionState();
  await schema.update();
}

/**
 * Shows the editor with a text, without running it.
 * @param {string} sql
 */
export function edit(sql) {
  const editor = at("text", HTMLTextAreaElement);
  editor.value = sql;
  editor.dispatchEvent(new Event("input"));
  location.hash = "sql";
}

export function init() {
  const form = at("sql", HTMLFormElement);
  history.init();
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    void submit();
  });
  form.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      form.requestSubmit();
    }
  });
  // An abandoned transaction would block other writers until it times out.
  window.addEventListener("pagehide", () => {
    if (connection.inTransaction) connection.close();
    updateTransactionState();
  });
}
