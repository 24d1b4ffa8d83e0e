// @ts-check
// An emulated SQLite connection: a stream of libSQL's Hrana protocol over HTTP.

import { PermissionError, reword, urlOf } from "./node.js";

/**
 * @typedef {{ cols: { name: string }[], rows: import("./values.js").Value[][] }} Rows
 * @typedef {Rows & { affected_row_count: number, query_duration_ms: number }} Result
 * @typedef {{ stmt: { sql: string }, condition?: object }} Step
 */

/** Time after which an idle transaction is rolled back, because it may be blocking all writers. */
export const IDLE_SECONDS = 60;

const OPTIONS = `defaults=sqlite&idle_ms=${IDLE_SECONDS * 1000}&total_ms=3600000`;

const RESET = "the connection was reset, which rolls back any open transaction";

const PROBE_TIMEOUT_MS = 10_000;

/** The error of a statement. */
export class SqlError extends Error {
  /** @param {{ message: string, code: string }} error */
  constructor({ message, code }) {
    const hint = message.endsWith("via query operation")
      ? "; check that you have the execute permission"
      : "";
    super(message.replace(/^SQLite error: /, "") + hint);
    this.code = code;
  }
}

/**
 * Sends a Hrana pipeline, and returns the response with its parsed body.
 * @param {string} parameters The query string.
 * @param {string | null} baton
 * @param {object[]} requests
 * @param {AbortSignal} [signal]
 */
async function post(parameters, baton, requests, signal) {
  const url = urlOf(`/v3/pipeline?${parameters}`);
  const body = JSON.stringify({ baton, requests });
  const response = await fetch(url, { method: "POST", body, signal });
  const isJson = response.headers.get("Content-Type") === "application/json";
  const reply = isJson ? await response.json() : { message: await response.text() };
  const failure = reword(reply.message?.trim() || `${response.status} ${response.statusText}`);
  return { response, reply, failure };
}

/**
 * Returns the result of one request in a pipeline, or throws its error.
 * @param {any} handled
 */
function resultOf(handled) {
  if (handled.type === "error") throw new SqlError(handled.error);
  return handled.response.result;
}

/**
 * Runs one query outside the editor's connection, so that it doesn't join the editor's transaction.
 * @param {string} sql
 * @param {string} [timeout]
 * @returns {Promise<Rows>}
 */
export async function query(sql, timeout) {
  const requests = [{ type: "execute", stmt: { sql } }, { type: "close" }];
  const { response, reply, failure } = await post(
    timeout ? `db_timeout=${timeout}` : "",
    null,
    requests,
  );
  if (response.status === 401) throw new PermissionError("query");
  if (!response.ok) throw new Error(failure);
  return resultOf(reply.results[0]);
}

/** A connection handles one request at a time. */
export class Connection {
  /** @type {string | null} */
  #baton = null;

  /**
   * Whether a transaction was open after the last request. One that the cluster has rolled back
   * counts as open until a statement ends it.
   */
  inTransaction = false;

  /**
   * @param {string} sql
   * @returns {Promise<Result>}
   */
  execute(sql) {
    return this.#send({ type: "execute", stmt: { sql } }, "weak");
  }

  /**
   * Runs a batch. A step that was skipped has neither a result nor an error.
   * @param {Step[]} steps
   * @param {string} level
   * @returns {Promise<{ results: (Result | null)[], errors: (SqlError | null)[] }>}
   */
  async batch(steps, level = "weak") {
    const batch = await this.#send({ type: "batch", batch: { steps } }, level);
    const errors = batch.step_errors.map((/** @type {any} */ it) => it && new SqlError(it));
    return { results: batch.step_results, errors };
  }

  /**
   * Returns whether the cluster has rolled back the open transaction, in which case a BEGIN is
   * accepted. The new baton is discarded, so the connection is unchanged even if the request fails.
   */
  async isAborted() {
    const steps = [
      { stmt: { sql: "BEGIN" } },
      { stmt: { sql: "ROLLBACK" }, condition: { type: "ok", step: 0 } },
    ];
    const requests = [{ type: "batch", batch: { steps } }];
    const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
    const { response, reply, failure } = await post(OPTIONS, this.#baton, requests, signal);
    if (!response.ok) throw new Error(failure);
    const [error] = resultOf(reply.results[0]).step_errors;
    return !error?.message.endsWith("within a transaction");
  }

  /** Rolls back an open transaction and resets the connection, even while the page unloads. */
  close() {
    const body = JSON.stringify({ baton: this.#baton, requests: [{ type: "close" }] });
    if (this.inTransaction) navigator.sendBeacon(urlOf("/v3/pipeline"), body);
    this.#baton = null;
    this.inTransaction = false;
  }

  /**
   * @param {object} request
   * @param {string} level
   */
  async #send(request, level) {
    const requests = [request, { type: "get_autocommit" }];
    const sent = post(`level=${level}&${OPTIONS}`, this.#baton, requests);
    const { response, reply, failure } = await sent.catch((error) => {
      // With the same baton, the node would treat the next request as a retry of this one.
      this.close();
      throw new Error(`${error.message}; the statements may or may not have run, and ${RESET}`);
    });
    if (response.ok) {
      const [handled, autocommit] = reply.results;
      this.#baton = reply.baton;
      this.inTransaction = !autocommit.response.is_autocommit;
      return resultOf(handled);
    }
    // Status 400 ends the stream, and a proxy sends 502 or 504 if it gets no response. After any
    // other status, the request didn't run.
    if (![400, 502, 504].includes(response.status)) throw new Error(failure);
    this.close();
    const doubt = response.status === 400 ? "" : "the statements may or may not have run, and ";
    throw new Error(`${failure}; ${doubt}${RESET}`);
  }
}
