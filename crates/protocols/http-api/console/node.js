// @ts-check
// Client for the node's HTTP API.

/**
 * @typedef {{ id: string, api_addr?: string, addr?: string, voter: boolean, reachable: boolean,
 *   leader: boolean }} Member
 * @typedef {{ place: string, backed_up_index: number | null, stored_unix_ms: number | null,
 *   behind_ms: number, proven_unix_ms: number | null, failing: string | null }} Backup
 * @typedef {{ destination: string, stored_unix_ms: number | null,
 *   failing: string | null }} AutoBackup
 * @typedef {{ successes: number, failures: number, succeeded_unix_ms: number | null,
 *   failing: string | null }} Task
 * @typedef {{ node: string, kind: string, message: string }} Problem
 * @typedef {{ node: string, path: string, database: string | null, connections: number,
 *   application: { name: string, state: string } | null }} Mount
 * @typedef {{ id: string, node: string, kind: string, user: string | null, client: string,
 *   age_ms: number, idle: boolean, holds_writer: boolean, database: string | null,
 *   sql: string }} Activity
 * @typedef {{ sql: string, calls: number, errors: number, rows: number, total_ms: number,
 *   max_ms: number, database: string | null }} Totals
 * @typedef {{ positions: Record<string, number>, auto_backup: AutoBackup | null,
 *   tasks: Record<string, Task>,
 *   singletons?: Record<string, { node: string, running: boolean }> }} Duties
 * @typedef {{ node: string, error: string }} Missing
 * @typedef {{ node: string, metrics: Record<string, number> }} Workload
 * @typedef {object} Status
 * @property {{ uptime: string }} node
 * @property {{ node_id: string, db_applied_index: number, leader: { node_id: string },
 *   raft: { last_log_index: number }, sqlite3: { db_size_friendly: string } }} store
 * @property {Duties & { mode: string, backup: Backup | null, leader?: Duties,
 *   metrics: Record<string, number> }} sqlrep
 */

/** The part of the console's path that selects a database, as in `/dbs/NAME/console/`. */
const PREFIX = location.pathname.match(/^\/dbs\/[^/]*/)?.[0] ?? "";

/** The name of the database that the path selects, or an empty string. */
export const DATABASE = decodeURIComponent(PREFIX.slice("/dbs/".length));

/**
 * Returns the URL of a route, for the selected database.
 * @param {string} path
 */
export function urlOf(path) {
  return new URL(PREFIX + path, location.origin);
}

/**
 * Returns the URL of this page on another node.
 * @param {string} address
 */
export function consoleAt(address) {
  const url = URL.canParse(address) ? new URL(address) : undefined;
  if (url?.protocol !== "http:" && url?.protocol !== "https:") return undefined;
  return new URL(`${PREFIX}/console/${location.hash}`, url);
}

/** A machine that has lost power never resets its connections, so a poll needs a time limit. */
const POLL_TIMEOUT_MS = 10_000;

/**
 * Requests a part of the cluster's status.
 * @param {string} path
 */
function poll(path) {
  return request(path, "status", { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) });
}

/** The user lacks the permission for a request. */
export class PermissionError extends Error {
  /** @param {string} permission */
  constructor(permission) {
    super(`This needs the ${permission} permission.`);
  }
}

/**
 * Rewords the messages that the node phrases for libSQL's drivers.
 * @param {string} message
 */
export function reword(message) {
  return message.replace(/^Namespace `(.*)` doesn't exist$/s, 'The database "$1" doesn\'t exist.');
}

/**
 * @param {string} path
 * @param {string} permission The permission that the request needs.
 * @param {RequestInit} [options]
 */
async function request(path, permission, options) {
  const response = await fetch(urlOf(path), options);
  const text = await response.text();
  if (response.status === 401) throw new PermissionError(permission);
  if (response.ok) return text;
  const isJson = response.headers.get("Content-Type")?.startsWith("application/json");
  const message = isJson ? JSON.parse(text).message : text.trim();
  throw new Error(reword(message || `${response.status} ${response.statusText}`));
}

/**
 * Splits SQL text into statements.
 * @param {string} sql
 * @returns {Promise<string[]>}
 */
export async function split(sql) {
  return JSON.parse(await request("/v1/split", "query", { method: "POST", body: sql }));
}

/** @returns {Promise<{ names: string[], selected: string }>} */
export async function databases() {
  return JSON.parse(await request("/v1/databases", "query"));
}

/** @returns {Promise<Member[]>} */
export async function members() {
  return JSON.parse(await poll("/nodes?ver=2&nonvoters&timeout=2s")).nodes;
}

/** @returns {Promise<Status>} */
export async function status() {
  return JSON.parse(await poll("/status?leader"));
}

/** @returns {Promise<Problem[]>} */
export async function problems() {
  return JSON.parse(await poll("/v1/problems")).problems;
}

/** @returns {Promise<Mount[]>} */
export async function mounts() {
  return JSON.parse(await poll("/v1/mounts")).mounts;
}

/** @returns {Promise<{ activity: Activity[], missing: Missing[] }>} */
export async function activity() {
  return JSON.parse(await request("/v1/activity", "activity"));
}

/** @returns {Promise<Totals[]>} */
export async function statistics() {
  return JSON.parse(await request("/v1/statistics", "activity")).statements;
}

/**
 * Cancels a statement or a transaction, and returns what has happened.
 * @param {string} id
 * @returns {Promise<string>}
 */
export async function cancel(id) {
  const path = `/v1/activity/${encodeURIComponent(id)}`;
  return JSON.parse(await request(path, "activity", { method: "DELETE" })).message;
}

/** @returns {Promise<{ workload: Workload[], missing: Missing[] }>} */
export async function workload() {
  return JSON.parse(await poll("/v1/workload"));
}
