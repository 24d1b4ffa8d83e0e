// @ts-check
// The cluster view, and the summary of the node in the page header.

import * as backups from "./backups.js";
import * as charts from "./charts.js";
import { consoleAt, DATABASE, members, mounts, PermissionError, problems, status } from "./node.js";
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
  at("mounts", HTMLDivElement).replaceChildren(table(titles, rows));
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

/**
 * The last successful update, and the other members at that time.
 * @type {{ time: Date, others: import("./node.js").Member[] } | undefined}
 */
let last;

/**
 * Marks the data as old after an error, and offers the other nodes.
 * @param {unknown} [error]
 */
function renderOutdated(error) {
  const notice = at("outdated", HTMLParagraphElement);
  notice.hidden = error === undefined;
  for (const id of ["warnings", "cluster-data"]) {
    at(id, HTMLDivElement).classList.toggle("outdated", error !== undefined);
  }
  if (error === undefined || last === undefined) return;
  const links = last.others.flatMap(({ id, api_addr }) => {
    const url = consoleAt(api_addr ?? "");
    if (url === undefined) return [];
    const link = element("a", `node ${id}`);
    link.href = url.href;
    return [link];
  });
  notice.replaceChildren(
    `This node doesn't respond (${errorMessage(error)}). `,
    `The data on this page is old: it dates from ${last.time.toLocaleTimeString()}. `,
    ...links.flatMap((link, index) => [index === 0 ? "Open the console of " : " or ", link]),
  );
}

export async function update() {
  if (isDenied) return;
  try {
    const own = await status();
    renderSummary(own);
    backups.render(own);
    await charts.update();
    renderProblems(await problems());
    let others = last?.others;
    if (others === undefined || !at("cluster-view", HTMLElement).hidden) {
      const [nodes, mounted] = await Promise.all([members(), mounts()]);
      renderMembers(nodes, own);
      renderMounts(mounted, nodes, own);
      others = nodes.filter((member) => member.id !== own.store.node_id);
    }
    last = { time: new Date(), others };
    renderOutdated();
  } catch (error) {
    isDenied = error instanceof PermissionError;
    const problem = `no status: ${errorMessage(error)}`;
    at("where", HTMLParagraphElement).textContent = isDenied ? "" : problem;
    if (isDenied || last === undefined) {
      at("warnings", HTMLDivElement).replaceChildren(errorNotice(error));
    } else {
      renderOutdated(error);
    }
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
