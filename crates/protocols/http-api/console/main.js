// @ts-check
// Entry point of the console. All data comes from the node that serves the page.
//
// The fragment of the URL selects the view: `#sql`, `#activity`, `#cluster` or `#table=NAME&…`.

import * as activity from "./activity.js";
import * as browse from "./browse.js";
import * as charts from "./charts.js";
import * as cluster from "./cluster.js";
import * as databases from "./databases.js";
import { at, load, repeat, store } from "./page.js";
import * as schema from "./schema.js";
import { parseSelection } from "./selection.js";
import * as sql from "./sql.js";
import * as transaction from "./transaction.js";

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

/** The state of the cluster at the last update of the sidebar. @type {cluster.Version | undefined} */
let shown;

/**
 * Follows the changes of other clients. An idle cluster gets no queries, which would show up in the
 * charts. For a user who may not read the status, the tables are polled instead.
 */
async function refreshSidebar() {
  const [before, now] = [shown, cluster.version()];
  shown = now;
  await Promise.all([
    schema.refresh(now === undefined || now.index !== before?.index),
    databases.refresh(now?.databases !== before?.databases),
  ]);
}

/** @param {() => Promise<unknown>} update */
const whileVisible = (update) => repeat(() => (document.hidden ? undefined : update()));

initTheme();
sql.init();
databases.init();
schema.init();
browse.init();
activity.init();
charts.init();
route();
void databases.refresh(true);
void whileVisible(cluster.update);
void whileVisible(activity.update);
void whileVisible(refreshSidebar);
void repeat(transaction.check);
window.addEventListener("focus", () => void databases.refresh(true));
window.addEventListener("hashchange", () => {
  route();
  if (location.hash === "#cluster") void cluster.update();
  void activity.update();
});
// A link to the current address causes no event, but selecting the open table should reload it.
at("schema", HTMLElement).addEventListener("click", ({ target }) => {
  if (target instanceof Element && target.closest("a")?.href === location.href) route();
});
narrow.addEventListener("change", () => {
  at("sidebar", HTMLDetailsElement).open = !narrow.matches;
});
