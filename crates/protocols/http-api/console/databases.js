// @ts-check
// The name of the page's database, and the searchable list of those that the user may see.

import * as history from "./history.js";
import { DATABASE, databases, PermissionError } from "./node.js";
import { at, element, errorNotice, patch, serial } from "./page.js";

/** A cluster can have 100,000 databases, so the others are found by searching. */
const SHOWN_MAX = 50;

const panel = at("databases", HTMLDetailsElement);
const search = at("find-database", HTMLInputElement);
const list = at("database-list", HTMLElement);

/** @type {string[]} */
let names = [];

/** Without a name in the path, the host name or the user selects the database. */
let selected = DATABASE;

/** The error of the last update. @type {unknown} */
let failure;

/** @param {string} name */
function link(name) {
  const anchor = element("a", name);
  anchor.href = `/dbs/${encodeURIComponent(name)}/console/`;
  anchor.ariaCurrent = name === selected ? "page" : null;
  return anchor;
}

function render() {
  const text = search.value;
  const found = names.filter((name) => name.toLowerCase().includes(text.toLowerCase()));
  // A short name can be a part of many others.
  found.sort((one, other) => Number(other === text) - Number(one === text));
  /** @type {HTMLElement[]} */
  const items = found.slice(0, SHOWN_MAX).map(link);
  const more = found.length - SHOWN_MAX;
  if (more > 0) items.push(element("p", `${more} more`, "quiet"));
  if (found.length === 0) items.push(element("p", "No database matches.", "quiet"));
  patch(list, ...items);
}

function renderSelected() {
  patch(at("database", HTMLParagraphElement), new Text("Database "), element("strong", selected));
  document.title = `${selected} · sqlrep`;
  history.selectDatabase(selected);
}

const update = serial(async () => {
  try {
    ({ names, selected } = await databases());
    failure = undefined;
    panel.hidden = names.every((name) => name === selected);
    renderSelected();
    render();
  } catch (error) {
    failure = error;
    panel.hidden = false;
    patch(list, errorNotice(error));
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

export function init() {
  search.addEventListener("input", render);
  search.addEventListener("keydown", (event) => {
    if (event.key === "Enter") list.querySelector("a")?.click();
  });
  panel.addEventListener("toggle", () => {
    if (!panel.open) return;
    search.focus();
    void update();
  });
  if (selected !== "") renderSelected();
}
