// @ts-check
// DOM helpers. User data is always inserted as text and never parsed as HTML.

/**
 * @param {string} name
 * @param {string | (Node | string)[]} [children]
 * @param {string} [className]
 */
export function element(name, children = [], className = "") {
  const created = document.createElement(name);
  created.append(...(typeof children === "string" ? [children] : children));
  if (className !== "") created.className = className;
  return created;
}

/**
 * Returns the element with this id, and checks its type.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 */
export function at(id, type) {
  const found = document.getElementById(id);
  if (!(found instanceof type)) throw new Error(`element #${id} not found`);
  return found;
}

/** @param {unknown} value A value, or a finished cell. */
function cell(value) {
  if (value instanceof HTMLTableCellElement) return value;
  if (value === null || value === undefined) return element("td", "NULL", "nothing");
  const text = typeof value === "string" ? value : JSON.stringify(value);
  return element("td", text, typeof value === "number" ? "number" : "");
}

/**
 * @param {string[]} columns
 * @param {unknown[][]} rows
 */
export function table(columns, rows) {
  const head = element("tr", columns.map((column) => element("th", column)));
  const body = rows.map((row) => element("tr", row.map(cell)));
  const tableElement = element("table", [element("thead", [head]), element("tbody", body)]);
  const wrapper = element("div", [tableElement], "scroll");
  wrapper.tabIndex = 0;
  return wrapper;
}
