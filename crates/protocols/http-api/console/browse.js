// @ts-check
// The table view: the rows of a table, with paging, sorting and filtering.

import { query } from "./connection.js";
import { exportButtons, readInChunks } from "./export.js";
import { describePage, grid, oneLine, PAGE_ROWS, pager, replaceKeepingFocus } from "./grid.js";
import { at, button, element, errorMessage, errorNotice, submitOnce } from "./page.js";
import { describe } from "./schema.js";
import { formatSelection, fromWhere, NULL_TESTS, OPERATORS, selectRows } from "./selection.js";
import { edit } from "./sql.js";
import { byteLength, formatValue, quoteName } from "./values.js";

/**
 * @typedef {import("./schema.js").Table} Table
 * @typedef {import("./selection.js").Selection} Selection
 * @typedef {import("./values.js").Value} Value
 */

/** Size of the largest value that a page fetches in full. */
const PREVIEW_BYTES = 2000;

/** A preview takes two result columns per column, and SQLite allows 2,000. */
const PREVIEW_COLUMNS_MAX = 1000;

/** Time after which counting the rows is abandoned, so that it doesn't tie up a reader. */
const COUNT_TIMEOUT = "2s";

/**
 * The selection that is shown or loading. A response for any other selection is discarded.
 * @type {Selection | undefined}
 */
let current;

/** @param {Partial<Selection>} changes */
function navigate(changes) {
  if (current !== undefined) location.hash = formatSelection({ ...current, page: 0, ...changes });
}

/**
 * Fetches a page and the row after it, with only the start of each large value.
 * @param {Table} table
 * @param {Selection} selection
 * @returns {Promise<Value[][]>}
 */
async function fetchPage(table, selection) {
  const limit = `LIMIT ${PAGE_ROWS + 1} OFFSET ${selection.page * PAGE_ROWS}`;
  if (table.columns.length > PREVIEW_COLUMNS_MAX) {
    return (await query(`${selectRows(table, selection)} ${limit}`)).rows;
  }
  const previews = table.columns.map((column) => {
    const name = quoteName(column.name);
    const size = `octet_length(${name})`;
    return `iif(${size} > ${PREVIEW_BYTES}, substr(${name}, 1, 200), ${name}), ${size}`;
  });
  const { rows } = await query(`${selectRows(table, selection, previews.join(", "))} ${limit}`);
  return rows.map((row) =>
    row.flatMap((value, index) => {
      if (index % 2 === 1) return [];
      const size = Number(formatValue(row[index + 1] ?? { type: "null" }));
      return [size > PREVIEW_BYTES ? { ...value, size } : value];
    }),
  );
}

/**
 * Fetches the whole of a large value on the page.
 * @param {Table} table
 * @param {Selection} selection
 * @param {Value[][]} page
 * @param {number} row
 * @param {number} column
 */
async function fetchWhole(table, selection, page, row, column) {
  const offset = selection.page * PAGE_ROWS + row;
  const [whole] = (await query(`${selectRows(table, selection)} LIMIT 1 OFFSET ${offset}`)).rows;
  const start = (/** @type {Value} */ value) => formatValue(value, 90).replace(/…$/, "");
  const isSame = page[row]?.every((shown, index) => {
    const now = whole?.[index];
    if (now === undefined || !start(now).startsWith(start(shown))) return false;
    // Decoding may have changed the length of a text, but not that of a BLOB.
    return shown.size === undefined
      ? formatValue(now) === formatValue(shown)
      : now.type === "text" || byteLength(now) === shown.size;
  });
  if (!isSame || whole?.[column] === undefined) {
    throw new Error("The table has changed. Select it again to see this value.");
  }
  return whole[column];
}

/**
 * @param {import("./schema.js").Column} column
 * @param {Selection} selection
 */
function renderHeader({ name, type, isKey }, { sort, descending }) {
  const isSorted = name === sort;
  // Clicks cycle through ascending, descending and unsorted.
  const next = isSorted && descending ? undefined : name;
  const label = element("span", oneLine(name));
  const details = element("small", [type, isKey ? "key" : ""].filter(Boolean).join(", "));
  const control = button([label, details], () =>
    navigate({ sort: next, descending: isSorted && !descending }),
  );
  control.name = `sort ${name}`;
  const header = element("th", [control]);
  if (isSorted) header.ariaSort = descending ? "descending" : "ascending";
  return header;
}

/** @param {Selection} selection */
function renderFilters({ filters }) {
  const chips = filters.map((filter) => {
    const value = NULL_TESTS.includes(filter.operator) ? "" : ` ${filter.value}`;
    const text = `${filter.column ?? "any column"} ${filter.operator}${value}`;
    const remove = () => {
      navigate({ filters: filters.filter((other) => other !== filter) });
      at("filter-column", HTMLSelectElement).focus();
    };
    const chip = button(oneLine(text), remove, "chip");
    chip.ariaLabel = `Remove the filter ${text}`;
    return chip;
  });
  at("filters", HTMLDivElement).replaceChildren(...chips);
}

/** @param {Table} table */
function renderColumnChoices({ columns }) {
  const choices = at("filter-column", HTMLSelectElement);
  const chosen = choices.value;
  const options = columns.map(({ name }) => new Option(name, name, false, name === chosen));
  choices.replaceChildren(new Option("any column", ""), ...options);
}

/**
 * @param {Table} table
 * @param {Selection} selection
 * @param {Value[][]} fetched
 */
function renderPage(table, selection, fetched) {
  const { page } = selection;
  const [rows, hasNext] = [fetched.slice(0, PAGE_ROWS), fetched.length > PAGE_ROWS];
  const isLast = !hasNext && (rows.length > 0 || page === 0);
  const total = isLast ? page * PAGE_ROWS + rows.length : undefined;
  const summary = element("span", describePage(page, rows.length, total), "count");
  if (hasNext) {
    query(`SELECT count(*) ${fromWhere(table, selection)}`, COUNT_TIMEOUT).then(
      (counted) => {
        const count = Number(counted.rows.flat().map((value) => formatValue(value))[0]);
        summary.textContent = describePage(page, rows.length, count);
      },
      (error) => summary.append(` (not counted: ${errorMessage(error)})`),
    );
  }
  const sql = selectRows(table, selection);
  const tools = [
    summary,
    pager(page, hasNext, (to) => navigate({ page: to })),
    exportButtons(table.name, () => readInChunks(table, selection)),
    button("Edit as SQL", () => edit(`${sql}\nLIMIT ${PAGE_ROWS} OFFSET ${page * PAGE_ROWS}`)),
  ];
  const names = table.columns.map(({ name }) => name);
  const shown = grid(names, rows, {
    headers: table.columns.map((column) => renderHeader(column, selection)),
    fetchWhole: (row, column) => fetchWhole(table, selection, rows, row, column),
  });
  return [element("div", tools, "row"), shown];
}

/** @param {Selection} selection */
export async function show(selection) {
  const container = at("rows", HTMLDivElement);
  const definition = at("definition", HTMLPreElement);
  if (selection.table !== current?.table) {
    at("table-name", HTMLHeadingElement).replaceChildren(...oneLine(selection.table));
    definition.replaceChildren();
    container.replaceChildren(element("p", "loading …", "quiet"));
  }
  current = selection;
  container.ariaBusy = "true";
  renderFilters(selection);
  let content;
  try {
    const table = await describe(selection.table);
    if (current !== selection) return;
    definition.textContent = table.definition;
    renderColumnChoices(table);
    content = renderPage(table, selection, await fetchPage(table, selection));
  } catch (error) {
    content = [errorNotice(error)];
  }
  if (current !== selection) return;
  const left = container.querySelector(".scroll")?.scrollLeft ?? 0;
  replaceKeepingFocus(container, ...content);
  container.querySelector(".scroll")?.scrollTo({ left });
  container.ariaBusy = "false";
}

export function init() {
  const column = at("filter-column", HTMLSelectElement);
  const operator = at("filter-operator", HTMLSelectElement);
  const value = at("filter-value", HTMLInputElement);
  operator.append(...OPERATORS.map((name) => new Option(name)));
  operator.addEventListener("change", () => {
    value.disabled = NULL_TESTS.includes(operator.value);
  });
  submitOnce(at("filter", HTMLFormElement));
  at("filter", HTMLFormElement).addEventListener("submit", (event) => {
    event.preventDefault();
    const filter = {
      column: column.selectedIndex > 0 ? column.value : undefined,
      operator: operator.value,
      value: value.value,
    };
    value.value = "";
    navigate({ filters: [...(current?.filters ?? []), filter] });
  });
}
