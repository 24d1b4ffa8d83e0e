// @ts-check
// Shows the result of EXPLAIN QUERY PLAN as a tree.

import { element } from "./page.js";

/** @param {import("./values.js").Value | undefined} value */
const text = (value) => (value !== undefined && "value" in value ? String(value.value) : "");

/**
 * Returns the tree, or undefined if `result` is not a plan.
 * @param {string} sql A statement without leading comments.
 * @param {import("./connection.js").Rows} result
 */
export function planTree(sql, { cols, rows }) {
  if (!/^EXPLAIN\b/i.test(sql) || cols.at(-1)?.name !== "detail") return undefined;
  const root = element("div", [element("strong", "Query plan")], "plan");
  /** The element of each step. SQLite lists a step after its parent. @type {Map<string, Element>} */
  const steps = new Map();
  for (const [id, parent, , detail] of rows) {
    const above = steps.get(text(parent)) ?? root;
    const list = above.querySelector(":scope > ul") ?? above.appendChild(element("ul"));
    steps.set(text(id), list.appendChild(element("li", [element("code", text(detail))])));
  }
  return root;
}
