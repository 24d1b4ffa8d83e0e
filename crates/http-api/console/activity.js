// @ts-check
// The activity view: the running statements of the cluster, and the statistics of all statements.

import { activity, cancel, PermissionError, statistics } from "./node.js";
import { at, button, element, errorNotice, table } from "./page.js";

const POLL_INTERVAL_MS = 2000;

const STATEMENTS_SHOWN = 50;

/** Set after a request was denied. Repeating it would make the browser ask for a password again. */
let isDenied = false;

/** @param {number} millis */
const time = (millis) =>
  millis < 1000 ? `${millis.toFixed(1)} ms` : `${(millis / 1000).toFixed(1)} s`;

/** @param {string} id */
async function cancelAndReport(id) {
  const report = at("canceled", HTMLDivElement);
  report.replaceChildren(element("p", `canceling ${id} …`, "quiet"));
  try {
    report.replaceChildren(element("p", `${id}: ${await cancel(id)}`, "notice"));
  } catch (error) {
    report.replaceChildren(errorNotice(error));
  }
  await update();
}

/** @param {{ database: string | null, sql: string }} item */
function statement({ database, sql }) {
  return element("code", database ? `[${database}] ${sql}` : sql);
}

/** @param {import("./node.js").Activity} item */
function activityRow(item) {
  const state = element("span", [item.idle ? "idle " : "active "]);
  if (item.holds_writer) state.append(element("span", "holds writer", "badge bad"));
  const stop = button("Cancel", () => void cancelAndReport(item.id));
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

export async function update() {
  if (isDenied || at("activity-view", HTMLElement).hidden) return;
  const running = at("running", HTMLDivElement);
  try {
    const { activity: items, missing } = await activity();
    const focused = document.activeElement?.id ?? "";
    const titles = ["", "Node", "Kind", "State", "Age", "User", "Client", "Statement"];
    running.replaceChildren(
      ...missing.map(({ node, error }) => errorNotice(`Node ${node} is not included: ${error}`)),
      items.length > 0
        ? table(titles, items.map(activityRow))
        : element("p", "Nothing is running.", "quiet"),
    );
    if (focused.startsWith("cancel-")) document.getElementById(focused)?.focus();
    const rows = (await statistics()).slice(0, STATEMENTS_SHOWN).map(statisticsRow);
    at("statistics", HTMLDivElement).replaceChildren(
      table(["Total", "Mean", "Max", "Calls", "Rows", "Errors", "Statement"], rows),
    );
  } catch (error) {
    isDenied = error instanceof PermissionError;
    running.replaceChildren(errorNotice(error));
  }
}

export async function poll() {
  if (!document.hidden) await update();
  setTimeout(poll, POLL_INTERVAL_MS);
}
