// @ts-check
// The table of cluster members and their replication lag.

import { members, status } from "./node.js";
import { at, element, table } from "./page.js";

/** @param {import("./node.js").Member} member */
function role(member) {
  if (!member.reachable) return "unreachable";
  if (member.leader) return "leader";
  return member.voter ? "follower" : "read replica";
}

export async function update() {
  const container = at("members", HTMLDivElement);
  try {
    const [all, own] = await Promise.all([members(), status()]);
    const last = own.store.raft.last_log_index;
    /** @type {Record<string, number>} */
    const positions = own.sqlrep.positions;
    const rows = all.map((member) => {
      const position = member.id === own.store.node_id ? own.store.db_applied_index : positions[member.id];
      const lag = position === undefined ? "shown on the leader" : Math.max(0, last - position);
      return [member.id, role(member), member.api_addr ?? member.addr ?? "", position ?? "", lag];
    });
    container.replaceChildren(table(["node", "role", "address", "log index", "lag (entries)"], rows));
    const warnings = own.sqlrep.warnings.map((/** @type {string} */ text) => element("p", text, "bad"));
    container.append(...warnings);
    at("where", HTMLParagraphElement).replaceChildren(
      `node ${own.store.node_id}, ${own.sqlrep.mode} mode, ${own.store.sqlite3.db_size_friendly}, up ${own.node.uptime.replace(/(\.\d+)?s$/, "s")}`,
    );
  } catch (error) {
    at("where", HTMLParagraphElement).replaceChildren(String(error));
  }
}
