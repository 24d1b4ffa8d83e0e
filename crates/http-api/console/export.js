// @ts-check
// Export of rows as CSV and JSON.

import { button, download, element, errorNotice } from "./page.js";
import { formatValue } from "./values.js";

/** @typedef {import("./values.js").Value} Value */
/** @typedef {import("./connection.js").Rows} Rows */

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

/** @param {Value} value */
function csvValue(value) {
  if (value.type === "null") return "";
  const isNumber =
    value.type === "integer" || (value.type === "float" && Number.isFinite(value.value));
  return isNumber ? formatValue(value) : csvText(formatValue(value));
}

/**
 * Returns the parts of a CSV file. Without the byte-order mark, Excel wouldn't assume UTF-8.
 * @param {Rows} result
 */
function toCsv({ cols, rows }) {
  const lines = [cols.map(({ name }) => csvText(name)), ...rows.map((row) => row.map(csvValue))];
  // An empty line, which is a single NULL, would be skipped by most readers.
  return ["\ufeff", ...lines.map((fields) => `${fields.join(",") || '""'}\r\n`)];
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
 * Returns the parts of a JSON file. As in SQLite's views, a repeated column name gets a suffix.
 * @param {Rows} result
 */
function toJson({ cols, rows }) {
  const used = new Set();
  const keys = cols.map(({ name }) => {
    let key = name;
    for (let count = 1; used.has(key); count++) key = `${name}:${count}`;
    used.add(key);
    return JSON.stringify(key);
  });
  const objects = rows.map((row, index) => {
    const pairs = row.map((value, column) => `${keys[column]}:${jsonValue(value)}`);
    return `${index === 0 ? "" : ",\n"}{${pairs.join(",")}}`;
  });
  return ["[", ...objects, "]\n"];
}

/**
 * Creates the buttons that save rows to a file.
 * @param {string} name The file name, without an extension.
 * @param {() => Rows | Promise<Rows>} fetchRows
 */
export function exportButtons(name, fetchRows) {
  const status = element("span");
  const buttons = Object.entries({ CSV: toCsv, JSON: toJson }).map(([format, convert]) =>
    button(`Export ${format}`, async () => {
      status.replaceChildren(element("span", "exporting …", "quiet"));
      try {
        download(`${name}.${format.toLowerCase()}`, convert(await fetchRows()));
        status.replaceChildren();
      } catch (error) {
        status.replaceChildren(errorNotice(error));
      }
    }),
  );
  return element("span", [status, ...buttons], "row");
}
