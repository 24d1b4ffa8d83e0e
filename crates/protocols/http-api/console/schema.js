// @ts-check
// The list of tables and views, and the description of one of them. Both show the committed schema.

import { query } from "./connection.js";
import { oneLine } from "./grid.js";
import { PermissionError } from "./node.js";
import { at, element, errorNotice, patch, serial } from "./page.js";
import { formatValue, quoteName, quoteText } from "./values.js";

/**
 * @typedef {{ name: string, type: string, isKey: boolean }} Column
 * @typedef {object} Table
 * @property {string} name
 * @property {Column[]} columns
 * @property {string[]} key SQL expressions that identify a row. A view has none.
 * @property {string | undefined} rowid The name of the rowid, if that is the key.
 * @property {string} definition The CREATE statements of the table, its indexes and its triggers.
 */

const LIST = `SELECT name, type FROM pragma_table_list
  WHERE schema = 'main' AND name <> 'sqlite_schema' ORDER BY name COLLATE NOCASE`;

/** @type {{ name: string, group: string }[]} */
let entries = [];

/** @type {string | undefined} */
let selected;

/** The error of the last update. @type {unknown} */
let failure;

/** @param {string} sql */
async function queryTexts(sql) {
  return (await query(sql)).rows.map((row) => row.map((value) => formatValue(value)));
}

/**
 * @param {string} name
 * @returns {Promise<Table>}
 */
export async function describe(name) {
  const literal = quoteText(name);
  const [[listed], fields, statements] = await Promise.all([
    queryTexts(`SELECT type, wr FROM pragma_table_list(${literal}) WHERE schema = 'main'`),
    queryTexts(`SELECT name, type, pk FROM pragma_table_xinfo(${literal}) WHERE hidden <> 1`),
    queryTexts(`SELECT sql || ';' FROM sqlite_schema WHERE tbl_name = ${literal} COLLATE NOCASE
      AND sql NOT NULL ORDER BY type NOT IN ('table', 'view'), type, name`),
  ]);
  if (listed === undefined) throw new Error(`no such table: ${name}`);
  const columns = fields.map(([name = "", type = "", pk]) => ({ name, type, isKey: pk !== "0" }));
  const names = columns.map((column) => column.name.toLowerCase());
  let key = ["rowid", "_rowid_", "oid"].filter((alias) => !names.includes(alias)).slice(0, 1);
  if (listed[0] === "view" || listed[0] === "virtual") {
    key = [];
  } else if (listed[1] === "1") {
    const primary = fields.filter(([, , pk]) => pk !== "0");
    primary.sort((a, b) => Number(a[2]) - Number(b[2]));
    key = primary.map(([name = ""]) => quoteName(name));
  }
  const rowid = listed[1] === "1" ? undefined : key[0];
  return { name, columns, key, rowid, definition: statements.flat().join("\n") };
}

/** @param {string} name */
function renderLink(name) {
  const link = element("a", oneLine(name));
  link.href = `#${new URLSearchParams({ table: name })}`;
  link.title = name;
  if (name === selected) link.ariaCurrent = "page";
  return element("li", [link]);
}

function render() {
  const wanted = at("find", HTMLInputElement).value.toLowerCase();
  const found = entries.filter(({ name }) => name.toLowerCase().includes(wanted));
  const groups = ["Tables", "Views", "Internal tables"].flatMap((title) => {
    const links = found.filter(({ group }) => group === title).map(({ name }) => renderLink(name));
    return links.length === 0 ? [] : [element("h2", title), element("ul", links)];
  });
  const nothing = element("p", entries.length === 0 ? "No tables yet." : "No match.", "quiet");
  patch(at("schema", HTMLElement), ...(groups.length > 0 ? groups : [nothing]));
}

export const update = serial(async () => {
  try {
    entries = (await queryTexts(LIST)).map(([name = "", type]) => {
      if (type === "shadow" || /^sqlite_/i.test(name)) return { name, group: "Internal tables" };
      return { name, group: type === "view" ? "Views" : "Tables" };
    });
    failure = undefined;
    render();
  } catch (error) {
    entries = [];
    failure = error;
    patch(at("schema", HTMLElement), errorNotice(error));
  }
});

/**
 * Updates the list if it may be out of date.
 * @param {boolean} hasChanged
 */
export async function refresh(hasChanged) {
  if (failure instanceof PermissionError) return;
  if (hasChanged || failure !== undefined) await update();
}

/**
 * Marks the table that is open.
 * @param {string | undefined} name
 */
export function select(name) {
  selected = name;
  if (entries.length > 0) render();
}

export function init() {
  const find = at("find", HTMLInputElement);
  find.addEventListener("input", render);
  find.addEventListener("keydown", (event) => {
    if (event.key === "Enter") at("schema", HTMLElement).querySelector("a")?.click();
  });
  document.addEventListener("keydown", (event) => {
    const isTyping = event.target instanceof Element && event.target.matches("input, textarea");
    if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    at("sidebar", HTMLDetailsElement).open = true;
    find.focus();
    find.select();
  });
}
