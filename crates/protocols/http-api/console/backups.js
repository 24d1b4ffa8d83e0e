// @ts-check
// The state of backups and of other scheduled tasks.

import { at, element, patch } from "./page.js";

/** @typedef {import("./node.js").Status} Status */

/** @type {Record<string, string | undefined>} */
const TASK_TITLES = {
  auto_restore: "Automatic restore",
  auto_vacuum: "Scheduled VACUUM",
  auto_optimize: "Scheduled PRAGMA optimize",
  backup_snapshot: "Backup snapshots",
  backup_compaction: "Backup compaction",
  backup_retention: "Backup retention",
  mount_check: "Check of the mounts",
};

/** @param {number | null} unixMs */
const formatTime = (unixMs) => (unixMs === null ? "not yet" : new Date(unixMs).toLocaleString());

/**
 * @param {string} title
 * @param {{ failing: string | null, state: string }} condition
 * @param {Record<string, string>} facts
 */
function card(title, { failing, state }, facts) {
  const style = state === "OK" ? "badge good" : "badge";
  const badge = failing ? element("span", "failing", "badge bad") : element("span", state, style);
  const terms = Object.entries(facts).flatMap(([term, fact]) => [
    element("dt", term),
    element("dd", fact),
  ]);
  const cause = failing ? [element("p", failing, "bad")] : [];
  return element("article", [element("h3", [title, badge]), ...cause, element("dl", terms)]);
}

/**
 * @param {string} title
 * @param {string} flag
 */
const unconfigured = (title, flag) =>
  card(title, { failing: null, state: "not configured" }, { "Enable with": flag });

/** @param {Status} status */
export function render({ sqlrep }) {
  const { backup, leader } = sqlrep;
  const full = (leader ?? sqlrep).auto_backup;
  const tasks = { ...sqlrep.tasks, ...leader?.tasks };
  /**
   * Only the leader runs the tasks, so an earlier success on another node says nothing about now.
   * @param {string | null} failing
   * @param {number | null} succeeded
   */
  const scheduled = (failing, succeeded) => {
    const state = succeeded === null ? "waiting" : "OK";
    return { failing, state: leader ? state : "unknown" };
  };
  const cards = [];
  if (backup === null) {
    cards.push(unconfigured("Continuous backup", "--backup"));
  } else {
    let state = backup.backed_up_index === null ? "waiting" : "OK";
    if (backup.behind_ms > 60_000) state = "lagging";
    const facts = {
      Destination: backup.place,
      "Last upload": formatTime(backup.stored_unix_ms),
      Lag: backup.behind_ms === 0 ? "up to date" : `${(backup.behind_ms / 1000).toFixed(1)} s`,
      "Last verified": formatTime(backup.proven_unix_ms),
    };
    cards.push(card("Continuous backup", { failing: backup.failing, state }, facts));
  }
  if (full !== null) {
    const facts = { Destination: full.destination, "Last upload": formatTime(full.stored_unix_ms) };
    cards.push(card("Scheduled full backups", scheduled(full.failing, full.stored_unix_ms), facts));
  }
  const healthy = [];
  for (const [name, task] of Object.entries(tasks)) {
    if (name === "auto_backup") continue;
    const title = TASK_TITLES[name] ?? name;
    const condition = scheduled(task.failing, task.succeeded_unix_ms);
    if (task.failing === null) {
      healthy.push(`${title}: ${condition.state}`);
      continue;
    }
    const facts = {
      "Last success": formatTime(task.succeeded_unix_ms),
      Runs: `${task.successes} succeeded, ${task.failures} failed`,
    };
    cards.push(card(title, condition, facts));
  }
  at("healthy-tasks", HTMLParagraphElement).textContent = healthy.join(" · ");
  patch(at("backups", HTMLDivElement), ...cards);
}
