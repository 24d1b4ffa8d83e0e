// @ts-check
// The searchable list of the databases that the user may see.

import { DATABASE, databaseNames } from "./node.js";
import { at, element, errorNotice } from "./page.js";

/** A cluster can have 100,000 databases, so the others are found by searching. */
const SHOWN_MAX = 50;

const panel = at("databases", HTMLDetailsElement);
const search = at("find-database", HTMLInputElement);
const list = at("database-list", HTMLElement);

/** @type {string[]} */
let names = [];

/** @param {string} name */
function link(name) {
  const anchor = element("a", name);
  anchor.href = `/dbs/${encodeURIComponent(name)}/console/`;
  anchor.ariaCurrent = name === DATABASE ? "page" : null;
  return anchor;
}

function render() {
  const text = search.value;
  const found = names.filter((name) => name.toLowerCase().includes(text.toLowerCase()));
  // A short name can be a part of many others.
  found.sort((one, other) => Number(other === text) - Number(one === text));
  list.replaceChildren(...found.slice(0, SHOWN_MAX).map(link));
  const more = found.length - SHOWN_MAX;
  if (more > 0) list.append(element("p", `${more} more`, "quiet"));
  if (found.length === 0) list.append(element("p", "No database matches.", "quiet"));
}

async function update() {
  try {
    names = await databaseNames();
    panel.hidden = names.every((name) => name === (DATABASE || "default"));
    render();
  } catch (error) {
    panel.hidden = false;
    list.replaceChildren(errorNotice(error));
  }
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
  void update();
}
