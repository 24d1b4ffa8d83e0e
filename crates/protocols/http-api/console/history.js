// @ts-check
// The history of the SQL editor, which is kept in the browser's storage, for each database.

import * as draft from "./draft.js";
import { at, button, element, load, store } from "./page.js";

const ENTRIES_MAX = 100;

/** Longer texts aren't kept, so that the history fits in the storage quota of about 5 MB. */
const LENGTH_MAX = 20_000;

/** @typedef {{ database: string, sql: string }} Entry */

/** The page's database, once it is known. @type {string | undefined} */
let database;

/** The entry that was recalled or run last. */
let position = -1;

/** The text that the editor had before it showed an entry. */
let typed = "";

/**
 * Returns the entries of all databases, newest first. They are read each time, because other tabs
 * add entries too. Release 0.1.7 stored only the texts.
 * @returns {Entry[]}
 */
function allEntries() {
  const stored = load("history");
  if (!Array.isArray(stored)) return [];
  return stored.map((it) => (typeof it === "string" ? { database: "default", sql: it } : it));
}

/** @param {Entry} entry */
const isOwn = (entry) => entry.database === database;

function entries() {
  return allEntries().flatMap((entry) => (isOwn(entry) ? [entry.sql] : []));
}

/** Returns the entry that the editor shows, or -1 if it has another text. */
function shownPosition() {
  return entries()[position] === at("text", HTMLTextAreaElement).value ? position : -1;
}

/** @param {number} index */
function recall(index) {
  if (shownPosition() === -1) typed = at("text", HTMLTextAreaElement).value;
  const sql = index === -1 ? typed : entries()[index];
  if (sql === undefined) return;
  draft.replace(sql);
  position = index;
}

function render() {
  const items = entries().map((sql, index) =>
    element("li", [button(sql.slice(0, 300), () => recall(index), "recall")]),
  );
  if (items.length === 0)
    items.push(element("li", "Statements that you run appear here.", "quiet"));
  at("history", HTMLOListElement).replaceChildren(...items);
}

/**
 * Returns whether the history has kept the text.
 * @param {string} sql
 */
export function add(sql) {
  if (database === undefined || sql.trim() === "" || sql.length > LENGTH_MAX) return false;
  const others = allEntries().filter((entry) => !isOwn(entry) || entry.sql !== sql);
  const isStored = store("history", [{ database, sql }, ...others].slice(0, ENTRIES_MAX));
  [position, typed] = [0, ""];
  render();
  return isStored;
}

/** @param {string} name */
export function selectDatabase(name) {
  if (name === database) return;
  database = name;
  render();
}

export function init() {
  at("text", HTMLTextAreaElement).addEventListener("keydown", (event) => {
    if (!event.altKey || (event.key !== "ArrowUp" && event.key !== "ArrowDown")) return;
    event.preventDefault();
    recall(shownPosition() + (event.key === "ArrowUp" ? 1 : -1));
  });
  at("clear-history", HTMLButtonElement).addEventListener("click", () => {
    store("history", []);
    render();
  });
  window.addEventListener("storage", render);
  render();
}
