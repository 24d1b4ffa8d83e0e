// @ts-check
// The cluster view, and the summary of the node in the page header.

import * as backups from "./backups.js";
import * as charts from "./charts.js";
import { DATABASE, members, PermissionError, problems, status } from "./node.js";
import { at, element, errorMessage, errorNotice, plural, table } from "./page.js";

const POLL_INTERVAL_MS = 2000;

/** @param {import("./node.js").Member} member */
function role(member) {
  if (!member.reachable) return element("span", "unreachable", "badge bad");
  if (member.leader) return element("span", "leader", "badge good");
  return element("span", member.voter ? "follower" : "read replica", "badge");
}

/**
 * @param {import("./node.js").Member[]} all
 * @param {import("./node.js").Status} own
 */
function renderMembers(all, { store, sqlrep }) {
  const { positions } = sqlrep.leader ?? sqlrep;
  const last = Math.max(store.raft.last_log_index, ...Object.values(positions));
  const rows = all.map((member) => {
    const isOwn = member.id === store.node_id;
    const position = positions[member.id] ?? (isOwn ? store.db_applied_index : undefined);
    return [
      isOwn ? `${member.id} (this node)` : member.id,
      role(member),
      member.api_addr ?? member.addr ?? "",
      String(position ?? ""),
      position === undefined ? "unknown" : String(Math.max(0, last - position)),
    ];
  });
  const titles = ["Node", "Role", "Address", "Log index", "Lag (entries)"];
  at("members", HTMLDivElement).replaceChildren(table(titles, rows));
}

/** @param {import("./node.js").Status} own */
function renderSummary({ node, store, sqlrep }) {
  const facts = [
    `node ${store.node_id}`,
    `${sqlrep.mode} mode`,
    ...(DATABASE === "" ? [store.sqlite3.db_size_friendly] : []),
    `up ${node.uptime.replace(/^[\d.]+[mµn]s$/, "0s").replace(/\.\d+s$/, "s")}`,
  ];
  at("where", HTMLParagraphElement).textContent = facts.join(" · ");
}

/** @param {import("./node.js").Problem[]} all */
function renderProblems(all) {
  const notices = all.map((it) => element("p", `Node ${it.node}: ${it.message}`, "notice bad"));
  at("warnings", HTMLDivElement).replaceChildren(...notices);
  const alarm = at("alarm", HTMLSpanElement);
  alarm.hidden = all.length === 0;
  alarm.textContent = plural(all.length, "problem");
}

/** Set after a request was denied. Repeating it would make the browser ask for a password again. */
let isDenied = false;

export async function update() {
  if (isDenied) return;
  try {
    const own = await status();
    renderSummary(own);
    backups.render(own);
    await charts.update();
    renderProblems(await problems());
    if (!at("cluster-view", HTMLElement).hidden) renderMembers(await members(), own);
  } catch (error) {
    isDenied = error instanceof PermissionError;
    const problem = `no status: ${errorMessage(error)}`;
    at("where", HTMLParagraphElement).textContent = isDenied ? "" : problem;
    at("warnings", HTMLDivElement).replaceChildren(errorNotice(error));
  }
}

async function poll() {
  if (!document.hidden) await update();
  setTimeout(poll, POLL_INTERVAL_MS);
}

export function init() {
  charts.init();
  void poll();
}
