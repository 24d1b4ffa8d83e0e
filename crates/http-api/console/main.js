// @ts-check
// Entry point of the console. All data comes from the node that serves the page.
//
// The fragment of the URL selects the view: `#sql`, `#activity`, `#cluster` or `#table=NAME&…`.

import * as activity from "./activity.js";
import * as browse from "./browse.js";
import * as cluster from "./cluster.js";
import * as databases from "./databases.js";
import { DATABASE } from "./node.js";
import { at, load, store } from "./page.js";
import * as schema from "./schema.js";
import { parseSelection } from "./selection.js";
import * as sql from "./sql.js";

/** Matches while the list of tables is above the view instead of beside it, as in console.css. */
const narrow = matchMedia("(max-width: 48rem)");

/** The name of the open table. @type {string | undefined} */
let openTable;

function route() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  const view = ["table", "activity", "cluster"].find((name) => parameters.has(name)) ?? "sql";
  for (const name of ["sql", "table", "activity", "cluster"]) {
    at(`${name}-view`, HTMLElement).hidden = name !== view;
    const link = document.getElementById(`${name}-link`);
    if (link !== null) link.ariaCurrent = name === view ? "page" : null;
  }
  const table = parameters.get("table") ?? undefined;
  schema.select(table);
  if (table !== undefined) {
    void browse.show(parseSelection(parameters));
    if (table !== openTable) at("table-name", HTMLHeadingElement).focus();
  }
  openTable = table;
  // On a phone, the focus would open the keyboard.
  if (view === "sql" && !narrow.matches) at("text", HTMLTextAreaElement).focus();
  at("sidebar", HTMLDetailsElement).open = !narrow.matches;
}

function initTheme() {
  const theme = at("theme", HTMLSelectElement);
  const apply = () => {
    document.documentElement.dataset.theme = theme.value;
  };
  theme.value = String(load("theme") ?? "");
  theme.addEventListener("change", () => {
    store("theme", theme.value);
    apply();
  });
  apply();
}

if (DATABASE !== "") {
  at("title", HTMLHeadingElement).textContent = DATABASE;
  document.title = `${DATABASE} · sqlrep`;
}
initTheme();
sql.init();
databases.init();
schema.init();
browse.init();
route();
cluster.init();
void activity.poll();
void schema.update();
window.addEventListener("hashchange", () => {
  route();
  if (location.hash === "#cluster") void cluster.update();
  void activity.update();
});
narrow.addEventListener("change", () => {
  at("sidebar", HTMLDetailsElement).open = !narrow.matches;
});
