// @ts-check
// Runs the statements of one text as a Hrana batch, and works out which changes have lasted.

/**
 * @typedef {import("./connection.js").Result} Result
 * @typedef {import("./connection.js").Step} Step
 * @typedef {"final" | "not committed" | "rolled back" | "unknown"} Fate What has become of the
 *   changes of a statement.
 * @typedef {{ sql: string, fate: Fate } & ({ result: Result } | { error: string })} Outcome
 * @typedef {object} Report
 * @property {Outcome[]} outcomes The statements that ran, without their leading comments.
 * @property {number} skipped The number of the other statements.
 * @property {Fate} [ending] Set if an error has ended a transaction.
 * @typedef {{ sql: string, isFromText: boolean, step: number, marker?: number }} Planned
 */

/** White space and comments before a statement. */
const PREAMBLE = /^(?:\s|--[^\n]*|\/\*[\s\S]*?\*\/)*/;

/** A comment, a quoted name or a word. */
const TOKEN =
  /--[^\n]*|\/\*[\s\S]*?\*\/|(?:"[^"]*")+|(?:'[^']*')+|`[^`]*`|\[[^\]]*]|[^\s;"'`[/-]+/g;

/** The statements that can begin or end a transaction. */
export const CONTROL = /^(?:BEGIN|COMMIT|END|ROLLBACK|SAVEPOINT|RELEASE)\b/i;

/**
 * The codes with which a COMMIT fails although it has taken effect, or may have.
 * @type {Record<string, Fate | undefined>}
 */
const COMMIT_FATES = {
  OUTCOME_UNKNOWN: "unknown",
  TRANSACTION_COMMITTED: "final",
  REPLY_NOT_KEPT: "final",
};

/** @param {string} sql */
export const withoutPreamble = (sql) => sql.replace(PREAMBLE, "");

/**
 * Returns the savepoint that a control statement ends with, without quotes and in lower case.
 * @param {string} sql
 */
function savepointOf(sql) {
  const words = sql.match(TOKEN)?.filter((token) => !/^(?:--|\/\*)/.test(token));
  return words
    ?.at(-1)
    ?.replace(/^["'`[]|["'`\]]$/g, "")
    .toLowerCase();
}

/**
 * Marks the changes that `ROLLBACK TO` has undone. A savepoint that isn't among them is from an
 * earlier text, and so precedes all of them.
 * @param {Outcome[]} pending The outcomes of the open transaction, which end with that statement.
 * @param {string | undefined} name
 */
function rollBackTo(pending, name) {
  let released = 0;
  for (const outcome of pending.toReversed()) {
    const isOwn = "result" in outcome && savepointOf(outcome.sql) === name;
    if (isOwn && /^RELEASE/i.test(outcome.sql)) released++;
    if (isOwn && /^SAVEPOINT/i.test(outcome.sql) && released-- === 0) return;
    outcome.fate = "rolled back";
  }
}

/** @param {number} step */
const succeeded = (step) => ({ type: "ok", step });

/**
 * Returns the steps of a batch that stops at the first error, and the position of each statement.
 * The node runs a wrapped batch as one request, unless the text has its own control statements.
 * @param {string[]} statements
 * @param {boolean} isWrapped
 */
function plan(statements, isWrapped) {
  /** @type {Step[]} */
  const steps = [];
  /** @type {Planned[]} */
  const planned = [];
  const add = (/** @type {string} */ sql, /** @type {boolean} */ isFromText) => {
    const previous = planned.at(-1);
    /** @type {Planned} */
    const next = { sql: withoutPreamble(sql), isFromText, step: steps.length };
    steps.push({ stmt: { sql }, condition: previous && succeeded(previous.step) });
    if (isFromText && CONTROL.test(next.sql)) {
      // Only a condition can read the state within a batch. The empty statement has no effect, and
      // fails unless it is skipped.
      next.marker = steps.length;
      steps.push({ stmt: { sql: "" }, condition: { type: "is_autocommit" } });
    }
    planned.push(next);
    return next.step;
  };
  if (isWrapped) add("BEGIN", false);
  for (const sql of statements) add(sql, true);
  if (isWrapped) {
    const commit = add("COMMIT", false);
    steps.push({ stmt: { sql: "ROLLBACK" }, condition: { type: "not", cond: succeeded(commit) } });
  }
  return { steps, planned };
}

/**
 * Runs statements until one fails.
 * @param {import("./connection.js").Connection} connection
 * @param {string[]} statements
 * @param {{ level: string, isWrapped: boolean }} options `isWrapped` wraps the statements in a
 *   transaction, and must not be set while one is open.
 * @returns {Promise<Report>}
 */
export async function runBatch(connection, statements, { level, isWrapped }) {
  const { steps, planned } = plan(statements, isWrapped);
  let isOpen = isWrapped || connection.inTransaction;
  const { results, errors } = await connection.batch(steps, level);
  /** @type {Report} */
  const report = { outcomes: [], skipped: statements.length };
  /** The outcomes of the open transaction. @type {Outcome[]} */
  let pending = [];
  const end = (/** @type {Fate} */ fate) => {
    for (const outcome of pending) if (outcome.fate !== "rolled back") outcome.fate = fate;
    pending = [];
    isOpen = false;
  };
  // A step can fail after its transaction has committed, if its rows are too large to return.
  const last = planned.findLast(({ step }) => results[step] || errors[step]);
  for (const one of planned) {
    const { sql, isFromText, step, marker } = one;
    const [result, error] = [results[step], errors[step]];
    const content = error ? { error: error.message } : result && { result };
    if (!content) break;
    /** @type {Outcome} */
    const outcome = { sql, fate: isOpen ? "not committed" : "final", ...content };
    if (isFromText) report.skipped--;
    // The node reports the failure of a whole wrapped batch at its BEGIN, even if it may have run.
    else if (error) report.skipped = 0;
    if (isFromText || error) report.outcomes.push(outcome);
    if (isOpen) pending.push(outcome);
    if (error) {
      if (one !== last || !isOpen || connection.inTransaction) continue;
      report.ending = (CONTROL.test(sql) && COMMIT_FATES[error.code]) || "rolled back";
      end(report.ending);
    } else if (CONTROL.test(sql)) {
      isOpen = marker === undefined ? sql === "BEGIN" : !errors[marker];
      if (!isOpen) end(/^ROLLBACK/i.test(sql) ? "rolled back" : "final");
      else if (/^ROLLBACK/i.test(sql)) rollBackTo(pending, savepointOf(sql));
    }
  }
  return report;
}
