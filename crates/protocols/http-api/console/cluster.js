// @ts-check
// The cluster view, and the summary of the node in the page header.

import * as backups from "./backups.js";
import * as charts from "./charts.js";
import { consoleAt, DATABASE, members, mounts, PermissionError, problems, status } from "./node.js";
import { at, element, errorMessage, errorNotice, patch, plural, serial, table } from "./page.js";

/** @typedef {{ index: number, databases: number | undefined }} Version */

const MEMBER_TITLES = ["Node", "Role", "Address", "Log index", "Lag (entries)"];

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
  patch(at("members", HTMLDivElement), table(MEMBER_TITLES, rows));
}

/**
 * Lists the members without their roles, which may have changed since this node last responded.
 * @param {import("./node.js").Member[]} all
 * @param {string} own
 */
function renderLostMembers(all, own) {
  const rows = all.map((member) => [
    member.id === own ? `${member.id} (this node)` : member.id,
    member.id === own ? role({ ...member, reachable: false }) : "unknown",
    member.api_addr ?? member.addr ?? "",
    "",
    "unknown",
  ]);
  patch(at("members", HTMLDivElement), table(MEMBER_TITLES, rows));
}

/**
 * Returns the application of a mount, or else the singletons that run on its node.
 * @param {import("./node.js").Mount} mount
 * @param {import("./node.js").Status} own
 */
function application({ application, node }, { sqlrep }) {
  if (application === null) {
    const singletons = Object.entries(sqlrep.leader?.singletons ?? {});
    const here = singletons.filter(([, it]) => it.running && it.node === node);
    return here.map(([name]) => `${name} is running`).join(", ");
  }
  const { name, state } = application;
  if (state === "running") return element("span", `${name} is running`, "badge good");
  if (state === "waiting") return element("span", `${name} is standing by`, "badge");
  return element("span", `${name} is stopped`, "badge bad");
}

/**
 * A member without a mount gets a row too, because an application there would write locally.
 * @param {import("./node.js").Mount[]} all
 * @param {import("./node.js").Member[]} nodes
 * @param {import("./node.js").Status} own
 */
function renderMounts(all, nodes, own) {
  at("mounts-panel", HTMLDivElement).hidden = all.length === 0;
  const rows = nodes.flatMap(({ id, reachable }) => {
    const listed = all.filter((mount) => mount.node === id);
    if (listed.length === 0) return [[id, reachable ? "none reported" : "unknown", "", ""]];
    return listed.map((it) => [id, it.path, String(it.connections), application(it, own)]);
  });
  const titles = ["Node", "Mount", "Connections", "Application"];
  patch(at("mounts", HTMLDivElement), table(titles, rows));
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
  patch(at("warnings", HTMLDivElement), ...notices);
  const alarm = at("alarm", HTMLSpanElement);
  alarm.hidden = all.length === 0;
  alarm.textContent = plural(all.length, "problem");
}

/** Set after a request was denied. Repeating it would make the browser ask for a password again. */
let isDenied = false;

/**
 * The last successful update.
 * @type {{ time: Date, own: import("./node.js").Status, nodes: import("./node.js").Member[] }
 *   | undefined}
 */
let last;

/**
 * Returns values that change when the cluster's data or its number of databases does.
 * @returns {Version | undefined}
 */
export function version() {
  if (last === undefined) return undefined;
  return { index: last.own.store.db_applied_index, databases: last.own.sqlrep.metrics.databases };
}

/**
 * Marks the data as old after an error, and offers the other nodes that were reachable.
 * @param {unknown} [error]
 */
function renderOutdated(error) {
  const notice = at("outdated", HTMLDivElement);
  notice.hidden = error === undefined;
  for (const id of ["warnings", "cluster-data"]) {
    at(id, HTMLDivElement).classList.toggle("outdated", error !== undefined);
  }
  if (error === undefined || last === undefined) return;
  const own = last.own.store.node_id;
  renderLostMembers(last.nodes, own);
  const others = last.nodes.filter(({ id, reachable }) => reachable && id !== own);
  const links = others.flatMap(({ id, api_addr }) => {
    const url = consoleAt(api_addr ?? "");
    if (url === undefined) return [];
    const link = element("a", `node ${id}`);
    link.href = url.href;
    return [link];
  });
  const parts = [
    `This node doesn't respond (${errorMessage(error)}). `,
    `The data on this page is old: it dates from ${last.time.toLocaleTimeString()}. `,
    ...links.flatMap((link, index) => [index === 0 ? "Open the console of " : " or ", link]),
  ];
  patch(notice, element("p", parts, "notice bad"));
}

export const update = serial(async () => {
  if (isDenied) return;
  try {
    const own = await status();
    renderSummary(own);
    backups.render(own);
    // Each of these may wait for a member that is down.
    const isShown = !at("cluster-view", HTMLElement).hidden;
    const [nodes, mounted] = await Promise.all([
      members(),
      isShown ? mounts() : undefined,
      problems().then(renderProblems),
      charts.update(),
    ]);
    renderMembers(nodes, own);
    if (mounted !== undefined) renderMounts(mounted, nodes, own);
    last = { time: new Date(), own, nodes };
    renderOutdated();
  } catch (error) {
    isDenied = error instanceof PermissionError;
    const problem = `no status: ${errorMessage(error)}`;
    at("where", HTMLParagraphElement).textContent = isDenied ? "" : problem;
    if (isDenied || last === undefined) {
      patch(at("warnings", HTMLDivElement), errorNotice(error));
    } else {
      renderOutdated(error);
    }
  }
});
