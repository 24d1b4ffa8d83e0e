// @ts-check
// An emulated SQLite connection: a stream of libSQL's Hrana protocol over HTTP.

import { split, urlOf } from "./node.js";

/**
 * @typedef {{ cols: { name: string }[], rows: import("./values.js").Value[][] }} Rows
 * @typedef {Rows & { affected_row_count: number, query_duration_ms: number }} Result
 * @typedef {{ sql: string } & ({ result: Result } | { error: string })} Outcome
 * @typedef {{ stmt: { sql: string }, condition?: object }} Step
 */

/** Time after which the node rolls back an idle transaction, which may be blocking all writers. */
export const IDLE_SECONDS = 60;

const OPTIONS = `defaults=sqlite&idle_ms=${IDLE_SECONDS * 1000}&total_ms=3600000`;

const RESET = "the connection was reset, which rolls back any open transaction";

/** @param {number} step */
const succeeded = (step) => ({ type: "ok", step });

/**
 * Returns the steps of a batch that stops at the first error.
 * @param {string[]} statements
 * @returns {Step[]}
 */
function chain(statements) {
  return statements.map((sql, at) => ({
    stmt: { sql },
    condition: at === 0 ? undefined : succeeded(at - 1),
  }));
}

/**
 * Returns the steps of a batch that commits all statements or none.
 * @param {string[]} statements
 * @returns {Step[]}
 */
function atomic(statements) {
  const steps = chain(["BEGIN", ...statements, "COMMIT"]);
  return [
    ...steps,
    { stmt: { sql: "ROLLBACK" }, condition: { type: "not", cond: succeeded(steps.length - 1) } },
  ];
}

/**
 * Sends a Hrana pipeline, and returns the response with its parsed body.
 * @param {string} parameters The query string.
 * @param {string | null} baton
 * @param {object[]} requests
 */
async function post(parameters, baton, requests) {
  const url = urlOf(`/v3/pipeline?${parameters}`);
  const response = await fetch(url, { method: "POST", body: JSON.stringify({ baton, requests }) });
  const isJson = response.headers.get("Content-Type") === "application/json";
  const reply = isJson ? await response.json() : { message: await response.text() };
  const failure = reply.message?.trim() || `${response.status} ${response.statusText}`;
  return { response, reply, failure };
}

/** @param {{ message: string }} error */
function describe({ message }) {
  const hint = message.endsWith("via query operation")
    ? "; check that you have the execute permission"
    : "";
  return message.replace(/^SQLite error: /, "") + hint;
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
  if (!response.ok) throw new Error(failure);
  const [executed] = reply.results;
  if (executed.type === "error") throw new Error(describe(executed.error));
  return executed.response.result;
}

export class Connection {
  /** @type {string | null} */
  #baton = null;

  /** Whether a transaction was open after the last request. */
  inTransaction = false;

  /**
   * Runs the statements in `sql` until one fails, and returns the outcomes of those that ran, and
   * the number of the others.
   * @param {string} sql
   * @param {{ level?: string, transaction?: boolean }} [options] `transaction` wraps the statements
   *   in a transaction, and must not be set while one is open.
   * @returns {Promise<{ outcomes: Outcome[], skipped: number }>}
   */
  async run(sql, { level = "weak", transaction = false } = {}) {
    const statements = await split(sql);
    const steps = transaction ? atomic(statements) : chain(statements);
    const [batch, autocommit] = await this.#send(
      [{ type: "batch", batch: { steps } }, { type: "get_autocommit" }],
      level,
    );
    this.inTransaction = !autocommit.response.is_autocommit;
    if (batch.type === "error") throw new Error(describe(batch.error));
    const { step_results: results, step_errors: errors } = batch.response.result;
    const first = transaction ? 1 : 0;
    /** @type {Outcome[]} */
    const outcomes = [];
    let skipped = statements.length;
    for (const [
      at,
      {
        stmt: { sql },
      },
    ] of steps.entries()) {
      const isFromText = at >= first && at < first + statements.length;
      if (isFromText) skipped--;
      if (errors[at]) {
        outcomes.push({ sql, error: describe(errors[at]) });
        break;
      }
      if (isFromText) outcomes.push({ sql, result: results[at] });
    }
    return { outcomes, skipped };
  }

  /** Rolls back an open transaction and resets the connection, even while the page unloads. */
  close() {
    const body = JSON.stringify({ baton: this.#baton, requests: [{ type: "close" }] });
    if (this.inTransaction) navigator.sendBeacon(urlOf("/v3/pipeline"), body);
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
    const sent = post(`level=${level}&${OPTIONS}`, this.#baton, requests);
    const { response, reply, failure } = await sent.catch((error) => {
      // With the same baton, the node would treat the next request as a retry of this one.
      this.close();
      throw new Error(`${error.message}; the statements may or may not have run, and ${RESET}`);
    });
    if (response.ok) {
      this.#baton = reply.baton;
      return reply.results;
    }
    // Status 400 ends the stream, and a proxy sends 502 or 504 if it gets no response. After any
    // other status, the request didn't run.
    if (![400, 502, 504].includes(response.status)) throw new Error(failure);
    this.close();
    throw new Error(`${failure}; ${RESET}`);
  }
}
