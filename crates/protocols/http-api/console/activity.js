// @ts-check
// The activity view: the running statements of the cluster, and the statistics of all statements.

import { activity, cancel, PermissionError, statistics } from "./node.js";
import {
  at,
  button,
  element,
  errorMessage,
  errorNotice,
  missingNotices,
  patch,
  serial,
  table,
} from "./page.js";

/** @typedef {import("./node.js").Activity} Activity */

const STATEMENTS_SHOWN = 50;

/** Set after a request was denied. Repeating it would make the browser ask for a password again. */
let isDenied = false;

/** The items in the table, by ID. @type {Map<string, Activity>} */
let listed = new Map();

/** @param {number} millis */
const time = (millis) =>
  millis < 1000 ? `${millis.toFixed(1)} ms` : `${(millis / 1000).toFixed(1)} s`;

/** @param {{ database: string | null, sql: string }} item */
function statement({ database, sql }) {
  return element("code", database ? `[${database}] ${sql}` : sql, "statement");
}

/** @param {Activity} item */
function describe({ kind, user, client, node }) {
  const what = kind === "mount" ? "mount's transaction" : kind;
  return `${what} on node ${node} (${user === null ? client : `${user}, ${client}`})`;
}

/** @param {Activity} item */
async function cancelAndReport(item) {
  const report = at("canceled", HTMLDivElement);
  const show = (/** @type {string} */ outcome, /** @type {string} */ style) =>
    report.replaceChildren(
      element("p", [`The ${describe(item)}: ${outcome}`, statement(item)], style),
    );
  show("canceling …", "notice quiet");
  try {
    show(await cancel(item.id), "notice");
  } catch (error) {
    show(errorMessage(error), "notice bad");
  }
  await update();
}

/**
 * Asks before canceling, because a refresh can move another row under the pointer at any time.
 * @param {string} id
 */
function confirmCancel(id) {
  const item = listed.get(id);
  if (item === undefined) return;
  const dialog = at("confirmation", HTMLDialogElement);
  at("chosen", HTMLDivElement).replaceChildren(
    element("p", `Cancel the ${describe(item)}?`),
    item.sql === "" ? "" : element("pre", [statement(item)]),
  );
  at("confirm-cancel", HTMLButtonElement).onclick = ({ detail: clicks }) => {
    // The second click of a double click in the table may land here.
    if (clicks > 1) return;
    dialog.close();
    void cancelAndReport(item);
  };
  dialog.showModal();
}

/** @param {Activity} item */
function activityRow(item) {
  const state = element("span", [item.idle ? "idle " : "active "]);
  if (item.holds_writer) state.append(element("span", "holds writer", "badge bad"));
  const stop = button("Cancel", ({ detail: clicks }) => clicks <= 1 && confirmCancel(item.id));
  stop.id = `cancel-${item.id}`;
  const { node, kind, user, client } = item;
  return [stop, node, kind, state, time(item.age_ms), user ?? "", client, statement(item)];
}

/** @param {import("./node.js").Totals} totals */
function statisticsRow(totals) {
  const { total_ms, calls, max_ms, rows, errors } = totals;
  const times = [total_ms, total_ms / calls, max_ms].map(time);
  const counts = [calls, rows, errors].map((count) => count.toLocaleString("en"));
  return [...times, ...counts, statement(totals)];
}

export const update = serial(async () => {
  if (isDenied || at("activity-view", HTMLElement).hidden) return;
  const running = at("running", HTMLDivElement);
  try {
    const { activity: items, missing } = await activity();
    listed = new Map(items.map((item) => [item.id, item]));
    const focused = document.activeElement?.id ?? "";
    const titles = ["", "Node", "Kind", "State", "Age", "User", "Client", "Statement"];
    patch(
      running,
      element("div", missingNotices(missing)),
      items.length > 0
        ? table(titles, items.map(activityRow))
        : element("p", "Nothing is running.", "quiet"),
    );
    if (focused.startsWith("cancel-")) {
      document.getElementById(focused)?.focus({ preventScroll: true });
    }
    const rows = (await statistics()).slice(0, STATEMENTS_SHOWN).map(statisticsRow);
    patch(
      at("statistics", HTMLDivElement),
      table(["Total", "Mean", "Max", "Calls", "Rows", "Errors", "Statement"], rows),
    );
  } catch (error) {
    isDenied = error instanceof PermissionError;
    patch(running, errorNotice(error));
  }
});

export function init() {
  const dialog = at("confirmation", HTMLDialogElement);
  at("keep-running", HTMLButtonElement).addEventListener("click", ({ detail: clicks }) => {
    if (clicks <= 1) dialog.close();
  });
}
