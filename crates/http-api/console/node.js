// @ts-check
// Client for the node's HTTP API.

/**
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
 * Splits SQL text into statements.
 * @param {string} sql
 * @returns {Promise<string[]>}
 */
export async function split(sql) {
  return JSON.parse(await request("/v1/split", { method: "POST", body: sql }));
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
