// @ts-check
// Tests the web console in headless Chromium.
//
// `cargo xtask console` passes the HTTP address (host:port) of a node in a cluster of three, the
// address of a single node with the users of users.json and a continuous backup, and optionally a
// path for a screenshot. The script fails at the first failed assertion. Its last test kills the
// cluster's leader.

import assert from "node:assert/strict";
import * as refreshing from "./refreshing.mjs";
import * as reports from "./reports.mjs";
import {
  browser,
  clusterAddress,
  failures,
  MARKUP,
  open,
  protectedAddress,
  screenshot,
} from "./user.mjs";

/** @typedef {import("./user.mjs").User} User */

/** @param {User} user */
async function resultsAreExact({ page, run, cells }) {
  assert.match(await run("CREATE TABLE fruits (id INTEGER PRIMARY KEY, name TEXT)"), /^done/);
  const markup = MARKUP.replaceAll("'", "''");
  const insert = `INSERT INTO fruits (name) VALUES ('${markup}'), ('apple'), (NULL)`;
  assert.match(await run(insert), /3 rows changed/);
  assert.match(await run("CREATE TABLE sqlitestudio_notes (x)"), /^done/);
  await page.getByRole("link", { name: "sqlitestudio_notes" }).waitFor();
  assert.deepEqual(await cells(`SELECT name AS '${markup}' FROM fruits`), [
    MARKUP,
    "apple",
    "NULL",
  ]);
  assert.equal(await page.locator("img").count(), 0);
  assert.match(
    await run("SELECT 1; SELEC; SELECT 2"),
    /^The run stopped .* 1 later .*: SELEC;.*syntax error/s,
  );
  assert.deepEqual(
    await cells("SELECT 9007199254740993, x'00ff', x'', 1.0; SELECT 9e999, -9e999, ';', NULL"),
    ["9007199254740993", "X'00FF'", "X''", "1.0", "Inf", "-Inf", ";", "NULL"],
  );
  assert.equal(await page.locator("td.blob").first().getAttribute("data-label"), "BLOB 2 B");

  const long = "SELECT 'a' || char(10, 8238) || printf('%.500c', 'b') UNION ALL SELECT 'c'";
  assert.match((await cells(long))[0] ?? "", /^a↵U\+202Eb+…$/);
  const heights = await page
    .locator("#results td")
    .evaluateAll((all) => all.map((it) => it.clientHeight));
  assert.equal(new Set(heights).size, 1, "every row must have one line");
}

/** @param {User} user */
async function editorIsOneConnection({ page, run, cells }) {
  await cells("CREATE TABLE sales (fruit REFERENCES fruits, day DATE, paid BOOLEAN)");
  await cells("INSERT INTO sales (rowid, day, paid) VALUES (7, '2026-01-02', 5)");
  assert.deepEqual(await cells("SELECT day, paid, last_insert_rowid() FROM sales"), [
    "2026-01-02",
    "5",
    "7",
  ]);
  await cells("CREATE TEMP TABLE notes (text); INSERT INTO notes VALUES ('kept')");
  assert.deepEqual(await cells("SELECT * FROM notes; DROP TABLE notes; PRAGMA foreign_keys"), [
    "kept",
    "0",
  ]);
  await cells("PRAGMA foreign_keys=ON");
  assert.match(
    await run("INSERT INTO sales (fruit) VALUES (99); DELETE FROM sales"),
    /FOREIGN KEY constraint failed/,
  );

  const COUNT = "SELECT count(*) FROM sales";
  const state = page.locator("#state");
  await cells("BEGIN; DELETE FROM sales");
  assert.match(await state.innerText(), /transaction is open/);
  assert.deepEqual(await cells(COUNT), ["0"]);
  assert.deepEqual(await cells(`ROLLBACK; ${COUNT}`), ["1"]);
  assert.equal(await state.innerText(), "");
  await page.getByLabel("Run in a transaction").check();
  assert.match(await run("DELETE FROM sales; SELECT * FROM nothing_here"), /no such table/);
  assert.deepEqual(await cells(COUNT), ["1"]);
  await page.getByLabel("Run in a transaction").uncheck();

  // Leaving the page releases the writer.
  await cells("BEGIN IMMEDIATE; DELETE FROM sales");
  await page.reload();
  await state.getByText("its changes are gone: the page was left or reloaded").waitFor();
  await page.getByRole("button", { name: "Continue" }).click();
  await page.getByLabel("Read consistency").selectOption("strong");
  assert.deepEqual(await cells(`INSERT INTO sales DEFAULT VALUES; ${COUNT}`), ["2"]);

  // After a lost response, the next statement must not be taken for a retry.
  await page.route(
    "**/v3/pipeline?level=*",
    async (route) => {
      await route.fetch();
      await route.abort();
    },
    { times: 1 },
  );
  assert.match(await run("INSERT INTO sales DEFAULT VALUES"), /may or may not have run/);
  assert.deepEqual(await cells(`INSERT INTO sales DEFAULT VALUES; ${COUNT}`), ["4"]);
}

/** @param {User} user */
async function historySurvivesAReload({ page, button, cells }) {
  await cells("SELECT 'older'");
  await cells("SELECT 'newer'");
  await page.reload();
  await page.getByText("Database default").waitFor();
  const editor = page.getByLabel("Statements");
  await editor.fill("draft");
  for (const [key, text] of Object.entries({
    "Alt+ArrowUp Alt+ArrowUp": "SELECT 'older'",
    "Alt+ArrowDown": "SELECT 'newer'",
    "Alt+ArrowDown Alt+ArrowDown": "draft",
  })) {
    for (const one of key.split(" ")) await editor.press(one);
    assert.equal(await editor.inputValue(), text);
  }
  await page.locator("#history-panel summary").click();
  await button("SELECT 'older'").click();
  assert.equal(await editor.inputValue(), "SELECT 'older'");
  await button("Clear history").click();
  await page.reload();
  await page.getByText("Database default").waitFor();
  assert.equal(await page.locator("#history button").count(), 0);
}

/** @param {User} user */
async function exportsAreExactAndSafe({ page, button, cells, download }) {
  const select = (/** @type {string} */ bytes) =>
    cells(`SELECT '=1+1' AS "@a", -9007199254740993 AS n, -9e999 AS n, ${bytes} AS b, NULL AS z
      UNION ALL SELECT ' +é;-1', 1.0, '', 'a,"b"' || char(10), char(9)`);
  await select("hex(x'00ff')");
  assert.equal(
    String(await download("Export CSV")),
    `\ufeff'@a,n,n,b,z\r\n'=1+1,-9007199254740993,'-Inf,00FF,\r\n"' +é;'-1",1.0,"","a,""b""\n","'\t"\r\n`,
  );
  await select("x'00ff'");
  await button("Export CSV").click();
  await page.getByText('The column "b" has a BLOB').waitFor();
  assert.equal(
    String(await download("Export JSON")),
    `[{"@a":"=1+1","n":-9007199254740993,"n:1":-9.0e+999,"b":{"base64":"AP8="},"z":null},\n` +
      `{"@a":" +é;-1","n":1.0,"n:1":"","b":"a,\\"b\\"\\n","z":"\\t"}]\n`,
  );
}

const ODD_TABLE = `it's "odd" &page=2 <b>`;

const ODD_SCHEMA = `
  CREATE TABLE "${ODD_TABLE.replaceAll('"', '""')}" (id INTEGER, "a""; --" TEXT, rowid, body);
  INSERT INTO "${ODD_TABLE.replaceAll('"', '""')}"
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 250)
    SELECT i, iif(i = 7, '5%_''', 'row ' || i), i % 3, iif(i = 2, unhex(printf('%.6000c', 'a')), NULL) FROM n;
  CREATE TABLE pairs (a, b, PRIMARY KEY (b, a)) WITHOUT ROWID;
  INSERT INTO pairs VALUES (1, 2), (2, 1);
  CREATE VIEW flipped AS SELECT b FROM pairs ORDER BY b DESC`;

/** Needs the tables of `ODD_SCHEMA`. @param {User} user */
async function tablesCanBeBrowsed({ page, button, browse, openTable, filter, download }) {
  const range = (/** @type {number} */ first, /** @type {number} */ length) =>
    Array.from({ length }, (_, index) => String(first + index));
  const removeFilter = () => browse(() => page.locator("#filters button").last().click());
  assert.deepEqual(await openTable("pairs"), ["2", "1"]);
  assert.deepEqual(await openTable("flipped"), ["2", "1"]);
  assert.deepEqual(await openTable(ODD_TABLE), range(1, 100));
  assert.match((await page.locator("#definition").textContent()) ?? "", /^CREATE TABLE/);
  await page.getByText("1–100 of 250 rows").waitFor();

  // A page has only the start of a large value, but the inspector has all of it.
  await page.locator("#rows td").first().focus();
  for (const key of ["ArrowDown", "End", "Enter"]) await page.keyboard.press(key);
  await page.getByText("BLOB, 3,000 bytes").waitFor();
  assert.deepEqual(await download("Download"), Buffer.alloc(3000, 0xaa));
  await page.keyboard.press("Escape");

  assert.deepEqual(await browse(() => button("Next").click()), range(101, 100));
  assert.deepEqual(await browse(() => page.keyboard.press("Enter")), range(201, 50));
  assert.ok(await button("Next").isDisabled());
  assert.deepEqual(await browse(() => page.goBack()), range(101, 100));
  assert.deepEqual((await browse(() => button("rowid").click())).slice(0, 2), ["3", "6"]);
  assert.deepEqual((await browse(() => page.keyboard.press("Enter"))).slice(0, 2), ["248", "245"]);
  assert.equal(JSON.parse(String(await download("Export JSON"))).length, 250);

  assert.deepEqual(await filter('a"; --', "contains", "%_'"), ["7"]);
  await removeFilter();
  assert.deepEqual(await filter("any column", "starts with", "row 25"), ["250", "25"]);
  await removeFilter();
  assert.deepEqual(await filter("body", "is not NULL"), ["2"]);
  await removeFilter();
  await filter("rowid", "=", "1");
  assert.deepEqual(await filter("id", "<", "10"), ["7", "4", "1"]);
  assert.deepEqual(await browse(() => page.reload()), ["7", "4", "1"]);
  assert.deepEqual(await filter("id", "=", "1' OR '1'='1"), []);
  await removeFilter();
  await button("Edit as SQL").click();
  await page.getByLabel("Statements").press("Control+Enter");
  await page.locator("#results").getByText("3 rows").waitFor();

  for (const link of ["table=gone", "table=pairs&sort=1", "table=pairs&column=.a&op=OR"]) {
    await browse(() => page.evaluate((hash) => location.assign(`#${hash}`), link));
    assert.match(await page.locator("#rows").innerText(), /^no such /);
  }
}

/** @param {User} user */
async function clusterIsShown({ page }) {
  await page.getByRole("link", { name: "Cluster" }).click();
  await page.getByRole("cell", { name: "leader", exact: true }).waitFor();
  assert.equal(await page.locator("#members tbody tr").count(), 3);
  assert.doesNotMatch(await page.locator("#members").innerText(), /unknown/);
  assert.match(await page.locator("#backups").innerText(), /Continuous backup\s+not configured/);
  await page.waitForFunction(() => document.querySelectorAll("#charts path").length === 9);
  assert.equal(await page.locator("#cluster-data h2").first().innerText(), "Load of the cluster");
  const labels = await page.locator("#charts svg").last().locator("text").allTextContents();
  assert.ok(labels[0] === "0" && labels.includes("now") && labels.length > 5, String(labels));

  await page.route(/\/status\?leader$/, async (route) => {
    const json = await (await route.fetch()).json();
    json.sqlrep.leader.tasks = {
      auto_vacuum: { successes: 0, failures: 2, succeeded_unix_ms: null, failing: MARKUP },
      auto_optimize: { successes: 1, failures: 0, succeeded_unix_ms: 1, failing: null },
    };
    await route.fulfill({ json });
  });
  await page.locator("#backups").getByText(MARKUP).waitFor();
  assert.match(await page.locator("#healthy-tasks").innerText(), /PRAGMA optimize: OK/);
  assert.doesNotMatch(await page.locator("#backups").innerText(), /optimize/);
  await page.unrouteAll({ behavior: "wait" });

  const body = JSON.stringify([`INSERT INTO "${MARKUP.replaceAll('"', "")}" VALUES (1)`]);
  await fetch(`http://${clusterAddress}/db/execute?queue`, { method: "POST", body });
  await page.getByRole("link", { name: "Cluster 1 problem" }).waitFor();
  assert.match(await page.locator("#warnings").innerText(), /a queued write failed/);
}

/** @param {User} user */
async function mountsAreShown({ page }) {
  assert.equal(
    await page
      .locator("#mounts")
      .getByRole("cell", { name: /\d\.db$/ })
      .count(),
    3,
  );
  await page.getByRole("img", { name: "Lock wait on mounts" }).waitFor();
  const application = { name: MARKUP, state: "running" };
  const mounts = [{ node: "1", path: "/a.db", database: null, connections: 7, application }];
  await page.route(/\/v1\/mounts$/, (route) => route.fulfill({ json: { mounts } }));
  await page.getByRole("row", { name: `1 /a.db 7 ${MARKUP} is running` }).waitFor();
  assert.equal(await page.getByRole("cell", { name: "none reported" }).count(), 2);
  await page.unrouteAll({ behavior: "wait" });
}

/** @param {User} user */
async function aLostNodeLeadsToTheOthers({ page }) {
  // The browser would log a refused connection as an error of the page.
  await page.route(/\/status\?leader$/, (route) => route.fulfill({ body: "" }));
  const notice = page.locator("#outdated");
  await notice.getByText("The data on this page is old").waitFor();
  assert.equal(await page.locator("#cluster-data.outdated #members tbody tr").count(), 3);
  const other = String(await notice.getByRole("link").first().getAttribute("href"));
  assert.ok(other.endsWith("/console/#cluster") && !other.includes(clusterAddress), other);
  assert.equal((await fetch(other)).status, 200);
  await page.unrouteAll({ behavior: "wait" });
  await notice.waitFor({ state: "hidden" });
}

/** @param {User} user */
async function plansAreTrees({ page, cells }) {
  await cells("EXPLAIN QUERY PLAN SELECT 1 UNION SELECT name FROM sqlite_schema");
  assert.ok((await page.locator(".plan li li code").allInnerTexts()).length > 1);
}

/** @param {User} user */
async function queriesCanBeCanceled({ page }) {
  const other = await open(clusterAddress);
  const name = `[${MARKUP}]`;
  const endless = `WITH ${name}(i) AS (SELECT 771 UNION ALL SELECT i + 1 FROM ${name})`;
  const result = other.run(`${endless} SELECT count(*) FROM ${name}`);
  await page.getByRole("link", { name: "Activity" }).click();
  const row = page.locator("#running tr").filter({ hasText: MARKUP });
  assert.match(await row.innerText(), /query\s+active.*HTTP from.*SELECT \? UNION/s);
  await row.getByRole("button", { name: "Cancel", exact: true }).click();
  await page.getByRole("button", { name: "Cancel it" }).click();
  await page.locator("#canceled").getByText(": canceled").waitFor();
  assert.match(await result, /interrupted/);
  await page.locator("#statistics").getByText(MARKUP).waitFor();
  await other.page.close();
}

/** @param {User} user */
async function pageSuitsKeyboardsAndPhones({ page, browse, cells }) {
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.getByLabel("Theme").selectOption("dark");
  await page.reload();
  assert.notEqual(await background(), light);
  await page.getByLabel("Theme").selectOption("");

  await page.setViewportSize({ width: 360, height: 740 });
  const assertFits = async () => {
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.equal(width, 360, `${page.url()} scrolls horizontally`);
  };
  await page.locator("#members table").waitFor();
  await assertFits();
  await page.keyboard.press("/");
  await page.keyboard.type("odd");
  // The list of tables may arrive after that of the members.
  await page.locator("#schema a").first().waitFor();
  assert.equal((await browse(() => page.keyboard.press("Enter"))).length, 100);
  await assertFits();
  await cells("SELECT * FROM fruits; SELECT printf('%.500c', 'x')");
  await assertFits();
  await page.keyboard.press("Tab");
  assert.equal(await page.evaluate(() => document.activeElement?.tagName), "BUTTON");
}

async function permissionsAreRespected() {
  const admin = await open(protectedAddress, "admin");
  await admin.cells(ODD_SCHEMA);
  await admin.page.close();

  const viewer = await open(protectedAddress, "viewer");
  await tablesCanBeBrowsed(viewer);
  assert.match(await viewer.run("DELETE FROM pairs"), /execute permission/);
  assert.deepEqual(await viewer.cells("SELECT count(*) FROM pairs"), ["2"]);
  await viewer.page.getByRole("link", { name: "Cluster" }).click();
  await viewer.page.locator("#backups").getByText("up to date").waitFor();
  await viewer.page.getByRole("link", { name: "Activity" }).click();
  await viewer.page.getByText("needs the activity permission").waitFor();
  await viewer.page.close();

  const analyst = await open(protectedAddress, "analyst");
  assert.deepEqual(await analyst.openTable("pairs"), ["2", "1"]);
  await analyst.page.getByRole("link", { name: "Cluster" }).click();
  await analyst.page.getByText("needs the status permission").waitFor();
}

async function databasesAreListedSearchedAndSwitched() {
  const admin = await open(protectedAddress, "admin");
  const odd = `shop #?% ${MARKUP}`;
  const shops = Array.from({ length: 55 }, (_, number) => `shop${number}`);
  for (const name of ["secret", odd, ...shops]) {
    const url = `http://${protectedAddress}/v1/namespaces/${encodeURIComponent(name)}/create`;
    assert.equal((await admin.page.request.post(url)).status(), 200);
  }
  /** @param {User} user @param {string} text */
  async function search({ page }, text) {
    await page.reload();
    await page.getByText("Databases", { exact: true }).click();
    await page.getByLabel("Find a database").fill(text);
    return page.locator("#database-list > *").allInnerTexts();
  }
  assert.deepEqual(await search(admin, "SECR"), ["secret"]);
  assert.deepEqual(await search(admin, "img"), [odd]);
  await admin.page.getByRole("link", { name: odd }).click();
  await admin.page.locator("#database").getByText(odd).waitFor();
  await admin.cells("CREATE TABLE own AS SELECT 7");
  await admin.page.close();

  const support = await open(protectedAddress, "support");
  assert.equal((await search(support, "")).at(-1), "6 more");
  assert.deepEqual(await search(support, "secret"), ["No database matches."]);
  await search(support, "img");
  await support.page.keyboard.press("Enter");
  await support.page.locator("#database").getByText(odd).waitFor();
  assert.deepEqual(await support.cells("SELECT * FROM own"), ["7"]);
  await support.page.close();
}

/**
 * @param {User} user
 * @param {string} path
 */
async function takeScreenshot({ page, cells, openTable, filter, browse }, path) {
  await cells(`
    DROP TABLE sales; DROP TABLE sqlitestudio_notes; DROP VIEW flipped; DROP TABLE pairs;
    DROP TABLE "${ODD_TABLE.replaceAll('"', '""')}";
    CREATE TABLE orders (id INTEGER PRIMARY KEY, fruit TEXT, kilograms REAL, day DATE, note TEXT, receipt BLOB);
    INSERT INTO orders WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
      SELECT i, '["apple","pear","quince"]' ->> (i % 3), i * 37 % 991 / 4.0, date('2026-01-01', (i % 300) || ' days'),
        iif(i % 4 = 0, 'Ring twice.' || char(10) || 'Use the side door.', NULL), randomblob(i * 7 % 4000) FROM n;
    CREATE VIEW totals AS SELECT fruit, sum(kilograms) FROM orders GROUP BY fruit`);
  await openTable("orders");
  await filter("fruit", "≠", "apple");
  await browse(() => page.getByRole("button", { name: "kilograms" }).click());
  await page.getByText("1–100 of").waitFor();
  await page.screenshot({ path });
}

try {
  const user = await open(clusterAddress);
  await resultsAreExact(user);
  await editorIsOneConnection(user);
  await historySurvivesAReload(user);
  await exportsAreExactAndSafe(user);
  await user.cells(ODD_SCHEMA);
  await plansAreTrees(user);
  await queriesCanBeCanceled(user);
  await clusterIsShown(user);
  await mountsAreShown(user);
  await aLostNodeLeadsToTheOthers(user);
  await pageSuitsKeyboardsAndPhones(user);
  await user.page.close();
  await permissionsAreRespected();
  await refreshing.eachDatabaseHasItsNameAndHistory();
  await databasesAreListedSearchedAndSwitched();
  if (screenshot !== undefined) await takeScreenshot(await open(clusterAddress), screenshot);
  for (const test of [...reports.TESTS, ...refreshing.TESTS, reports.aLostLeaderIsReported]) {
    const user = await open(clusterAddress);
    await test(user);
    await user.page.close();
  }
  assert.deepEqual(failures, []);
  console.log("console: all checks passed");
} finally {
  await browser.close();
}
