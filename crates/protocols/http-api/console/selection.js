// @ts-check
// The rows that the table view shows: their description in the URL, and the SQL that selects them.
//
// Anyone can write a link to the console. Column names and operators from a URL are therefore
// checked against known lists, and everything else is quoted.

import { quoteName, quoteText } from "./values.js";

/**
 * @typedef {import("./schema.js").Table} Table
 * @typedef {{ column: string | undefined, operator: string, value: string }} Filter A filter
 *   without a column matches a row if it matches any of the row's values.
 * @typedef {object} Selection
 * @property {string} table
 * @property {Filter[]} filters
 * @property {string | undefined} sort
 * @property {boolean} descending
 * @property {number} page The page, counted from 0.
 * @property {string} [after] The rowid after which the rows begin. It is never part of a URL.
 */

const COMPARISONS = new Map([
  ["=", "="],
  ["≠", "IS NOT"],
  ["<", "<"],
  ["≤", "<="],
  [">", ">"],
  ["≥", ">="],
]);

export const NULL_TESTS = ["is NULL", "is not NULL"];

export const OPERATORS = ["contains", "starts with", ...COMPARISONS.keys(), ...NULL_TESTS];

/**
 * @param {URLSearchParams} parameters
 * @returns {Selection}
 */
export function parseSelection(parameters) {
  const [columns, values] = [parameters.getAll("column"), parameters.getAll("value")];
  const filters = parameters.getAll("op").map((operator, index) => ({
    // The dot distinguishes a column whose name is empty from no column.
    column: columns[index]?.startsWith(".") ? columns[index].slice(1) : undefined,
    operator,
    value: values[index] ?? "",
  }));
  const page = Number(parameters.get("page"));
  return {
    table: parameters.get("table") ?? "",
    filters,
    sort: parameters.get("sort") ?? undefined,
    descending: parameters.has("desc"),
    page: Number.isSafeInteger(page) && page > 1 ? page - 1 : 0,
  };
}

/** @param {Selection} selection */
export function formatSelection({ table, filters, sort, descending, page }) {
  const parameters = new URLSearchParams({ table });
  for (const { column, operator, value } of filters) {
    parameters.append("column", column === undefined ? "" : `.${column}`);
    parameters.append("op", operator);
    parameters.append("value", value);
  }
  if (sort !== undefined) parameters.set("sort", sort);
  if (descending) parameters.set("desc", "1");
  if (page > 0) parameters.set("page", String(page + 1));
  return String(parameters);
}

/**
 * @param {Table} table
 * @param {string} name
 */
function findColumn(table, name) {
  const column = table.columns.find((column) => column.name === name);
  if (column === undefined) throw new Error(`no such column: ${name}`);
  return column;
}

const NUMBER = /^-?\d+(\.\d+)?(e[+-]?\d+)?$/i;

const BLOB = /^x'([0-9a-f]{2})*'$/i;

/** A year, a month or a day. */
const PERIOD = /^\d{4}(-\d\d){0,2}$/;

/**
 * Returns the condition of "contains" or "starts with".
 * @param {string} name
 * @param {Filter} filter
 */
function search(name, { operator, value }) {
  const isAnywhere = operator === "contains";
  const escaped = value.replace(/[\\%_]/g, "\\$&");
  const pattern = quoteText(`${isAnywhere ? "%" : ""}${escaped}%`);
  const like = `${name} LIKE ${pattern}${escaped === value ? "" : " ESCAPE '\\'"}`;
  if (!BLOB.test(value)) return like;
  const bytes = `instr(${name}, ${value}) ${isAnywhere ? ">=" : "="} 1`;
  return `iif(typeof(${name}) = 'blob', ${bytes}, ${like})`;
}

/**
 * Returns a condition that compares a text as a text, and any other value as what the filter's
 * value looks like.
 * @param {import("./schema.js").Column} column
 * @param {string} comparison
 * @param {string} value
 */
function compare(column, comparison, value) {
  const [name, text] = [quoteName(column.name), quoteText(value)];
  const byType = (/** @type {string} */ operand, /** @type {string} */ literal) =>
    `iif(typeof(${name}) = 'text', ${operand} ${comparison} ${text}, ${name} ${comparison} ${literal})`;
  if (/DATE|TIME/i.test(column.type) && PERIOD.test(value)) {
    // Every time in 2024 is equal to 2024, and none is greater.
    return byType(`substr(${name}, 1, ${value.length})`, NUMBER.test(value) ? value : text);
  }
  // These affinities convert the text as needed, and a plain comparison can use an index.
  const isConverted = /INT|CHAR|CLOB|TEXT|REAL|FLOA|DOUB/i.test(column.type);
  // The plus keeps a NUMERIC affinity from making the text a number, which is less than any text.
  if (BLOB.test(value) || (NUMBER.test(value) && !isConverted)) return byType(`+${name}`, value);
  return `${name} ${comparison} ${text}`;
}

/**
 * @param {import("./schema.js").Column} column
 * @param {Filter} filter
 */
function condition(column, filter) {
  const { operator, value } = filter;
  const name = quoteName(column.name);
  if (NULL_TESTS.includes(operator)) return `${name} ${operator.toUpperCase()}`;
  if (operator === "contains" || operator === "starts with") return search(name, filter);
  const comparison = COMPARISONS.get(operator);
  if (comparison === undefined) throw new Error(`no such operator: ${operator}`);
  return compare(column, comparison, value);
}

/**
 * Returns the FROM and WHERE clauses.
 * @param {Table} table
 * @param {Selection} selection
 */
export function fromWhere(table, { filters, descending, after }) {
  const conditions = filters.map((filter) => {
    if (filter.column !== undefined) return condition(findColumn(table, filter.column), filter);
    return `(${table.columns.map((column) => condition(column, filter)).join(" OR ")})`;
  });
  if (after !== undefined) conditions.push(`${table.rowid} ${descending ? "<" : ">"} ${after}`);
  const where = conditions.length === 0 ? "" : `\nWHERE ${conditions.join("\n  AND ")}`;
  return `FROM ${quoteName(table.name)}${where}`;
}

/**
 * Returns the query for all selected rows. The key breaks ties, so that pages don't overlap.
 * @param {Table} table
 * @param {Selection} selection
 * @param {string} [columns]
 */
export function selectRows(table, selection, columns = "*") {
  const { sort, descending } = selection;
  const first = sort === undefined ? [] : [quoteName(findColumn(table, sort).name)];
  const terms = [...new Set([...first, ...table.key])];
  const order = terms.map((term) => (descending ? `${term} DESC` : term)).join(", ");
  return `SELECT ${columns} ${fromWhere(table, selection)}${order && `\nORDER BY ${order}`}`;
}
