// @ts-check
// The history of the SQL editor, which is kept in the browser's storage.

import { at, button, element, load, store } from "./page.js";

const ENTRIES_MAX = 100;

/** Longer texts aren't kept, so that the history fits in the storage quota of about 5 MB. */
const LENGTH_MAX = 20_000;

/** The entry that the editor shows, or -1 for the text that the user has typed. */
let position = -1;

/** The typed text, while the editor shows an entry. */
let draft = "";

/**
 * Returns the entries, newest first. They are read each time, because other tabs add entries too.
 * @returns {string[]}
 */
function entries() {
  const stored = load("history");
  return Array.isArray(stored) ? stored.filter((entry) => typeof entry === "string") : [];
}

/** @param {number} index */
function recall(index) {
  const editor = at("text", HTMLTextAreaElement);
  const sql = index === -1 ? draft : entries()[index];
  if (sql === undefined) return;
  if (position === -1 && index !== -1) draft = editor.value;
  if (position !== -1 || index !== -1) editor.value = sql;
  position = index;
  editor.focus();
}

function render() {
  const items = entries().map((sql, index) =>
    element("li", [button(sql.slice(0, 300), () => recall(index))]),
  );
  if (items.length === 0)
    items.push(element("li", "Statements that you run appear here.", "quiet"));
  at("history", HTMLOListElement).replaceChildren(...items);
}

/** @param {string} sql */
export function add(sql) {
  if (sql.trim() === "" || sql.length > LENGTH_MAX) return;
  store("history", [sql, ...entries().filter((entry) => entry !== sql)].slice(0, ENTRIES_MAX));
  [position, draft] = [0, ""];
  render();
}

export function init() {
  const editor = at("text", HTMLTextAreaElement);
  editor.addEventListener("input", () => {
    position = -1;
  });
  editor.addEventListener("keydown", (event) => {
    if (!event.altKey || (event.key !== "ArrowUp" && event.key !== "ArrowDown")) return;
    event.preventDefault();
    recall(position + (event.key === "ArrowUp" ? 1 : -1));
  });
  at("clear-history", HTMLButtonElement).addEventListener("click", () => {
    store("history", []);
    position = -1;
    render();
  });
  window.addEventListener("storage", render);
  render();
}
