// @ts-check
// A table of values with one line per row, and the controls for paging through it.

import { inspect } from "./inspector.js";
import { button, element, plural } from "./page.js";
import { byteLength, formatBytes, formatValue } from "./values.js";

/** @typedef {import("./values.js").Value} Value */

export const PAGE_ROWS = 100;

/** Maximum number of characters of a text, and of hex digits of a BLOB, in a cell. */
const [TEXT_MAX, BLOB_MAX] = [200, 24];

/** Characters that would be invisible, break the line or reverse the text. */
const INVISIBLE = /([\p{Cc}\p{Zl}\p{Zp}\u200b\u202a-\u202e\u2066-\u2069\ufeff])/u;

/** @type {Record<string, string | undefined>} */
const SYMBOLS = { "\n": "↵", "\r": "␍", "\t": "⇥" };

/**
 * Returns the nodes that show a text on one line.
 * @param {string} text
 */
export function oneLine(text) {
  return text.split(INVISIBLE).map((part, index) => {
    if (index % 2 === 0) return part;
    const code = part.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0");
    return element("span", SYMBOLS[part] ?? `U+${code}`, "symbol");
  });
}

/** @param {Value} value */
function renderCell(value) {
  const text = formatValue(value, value.type === "blob" ? BLOB_MAX : TEXT_MAX);
  const cell = element("td", oneLine(text), value.type);
  if (value.type === "blob") cell.dataset.label = `BLOB ${formatBytes(byteLength(value))}`;
  cell.tabIndex = -1;
  return cell;
}

/** @type {Record<string, [number, number] | undefined>} */
const MOVES = {
  ArrowUp: [-1, 0],
  ArrowDown: [1, 0],
  ArrowLeft: [0, -1],
  ArrowRight: [0, 1],
  PageUp: [-10, 0],
  PageDown: [10, 0],
  Home: [0, Number.NEGATIVE_INFINITY],
  End: [0, Number.POSITIVE_INFINITY],
};

/**
 * Makes the cells one stop of the Tab key, within which the arrow keys move.
 * @param {HTMLTableSectionElement} body
 * @param {(row: number, column: number) => void} open
 */
function enableNavigation(body, open) {
  let current = body.rows[0]?.cells[0];
  if (current !== undefined) current.tabIndex = 0;
  const position = () => ({
    row: current?.closest("tr")?.sectionRowIndex ?? 0,
    column: current?.cellIndex ?? 0,
  });
  const clamp = (/** @type {number} */ index, /** @type {number} */ length) =>
    Math.max(0, Math.min(index, length - 1));
  body.addEventListener("focusin", ({ target }) => {
    if (current === undefined || !(target instanceof HTMLTableCellElement)) return;
    current.tabIndex = -1;
    current = target;
    current.tabIndex = 0;
  });
  body.addEventListener("click", () => {
    // Dragging selects text instead.
    if (getSelection()?.type !== "Range") open(position().row, position().column);
  });
  body.addEventListener("keydown", (event) => {
    const [{ row, column }, move] = [position(), MOVES[event.key]];
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    if (move !== undefined) {
      const cells = body.rows[clamp(row + move[0], body.rows.length)]?.cells;
      cells?.[clamp(column + move[1], cells.length)]?.focus();
    } else if (event.key === "Enter") {
      open(row, column);
    } else {
      return;
    }
    event.preventDefault();
  });
}

/**
 * @param {string[]} columns
 * @param {Value[][]} rows
 * @param {object} [options]
 * @param {HTMLTableCellElement[]} [options.headers] Replaces the plain column names.
 * @param {(row: number, column: number) => Promise<Value>} [options.fetchWhole] Fetches a value of
 *   which `rows` has only the start.
 */
export function grid(columns, rows, { headers, fetchWhole } = {}) {
  const head = element("tr", headers ?? columns.map((name) => element("th", oneLine(name))));
  for (const [index, header] of [...head.cells].entries()) {
    const type = rows.find((row) => row[index]?.type !== "null")?.[index]?.type;
    header.classList.toggle("number", type === "integer" || type === "float");
  }
  const lines = rows.map((row) => element("tr", row.map(renderCell)));
  const body = element("tbody", lines);
  enableNavigation(body, (row, column) => {
    const value = rows[row]?.[column];
    if (value === undefined) return;
    const isPart = value.size !== undefined && fetchWhole !== undefined;
    void inspect(columns[column] ?? "", isPart ? fetchWhole(row, column) : value);
  });
  return element("div", [element("table", [element("thead", [head]), body], "grid")], "scroll");
}

/**
 * Describes the rows on a page, as in "101–200 of 250 rows".
 * @param {number} page The page, counted from 0.
 * @param {number} shown
 * @param {number} [total]
 */
export function describePage(page, shown, total) {
  if (page === 0 && shown === total) return plural(shown, "row");
  if (shown === 0) return "no rows on this page";
  const [first, last] = [1, shown].map((row) => (page * PAGE_ROWS + row).toLocaleString("en"));
  const range = `${first}–${last}`;
  return total === undefined ? `rows ${range}` : `${range} of ${plural(total, "row")}`;
}

/**
 * Creates the buttons for paging. There are none if all rows are on one page.
 * @param {number} page The page, counted from 0.
 * @param {boolean} hasNext
 * @param {(page: number) => void} go
 */
export function pager(page, hasNext, go) {
  const step = (/** @type {string} */ label, /** @type {number} */ to) => {
    const created = button(label, () => go(to));
    created.name = label;
    created.disabled = to === page || to < 0;
    return created;
  };
  const next = step("Next", hasNext ? page + 1 : page);
  const steps = page > 0 || hasNext ? [step("First", 0), step("Previous", page - 1), next] : [];
  return element("span", steps, "row");
}

/**
 * Replaces the content of `container`. If a button had the focus, the new button of the same name
 * gets it, or else the first cell.
 * @param {HTMLElement} container
 * @param {Node[]} children
 */
export function replaceKeepingFocus(container, ...children) {
  const active = document.activeElement;
  const hadFocus = active instanceof HTMLButtonElement && container.contains(active);
  container.replaceChildren(...children);
  if (!hadFocus) return;
  const same = [...container.querySelectorAll("button")].find(({ name }) => name === active.name);
  (same?.disabled === false ? same : container.querySelector("td"))?.focus();
}
