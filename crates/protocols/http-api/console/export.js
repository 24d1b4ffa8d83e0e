// @ts-check
// Export of rows as CSV and JSON.

import { Connection, SqlError } from "./connection.js";
import { button, download, element, errorNotice, plural } from "./page.js";
import { selectRows } from "./selection.js";
import { formatValue } from "./values.js";

/** @typedef {import("./values.js").Value} Value */
/** @typedef {import("./connection.js").Rows} Rows */
/** @typedef {{ start: string, line: (row: Value[]) => string, separator: string, end: string }} Layout */

/** Number of values in a chunk. Unless they are large, they stay well within a query's limits. */
const CHUNK_VALUES = 500_000;

/** The codes of a query whose result is too large. */
const TOO_LARGE = ["SQLITE_TOOBIG", "SQLITE_NOMEM", "RESPONSE_TOO_LARGE"];

/**
 * The positions at which a spreadsheet could see the start of a formula. Where the list separator
 * is a semicolon, a spreadsheet starts a new cell after each semicolon, even inside quotes.
 */
const FORMULA = /(^|;)(?=[\s"]*[=+\-@＝＋－＠])|^(?=[\t\r])/g;

/** @param {string} text */
function csvText(text) {
  const safe = text.replace(FORMULA, "$1'");
  return safe === "" || /[",;\s]/.test(safe) ? `"${safe.replaceAll('"', '""')}"` : safe;
}

/**
 * @param {Value} value
 * @param {string | undefined} column
 */
function csvValue(value, column) {
  if (value.type === "null") return "";
  // An import would store any representation of a BLOB as text.
  if (value.type === "blob") {
    const remedy = "Export JSON, or select its hex() in the SQL editor.";
    throw new Error(`The column "${column}" has a BLOB, which CSV can't represent. ${remedy}`);
  }
  const isNumber =
    value.type === "integer" || (value.type === "float" && Number.isFinite(value.value));
  return isNumber ? formatValue(value) : csvText(formatValue(value));
}

/**
 * An empty line, which is a single NULL, would be skipped by most readers.
 * @param {string[]} fields
 */
const csvLine = (fields) => `${fields.join(",") || '""'}\r\n`;

/**
 * Without the byte-order mark, Excel wouldn't assume UTF-8.
 * @param {string[]} names
 * @returns {Layout}
 */
function csvLayout(names) {
  const line = (/** @type {Value[]} */ row) =>
    csvLine(row.map((value, column) => csvValue(value, names[column])));
  return { start: `\ufeff${csvLine(names.map(csvText))}`, line, separator: "", end: "" };
}

/** @param {Value} value */
function jsonValue(value) {
  switch (value.type) {
    case "null":
      return "null";
    case "text":
      return JSON.stringify(value.value);
    case "blob": {
      const base64 = value.base64.padEnd(Math.ceil(value.base64.length / 4) * 4, "=");
      return JSON.stringify({ base64 });
    }
    default:
      // As in SQLite's JSON functions, infinity is a number that overflows.
      return formatValue(value).replace("Inf", "9.0e+999");
  }
}

/**
 * As in SQLite's views, a repeated column name gets a suffix.
 * @param {string[]} names
 * @returns {Layout}
 */
function jsonLayout(names) {
  const used = new Set();
  const keys = names.map((name) => {
    let key = name;
    for (let count = 1; used.has(key); count++) key = `${name}:${count}`;
    used.add(key);
    return JSON.stringify(key);
  });
  const line = (/** @type {Value[]} */ row) =>
    `{${row.map((value, column) => `${keys[column]}:${jsonValue(value)}`).join(",")}}`;
  return { start: "[", line, separator: ",\n", end: "]\n" };
}

/**
 * Yields the selected rows, which may exceed the limits of one result. A read transaction makes all
 * chunks show the same state.
 *
 * An OFFSET reads all earlier rows again, so a chunk starts after the previous one's last rowid if
 * the rows are in that order. Other keys may not survive the round trip, such as invalid UTF-8.
 * @param {import("./schema.js").Table} table
 * @param {import("./selection.js").Selection} selection
 */
export async function* readInChunks(table, selection) {
  const rowid = selection.sort === undefined ? table.rowid : undefined;
  const rest = { ...selection };
  const connection = new Connection();
  const rowsMax = Math.ceil(CHUNK_VALUES / table.columns.length);
  let limit = rowsMax;
  let offset = 0;
  try {
    await connection.execute("BEGIN READONLY");
    for (;;) {
      let chunk;
      try {
        chunk = await connection.execute(
          `${selectRows(table, rest)}\nLIMIT ${limit} OFFSET ${offset}`,
        );
      } catch (error) {
        const isTooLarge = error instanceof SqlError && TOO_LARGE.includes(error.code);
        if (!isTooLarge || limit === 1) throw error;
        limit = Math.ceil(limit / 16);
        continue;
      }
      yield chunk;
      if (chunk.rows.length < limit) return;
      if (rowid === undefined) {
        offset += limit;
      } else {
        // The rowid needs its own query, because the table may have the most columns allowed.
        const last = `${selectRows(table, rest, rowid)}\nLIMIT 1 OFFSET ${limit - 1}`;
        const [value] = (await connection.execute(last)).rows.flat();
        if (value?.type !== "integer") throw new Error("failed to read the rowid of a row");
        rest.after = value.value;
      }
      limit = Math.min(limit * 2, rowsMax);
    }
  } finally {
    connection.close();
  }
}

/**
 * Returns the parts of a file. They are BLOBs, which the browser can move out of memory.
 * @param {(names: string[]) => Layout} layoutOf
 * @param {Iterable<Rows> | AsyncIterable<Rows>} chunks
 * @param {(rows: number) => void} showProgress
 */
async function convert(layoutOf, chunks, showProgress) {
  const parts = [];
  let layout;
  let count = 0;
  for await (const { cols, rows } of chunks) {
    layout ??= layoutOf(cols.map(({ name }) => name));
    const { line, separator } = layout;
    parts.push(new Blob([rows.map((row) => (count++ > 0 ? separator : "") + line(row)).join("")]));
    showProgress(count);
  }
  return layout === undefined ? [] : [layout.start, ...parts, layout.end];
}

/**
 * Creates the buttons that save rows to a file.
 * @param {string} name The file name, without an extension.
 * @param {() => Iterable<Rows> | AsyncIterable<Rows>} readChunks
 */
export function exportButtons(name, readChunks) {
  const status = element("span");
  const showProgress = (/** @type {number} */ rows) =>
    status.replaceChildren(element("span", `exporting … ${plural(rows, "row")}`, "quiet"));
  let isExporting = false;
  const buttons = Object.entries({ CSV: csvLayout, JSON: jsonLayout }).map(([format, layoutOf]) =>
    button(`Export ${format}`, async ({ detail: clicks }) => {
      if (isExporting || clicks > 1) return;
      isExporting = true;
      showProgress(0);
      try {
        const parts = await convert(layoutOf, readChunks(), showProgress);
        download(`${name}.${format.toLowerCase()}`, parts);
        status.replaceChildren();
      } catch (error) {
        status.replaceChildren(errorNotice(error));
      }
      isExporting = false;
    }),
  );
  return element("span", [status, ...buttons], "row");
}
