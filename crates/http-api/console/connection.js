// @ts-check
// An emulated SQLite connection: a stream of libSQL's Hrana protocol over HTTP.

import { split } from "./node.js";

/**
 * @typedef {{ type: "null" } | { type: "integer" | "text", value: string } | { type: "float", value: number }
 *   | { type: "blob", base64: string }} Value
 * @typedef {{ cols: { name: string }[], rows: Value[][], affected_row_count: number, query_duration_ms: number }} Result
 * @typedef {{ result: Result } | { error: string }} Outcome
 * @typedef {{ stmt: { sql: string }, condition?: object }} Step
 */

/** Time after which the node rolls back an idle transaction, which may be blocking all writers. */
export const IDLE_SECONDS = 60;

const OPTIONS = `defaults=sqlite&idle_ms=${IDLE_SECONDS * 1000}&total_ms=3600000`;

/** @param {number} step */
const succeeded = (step) => ({ type: "ok", step });

/**
 * Returns the steps of a batch that stops at the first error.
 * @param {string[]} statements
 * @returns {Step[]}
 */
function chain(statements) {
  return statements.map((sql, at) => ({ stmt: { sql }, condition: at === 0 ? undefined : succeeded(at - 1) }));
}

/**
 * Returns the steps of a batch that commits all statements or none.
 * @param {string[]} statements
 * @returns {Step[]}
 */
function atomic(statements) {
  const steps = chain(["BEGIN", ...statements, "COMMIT"]);
  return [...steps, { stmt: { sql: "ROLLBACK" }, condition: { type: "not", cond: succeeded(steps.length - 1) } }];
}

export class Connection {
  /** @type {string | null} */
  #baton = null;

  /** Whether a transaction was open after the last request. */
  inTransaction = false;

  /**
   * Runs the statements in `sql` until one fails, and returns the outcomes of those that ran.
   * @param {string} sql
   * @param {{ level?: string, transaction?: boolean }} [options] `transaction` wraps the statements
   *   in a transaction, and must not be set while one is open.
   * @returns {Promise<Outcome[]>}
   */
  async run(sql, { level = "weak", transaction = false } = {}) {
    const statements = await split(sql);
    const steps = transaction ? atomic(statements) : chain(statements);
    const [batch, autocommit] = await this.#send([{ type: "batch", batch: { steps } }, { type: "get_autocommit" }], level);
    this.inTransaction = !autocommit.response.is_autocommit;
    if (batch.type === "error") return [{ error: batch.error.message }];
    const { step_results: results, step_errors: errors } = batch.response.result;
    const first = transaction ? 1 : 0;
    /** @type {Outcome[]} */
    const outcomes = [];
    for (const at of steps.keys()) {
      if (errors[at]) return [...outcomes, { error: errors[at].message }];
      if (at >= first && at < first + statements.length) outcomes.push({ result: results[at] });
    }
    return outcomes;
  }

  /** Rolls back an open transaction and resets the connection. Works while the page is unloading. */
  close() {
    const body = JSON.stringify({ baton: this.#baton, requests: [{ type: "close" }] });
    if (this.inTransaction) navigator.sendBeacon("/v3/pipeline", body);
    this.#reset();
  }

  #reset() {
    this.#baton = null;
    this.inTransaction = false;
  }

  /**
   * @param {object[]} requests
   * @param {string} level
   */
  async #send(requests, level) {
    const body = JSON.stringify({ baton: this.#baton, requests });
    const response = await fetch(`/v3/pipeline?level=${level}&${OPTIONS}`, { method: "POST", body });
    const isJson = response.headers.get("Content-Type") === "application/json";
    const reply = isJson ? await response.json() : { message: await response.text() };
    if (response.ok) {
      this.#baton = reply.baton;
      return reply.results;
    }
    const message = reply.message.trim() || `${response.status} ${response.statusText}`;
    // Only status 400 ends the stream. After any other status, the request didn't run.
    if (response.status !== 400) throw new Error(message);
    this.close();
    throw new Error(`${message}; the connection was reset, and any open transaction was rolled back`);
  }
}
