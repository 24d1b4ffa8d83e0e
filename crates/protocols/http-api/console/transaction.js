// @ts-check
// The editor's connection, and the notices about its transaction.
//
// The cluster can roll a transaction back at any time, so the page checks an open one regularly.
// Each check restarts the node's idle timeout, which the page therefore enforces too. After such a
// rollback nothing runs until the user has acknowledged it, because the remaining statements of the
// transaction would otherwise be committed on their own.

import { runBatch, withoutPreamble } from "./batch.js";
import { Connection, IDLE_SECONDS } from "./connection.js";
import { split } from "./node.js";
import { at, button, element, load, patch, store } from "./page.js";

const OPEN =
  "A transaction is open. End it with COMMIT or ROLLBACK. " +
  `It is rolled back after ${IDLE_SECONDS} s without a statement.`;

const OPEN_ELSEWHERE =
  "A transaction is open in the SQL view. Its changes appear here only after its COMMIT.";

const NOT_ACKNOWLEDGED =
  "Nothing was run, because the transaction was rolled back. Start again with BEGIN, or select " +
  "Continue to run statements without a transaction.";

/** The key under which the tab remembers that it was left with an open transaction. */
const LEFT_OPEN = `open transaction.${location.pathname}`;

/** The editor's connection, which lasts as long as the page. */
const connection = new Connection();

/** Why the transaction was rolled back, until that is acknowledged. @type {string | undefined} */
let lossCause;

/** The time at which the last run ended. */
let lastRun = 0;

/** Settles when the connection is free. @type {Promise<unknown>} */
let queue = Promise.resolve();

/**
 * Runs `work` when the connection is free, and then shows the state.
 * @template T
 * @param {() => Promise<T>} work
 */
function withConnection(work) {
  const done = queue.then(work).finally(render);
  queue = Promise.allSettled([done]);
  return done;
}

function acknowledge() {
  lossCause = undefined;
  render();
  at("text", HTMLTextAreaElement).focus();
}

function render() {
  const [editor, table] = [at("state", HTMLDivElement), at("table-state", HTMLDivElement)];
  at("transaction", HTMLInputElement).disabled = connection.inTransaction;
  if (lossCause === undefined) {
    const notice = (/** @type {string} */ text) =>
      connection.inTransaction ? [element("p", text, "notice open")] : [];
    patch(editor, ...notice(OPEN));
    patch(table, ...notice(OPEN_ELSEWHERE));
    return;
  }
  const lost = `The transaction was rolled back, and its changes are gone: ${lossCause}. `;
  const advice = "Start again with BEGIN, or continue without a transaction. ";
  patch(editor, element("p", [lost, advice, button("Continue", acknowledge)], "notice bad"));
  patch(table, element("p", lost, "notice bad"));
  for (const badge of at("results", HTMLDivElement).querySelectorAll(".pending")) {
    badge.replaceWith(element("span", "rolled back", "badge bad"));
  }
}

/**
 * Ends a transaction that can't continue.
 * @param {string} cause The cause to show if the node reports none.
 */
async function abandon(cause) {
  lossCause = cause;
  try {
    const steps = ["SELECT 1", "ROLLBACK"].map((sql) => ({ stmt: { sql } }));
    const [reported] = (await connection.batch(steps)).errors;
    lossCause = reported?.message.replace(/^the transaction is over .*?rolled back: /, "") ?? cause;
  } catch (error) {
    // Without its baton, the transaction can't be committed, and the node's timeout ends it.
    console.warn("failed to roll back the transaction", error);
    connection.close();
  }
}

async function detectLoss() {
  if (!connection.inTransaction) return;
  if (Date.now() - lastRun >= IDLE_SECONDS * 1000) {
    return abandon(`it had no statement for ${IDLE_SECONDS} s`);
  }
  const isAborted = await connection.isAborted().catch((error) => {
    // The transaction can outlast an outage, and the page has its own notice of that.
    console.warn("failed to check the transaction", error);
    return false;
  });
  if (isAborted) await abandon("its node couldn't be reached");
}

/** Checks whether the open transaction still exists. */
export const check = () => withConnection(detectLoss);

/**
 * Lets statements pass that acknowledge the loss of a transaction, as they would in a driver.
 * @param {string[]} statements
 */
async function requireAcknowledgement([first = ""]) {
  const sql = withoutPreamble(first);
  const isRollback = /^ROLLBACK\b/i.test(sql) && !/\bTO\b/i.test(sql);
  if (!isRollback && !/^BEGIN\b/i.test(sql)) throw new Error(NOT_ACKNOWLEDGED);
  // The ROLLBACK needs a transaction to end.
  if (isRollback) await connection.execute("BEGIN");
  lossCause = undefined;
}

/**
 * Runs the statements in a text, and passes their report to `show`.
 * @param {string} text
 * @param {{ level: string, isWrapped: boolean }} options
 * @param {(report: import("./batch.js").Report) => void} show
 */
export function run(text, { level, isWrapped }, show) {
  return withConnection(async () => {
    const statements = await split(text);
    if (lossCause !== undefined) await requireAcknowledgement(statements);
    isWrapped &&= !connection.inTransaction;
    const report = await runBatch(connection, statements, { level, isWrapped }).finally(() => {
      lastRun = Date.now();
    });
    show(report);
    if (report.outcomes.some((outcome) => "error" in outcome)) await detectLoss();
  });
}

export function init() {
  const reportLeaving = () => {
    if (load(LEFT_OPEN, "sessionStorage") === true) lossCause = "the page was left or reloaded";
    store(LEFT_OPEN, false, "sessionStorage");
    render();
  };
  window.addEventListener("pageshow", reportLeaving);
  // An abandoned transaction would block other writers until it times out.
  window.addEventListener("pagehide", () => {
    store(LEFT_OPEN, connection.inTransaction, "sessionStorage");
    if (connection.inTransaction) connection.close();
  });
}
