// @ts-check
// Client for the node's HTTP API.

/**
 * @typedef {{ columns?: string[], types?: string[], values?: unknown[][], rows_affected?: number, last_insert_id?: number,
 *   error?: string, time?: number }} Result
 * @typedef {{ results?: Result[], error?: string, time?: number }} SqlResponse
 * @typedef {{ id: string, api_addr?: string, addr?: string, voter: boolean, reachable: boolean, leader: boolean, error?: string }} Member
 */

/**
 * @param {string} path
 * @param {RequestInit} [options]
 */
async function request(path, options) {
  const response = await fetch(path, options);
  const text = await response.text();
  if (!response.ok) throw new Error(text.trim() || `${response.status} ${response.statusText}`);
  return text;
}

/**
 * Runs statements that read or write.
 * @param {string[]} statements
 * @param {{ level?: string, transaction?: boolean }} [options]
 * @returns {Promise<SqlResponse>}
 */
export async function run(statements, { level = "weak", transaction = false } = {}) {
  const path = `/db/request?timings&level=${level}${transaction ? "&transaction" : ""}`;
  const headers = { "Content-Type": "application/json" };
  return JSON.parse(await request(path, { method: "POST", headers, body: JSON.stringify(statements) }));
}

/** @returns {Promise<Member[]>} */
export async function members() {
  return JSON.parse(await request("/nodes?ver=2&nonvoters&timeout=2s")).nodes;
}

/** Fetches this node's status. */
export async function status() {
  return JSON.parse(await request("/status"));
}

/**
 * Fetches the values of `/metrics`, keyed by name without the `sqlrep_` prefix.
 * @returns {Promise<Map<string, number>>}
 */
export async function metrics() {
  /** @type {Map<string, number>} */
  const found = new Map();
  for (const line of (await request("/metrics")).split("\n")) {
    const [name, value] = line.split(" ");
    if (name?.startsWith("sqlrep_")) found.set(name.slice("sqlrep_".length), Number(value));
  }
  return found;
}
