// @ts-check
// The SQL editor, its results, and the schema browser.

import { run } from "./node.js";
import { at, element, table } from "./page.js";

/** Maximum number of rows displayed per result. More rows would slow the page down. */
const ROWS_MAX = 1000;

const TABLES = `SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite_%' ORDER BY tbl_name, type DESC, name`;

/** @param {import("./node.js").Result} result */
function renderResult(result) {
  if (result.error !== undefined) return element("p", result.error, "bad");
  const took = result.time === undefined ? "" : `, ${(result.time * 1000).toFixed(1)} ms`;
  if (result.columns === undefined) {
    return element("p", `${result.rows_affected ?? 0} rows changed${took}`, "quiet");
  }
  const rows = result.values ?? [];
  const more = rows.length > ROWS_MAX ? `, showing the first ${ROWS_MAX}` : "";
  const count = element("p", `${rows.length} rows${took}${more}`, "quiet");
  return element("div", [table(result.columns, rows.slice(0, ROWS_MAX)), count]);
}

async function submit() {
  const text = at("text", HTMLTextAreaElement).value;
  const results = at("results", HTMLDivElement);
  const level = at("level", HTMLSelectElement).value;
  const transaction = at("transaction", HTMLInputElement).checked;
  results.replaceChildren(element("p", "running …", "quiet"));
  try {
    const response = await run([text], { level, transaction });
    const all = (response.results ?? []).map(renderResult);
    if (response.error !== undefined) all.push(element("p", response.error, "bad"));
    results.replaceChildren(...(all.length > 0 ? all : [element("p", "done", "quiet")]));
  } catch (error) {
    results.replaceChildren(element("p", String(error), "bad"));
  }
  await updateSchema();
}

export async function updateSchema() {
  const container = at("schema", HTMLDivElement);
  try {
    const [found] = (await run([TABLES])).results ?? [];
    const rows = found?.values ?? [];
    const renderObject = (/** @type {unknown[]} */ [type, name, , sql]) => {
      const title = element("summary", `${type} ${name}`);
      return element("details", [title, element("pre", String(sql ?? "created automatically by SQLite"))]);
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
}
