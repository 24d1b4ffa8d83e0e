// @ts-check
// Tests that the console does what was asked, once, and reports what has happened.

import assert from "node:assert/strict";
import { clusterAddress, get, open, request } from "./user.mjs";

/** @typedef {import("./user.mjs").User} User */

const ROLLED_BACK = /The transaction was rolled back, and (all of )?its changes are gone/;

const SPEND = "UPDATE acct SET bal = bal - 10";

/** Matches the requests of the editor. */
const EDITOR = "**/v3/pipeline?level=*";

function resetAccount() {
  return request([
    "CREATE TABLE IF NOT EXISTS acct (id INTEGER PRIMARY KEY, bal)",
    "REPLACE INTO acct VALUES (1, 100)",
  ]);
}

const balance = async () => (await request(["SELECT bal FROM acct"]))[0]?.[0];

/** @param {User} user */
const badges = ({ page }) => page.locator("#results .badge").allInnerTexts();

/** @param {User} user */
async function failedTransactionsAreReported(user) {
  const { page, run, cells } = user;
  await resetAccount();
  await page.getByLabel("Run in a transaction").check();
  assert.match(await run(`${SPEND}; UPDATE nope SET x = 1`), ROLLED_BACK);
  assert.deepEqual(await badges(user), ["rolled back"]);
  assert.match(await run(`SAVEPOINT a; ${SPEND} RETURNING bal; RELEASE a; SELEC`), ROLLED_BACK);
  assert.deepEqual(await badges(user), ["rolled back"]);
  assert.equal(await balance(), 100);
  // The text's own COMMIT has ended the transaction before the error.
  assert.doesNotMatch(await run(`${SPEND}; COMMIT; SELEC`), /rolled back/);
  await page.getByLabel("Run in a transaction").uncheck();
  assert.doesNotMatch(await run(`${SPEND}; UPDATE nope SET x = 1`), /rolled back/);
  assert.equal(await balance(), 80);

  await cells(`BEGIN; ${SPEND}`);
  assert.deepEqual(await badges(user), ["not committed"]);
  assert.doesNotMatch(await run("INSERT INTO acct VALUES (1, 0)"), /rolled back/);
  assert.match(await page.locator("#state").innerText(), /transaction is open/);
  assert.match(await run("INSERT OR ROLLBACK INTO acct VALUES (1, 0)"), ROLLED_BACK);
  assert.equal(await page.locator("#state").innerText(), "");

  // Of three changes, only the last is lost.
  const kept = `${SPEND}; SAVEPOINT a; ${SPEND}; RELEASE a`;
  const lost = `/* why */ BEGIN; ${SPEND}; INSERT OR ROLLBACK INTO acct VALUES (1, 0)`;
  assert.match(await run(`${kept}; ${lost}`), ROLLED_BACK);
  assert.deepEqual(await badges(user), ["rolled back"]);
  assert.equal(await balance(), 60);

  // A savepoint undoes only what follows it, even if a released one had the same name.
  const inner = `SAVEPOINT a; ${SPEND}; RELEASE a`;
  const undone = `SAVEPOINT "A"; ${SPEND}; ${inner}; ROLLBACK TO a`;
  assert.doesNotMatch(await run(`BEGIN; ${SPEND}; ${undone}; ${SPEND}; END`), ROLLED_BACK);
  assert.deepEqual(await badges(user), ["rolled back", "rolled back"]);
  assert.equal(await balance(), 40);
}

/** @param {User} user */
async function anUnknownOutcomeIsNotCalledARollback({ page, run, cells }) {
  /** Runs SQL, whose first step is then reported as in doubt. @param {string} sql */
  async function assertInDoubt(sql) {
    await page.route(EDITOR, async (route) => {
      const json = await (await route.fetch()).json();
      const batch = json.results[0].response.result;
      batch.step_results.fill(null);
      batch.step_errors[0] = { code: "OUTCOME_UNKNOWN", message: "the leader was lost" };
      await route.fulfill({ json });
    });
    const report = await run(sql);
    await page.unrouteAll({ behavior: "wait" });
    assert.match(report, /may or may not have been committed/);
    assert.doesNotMatch(report, /rolled back|didn't run/);
  }
  await resetAccount();
  await cells(`BEGIN; ${SPEND}`);
  await assertInDoubt("COMMIT");
  await page.getByLabel("Run in a transaction").check();
  await assertInDoubt(`${SPEND}; ${SPEND}`);
}

/** @param {User} user */
async function anIdleTransactionIsReported(user) {
  const { page, button, run, cells, openTable } = user;
  await resetAccount();
  await cells(`BEGIN; ${SPEND}`);
  await openTable("acct");
  assert.match(await page.locator("#table-view").innerText(), /transaction is open.*\b100\b/s);
  await page.clock.setSystemTime(Date.now() + 75_000);
  await page.locator("#table-view").getByText(ROLLED_BACK).waitFor();
  await page.getByRole("link", { name: "SQL", exact: true }).click();
  await page.locator("#state").getByText("no statement for 60 s. Start again with BEGIN").waitFor();
  assert.deepEqual(await badges(user), ["rolled back"]);
  assert.deepEqual((await get("/v1/activity")).activity.filter(isTransaction), []);

  // The rest of the transaction must not be committed on its own.
  assert.match(await run(`${SPEND}; COMMIT`), /^Nothing was run/);
  await button("Continue").click();
  assert.deepEqual(await cells("SELECT bal FROM acct"), ["100"]);
}

/** @param {{ kind: string }} item */
const isTransaction = ({ kind }) => kind === "transaction";

/** @param {User} user */
async function onlyTheChosenTransactionIsCanceled({ page, button }) {
  await resetAccount();
  const [chosen, bystander] = [await open(clusterAddress), await open(clusterAddress)];
  await chosen.cells(`BEGIN; ${SPEND}`);
  await bystander.cells("BEGIN; SELECT bal AS bystander FROM acct");
  // A check of the transaction must not hide its last statement.
  await chosen.page.waitForResponse(/pipeline\?defaults=/);
  await page.getByRole("link", { name: "Activity" }).click();
  const rows = page.locator("#running tr");
  await rows.filter({ hasText: "bystander" }).waitFor();
  const cancel = rows.filter({ hasText: "UPDATE acct" }).getByRole("button");
  await cancel.click();
  await button("Keep it running").click();

  let cancellations = 0;
  page.on("request", (sent) => {
    if (sent.method() === "DELETE") cancellations++;
  });
  const place = await cancel.boundingBox();
  assert.ok(place);
  await cancel.click();
  await page.mouse.down();
  await page.mouse.up();
  assert.match(await page.getByRole("dialog").innerText(), /Cancel the transaction.*UPDATE acct/s);
  await button("Cancel it").dblclick();
  await page
    .locator("#canceled")
    .getByText(/on node \d .*: canceled.*UPDATE acct/)
    .waitFor();
  await cancel.waitFor({ state: "detached" });
  // The other transaction has moved into its place.
  await page.mouse.click(place.x + 5, place.y + 5);
  assert.equal(cancellations, 1);

  await chosen.page.locator("#state").getByText("gone: the transaction was canceled").waitFor();
  assert.deepEqual(await chosen.cells("ROLLBACK; SELECT bal FROM acct"), ["100"]);
  assert.deepEqual(await bystander.cells("SELECT bal FROM acct; COMMIT"), ["100"]);
  await chosen.page.close();
  await bystander.page.close();
}

/** @param {User} user */
async function aDoubleClickRunsOnce({ page, button, openTable, browse }) {
  await resetAccount();
  const editor = page.getByLabel("Statements");
  const finished = () => page.locator("#results[aria-busy=false]").waitFor();
  await editor.fill(SPEND);
  // The statement ends between the clicks, however slow the machine is.
  await page.getByRole("button", { name: /^Run/ }).click();
  await finished();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  await finished();
  assert.equal(await balance(), 90);

  await editor.focus();
  await page.keyboard.down("Control");
  for (let repeats = 0; repeats < 3; repeats++) {
    await page.keyboard.down("Enter");
    await finished();
  }
  await page.keyboard.up("Enter");
  await page.keyboard.up("Control");
  assert.equal(await balance(), 80);

  await openTable("acct");
  await page.getByLabel("Filter value").fill("80");
  await browse(() => button("Add filter").dblclick());
  assert.equal(new URLSearchParams(new URL(page.url()).hash).getAll("op").length, 1);
}

/** @param {User} user */
async function filtersFindDatesAndBlobs({ page, browse, openTable, filter }) {
  await request([
    "CREATE TABLE events (id, day DATE, code STRING, price DECIMAL, data BLOB)",
    `INSERT INTO events VALUES (1, '2023-12-31', '1a', 9, x'00ff10'),
      (2, '2024-06-01 10:00', '3a', 10, x'aa00ff10bb'),
      (3, '2025-01-01', '5a', 11.5, 'x''00ff10'''), (4, NULL, NULL, NULL, x'00ff')`,
  ]);
  await page.reload();
  await openTable("events");
  for (const [column = "", operator = "", value, ids] of [
    ["day", "≥", "2025", "3"],
    ["day", "<", "2024", "1"],
    ["day", "≤", "2024", "1,2"],
    ["day", ">", "2024", "3"],
    ["day", "=", "2024-06-01", "2"],
    ["day", "≠", "2024", "1,3,4"],
    ["day", ">", "2024-06-01 09:00", "2,3"],
    ["code", "<", "4", "1,2"],
    ["price", "≥", "10", "2,3"],
    ["any column", "contains", "X'00FF10'", "1,2,3"],
    ["data", "starts with", "X'00FF'", "1,4"],
    ["data", "=", "X'00FF10'", "1"],
  ]) {
    assert.equal(String(await filter(column, operator, value)), ids, `${operator} ${value}`);
    await browse(() => page.locator("#filters button").click());
  }
}

/** @param {User} user */
async function anExportCanExceedTheLimitsOfAQuery({ page, openTable, download }) {
  // 40,000 rows of 2,000 bytes exceed 64 MiB. A change after the first chunk must not be exported.
  await request([
    `CREATE TABLE numbers AS WITH RECURSIVE n(i) AS
      (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40000) SELECT i FROM n`,
    "CREATE VIEW large AS SELECT i, printf('%.2000c', 'x') AS filler FROM numbers",
  ]);
  await page.reload();
  await openTable("large");
  await page.route(EDITOR, async (route) => {
    if (/OFFSET [1-9]/.test(route.request().postData() ?? "")) {
      await request(["DELETE FROM numbers"]);
    }
    await route.continue();
  });
  const lines = String(await download("Export CSV")).split("\r\n");
  assert.equal(lines.length, 40_002);
  assert.ok(lines.slice(1, -1).every((line, index) => line.startsWith(`${index + 1},x`)));
  assert.deepEqual(await request(["SELECT count(*) FROM numbers"]), [[0]]);
  await page.unrouteAll({ behavior: "wait" });
}

/** @param {User} user */
async function anExportOfATableResumesAtARowid({ page, openTable, filter, download }) {
  // 5,000 rows of 100 columns are a chunk. The rowids are negative, and too large for a double.
  const empty = Array.from({ length: 99 }, (_, index) => `c${index}`);
  await request([
    `CREATE TABLE wide (i, ${empty})`,
    `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5101)
      INSERT INTO wide (rowid, i) SELECT 3 * i - 9223372036854775807, i FROM n`,
  ]);
  await page.reload();
  await openTable("wide");
  await filter("i", ">", "1");
  const sent = /** @type {string[]} */ ([]);
  page.on("request", (request) => sent.push(request.postData() ?? ""));
  const lines = String(await download("Export CSV")).split("\r\n");
  assert.equal(lines.length, 5102);
  assert.ok(lines.slice(1, -1).every((line, index) => line.startsWith(`${index + 2},`)));
  assert.doesNotMatch(sent.join("\n"), /SELECT \*.*OFFSET [1-9]/);
}

export const TESTS = [
  failedTransactionsAreReported,
  anUnknownOutcomeIsNotCalledARollback,
  anIdleTransactionIsReported,
  onlyTheChosenTransactionIsCanceled,
  aDoubleClickRunsOnce,
  filtersFindDatesAndBlobs,
  anExportCanExceedTheLimitsOfAQuery,
  anExportOfATableResumesAtARowid,
];

/** Kills the leader during a transaction on a follower. */
export async function aLostLeaderIsReported() {
  await resetAccount();
  /** @type {import("../../crates/protocols/http-api/console/node.js").Member[]} */
  const members = (await get("/nodes?ver=2")).nodes;
  const hostOf = (/** @type {boolean} */ isLeader) =>
    new URL(members.find(({ leader }) => leader === isLeader)?.api_addr ?? "").host;
  const [onLeader, onFollower] = [await open(hostOf(true)), await open(hostOf(false))];
  await onLeader.page.getByRole("link", { name: "Cluster" }).click();
  await onLeader.page.getByRole("cell", { name: "leader", exact: true }).waitFor();
  const { os, store } = await (await fetch(`http://${hostOf(true)}/status`)).json();
  const { page, cells, run } = onFollower;
  // Without its checks, the page learns of the loss only from the COMMIT.
  await page.route(/pipeline\?defaults=/, (route) => route.abort());
  await cells(`BEGIN; ${SPEND}`);
  process.kill(os.pid, "SIGKILL");

  await page.getByRole("link", { name: "Cluster" }).click();
  await page.locator("#uncharted").getByText(`Node ${store.node_id} is not included`).waitFor();
  assert.match(await run("COMMIT"), ROLLED_BACK);

  await onLeader.page.locator("#members").getByText("unreachable").waitFor();
  assert.doesNotMatch(await onLeader.page.locator("#members").innerText(), /leader|follower/);
  await onLeader.page.close();
  await page.close();
}
