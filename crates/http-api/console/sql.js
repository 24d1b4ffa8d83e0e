// @ts-check
// The SQL editor, its results, and the schema browser.

import { Connection, IDLE_SECONDS } from "./connection.js";
import { at, element, table } from "./page.js";

/** @typedef {import("./connection.js").Value} Value */

/** Maximum number of rows displayed per result. More rows would slow the page down. */
const ROWS_MAX = 1000;

const TABLES = `SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite_%' ORDER BY tbl_name, type DESC, name`;

const IN_TRANSACTION = `A transaction is open. End it with COMMIT or ROLLBACK. It is rolled back after ${IDLE_SECONDS} s without a statement.`;

/** The editor's connection, which lasts as long as the page. */
const connection = new Connection();

/** Whether statements are running. A connection handles one request at a time. */
let isRunning = false;

/**
 * Formats a REAL so that it can't be mistaken for an INTEGER.
 * @param {number} number
 */
function formatReal(number) {
  if (!Number.isFinite(number)) return number > 0 ? "Inf" : "-Inf";
  const text = Object.is(number, -0) ? "-0" : String(number);
  return /[.e]/.test(text) ? text : `${text}.0`;
}

/** @param {string} base64 */
function formatBlob(base64) {
  const digits = Array.from(atob(base64), (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0"));
  return `X'${digits.join("").toUpperCase()}'`;
}

/**
 * Integers stay strings, because a JavaScript number can't hold 64 bits.
 * @param {Value} value
 */
function renderValue(value) {
  switch (value.type) {
    case "null":
      return null;
    case "text":
      return value.value;
    case "integer":
      return element("td", value.value, "number");
    case "float":
      return element("td", formatReal(value.value), "number");
    case "blob":
      return element("td", formatBlob(value.base64), "quiet");
  }
}

/** @param {import("./connection.js").Outcome} outcome */
function renderOutcome(outcome) {
  if ("error" in outcome) return element("p", outcome.error, "bad");
  const { cols, rows, affected_row_count: changed, query_duration_ms: millis } = outcome.result;
  const took = `${millis.toFixed(1)} ms`;
  if (cols.length === 0) return element("p", `${changed} rows changed, ${took}`, "quiet");
  const more = rows.length > ROWS_MAX ? `, showing the first ${ROWS_MAX}` : "";
  const count = element("p", `${rows.length} rows, ${took}${more}`, "quiet");
  const cells = rows.slice(0, ROWS_MAX).map((row) => row.map(renderValue));
  return element("div", [table(cols.map((column) => column.name), cells), count]);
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
  results.replaceChildren(element("p", "running …", "quiet"));
  try {
    const outcomes = await connection.run(text, { level, transaction });
    const all = outcomes.map(renderOutcome);
    if (outcomes.some((outcome) => "error" in outcome)) all.push(element("p", "stopped at this error", "quiet"));
    results.replaceChildren(...(all.length > 0 ? all : [element("p", "done", "quiet")]));
  } catch (error) {
    results.replaceChildren(element("p", String(error), "bad"));
  }
  isRunning = false;
  updateTransactionState();
  await updateSchema();
}

/** Shows the committed schema. A query on the editor's connection would join its transaction. */
export async function updateSchema() {
  const container = at("schema", HTMLDivElement);
  try {
    const [outcome] = await new Connection().run(TABLES);
    if (outcome !== undefined && "error" in outcome) throw new Error(outcome.error);
    const rows = outcome?.result.rows ?? [];
    const renderObject = (/** @type {Value[]} */ row) => {
      const [type, name, , sql] = row.map((value) => (value.type === "text" ? value.value : undefined));
      const title = element("summary", `${type} ${name}`);
      return element("details", [title, element("pre", sql ?? "created automatically by SQLite")]);
    };
    container.replaceChildren(...(rows.length > 0 ? rows.map(renderObject) : [element("p", "no tables yet", "quiet")]));
  } catch (error) {
    container.replaceChildren(element("p", String(error), "bad"));
  }
}

export function init() {
  const form = at("sql", HTMLFormElement);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    void submit();
  });
  at("text", HTMLTextAreaElement).addEventListener("keydown", (event) => {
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
