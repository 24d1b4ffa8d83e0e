// @ts-check
// Tests the web console in headless Chromium against a cluster.
//
// `cargo xtask console` passes the HTTP addresses (host:port) of all nodes, and optionally a path
// for a screenshot. The script prints a summary on success, and fails at the first failed
// assertion.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const { chromium } = /** @type {typeof import("playwright-core")} */ (
  createRequire(`${process.env.NODE_PATH}/`)("playwright-core")
);

const [address, , , screenshot] = process.argv.slice(2);
const origin = `http://${address}`;
const MARKUP = "<img src=x onerror=\"document.title='taken'\">";

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
});
try {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
  /** @type {string[]} */
  const externalRequests = [];
  /** @type {string[]} */
  const failures = [];
  page.on("request", (request) => {
    const url = request.url();
    if (!url.startsWith(origin) && !url.startsWith("data:")) externalRequests.push(url);
  });
  page.on("pageerror", (error) => failures.push(String(error)));
  await page.goto(`${origin}/`);
  assert.equal(page.url(), `${origin}/console/`);

  /** @param {string} sql */
  const run = async (sql) => {
    await page.getByLabel("Statements").fill(sql);
    await page.getByLabel("Statements").press("Control+Enter");
    await page.waitForFunction(() => !document.querySelector("#results")?.textContent?.includes("running"));
    return page.locator("#results").innerText();
  };
  assert.match(await run("CREATE TABLE fruits (id INTEGER PRIMARY KEY, name TEXT, weight REAL)"), /rows changed/);
  const written = await page.evaluate(async (markup) => {
    const body = JSON.stringify([["INSERT INTO fruits (name, weight) VALUES (?, 1.5), ('apple', 0.2), (NULL, 7)", markup]]);
    const headers = { "Content-Type": "application/json" };
    return (await fetch("/db/execute", { method: "POST", headers, body })).status;
  }, MARKUP);
  assert.equal(written, 200);
  const rows = await run("SELECT * FROM fruits ORDER BY id");
  assert.match(rows, /3 rows/);
  assert.ok(rows.includes(MARKUP), "markup in a value must be displayed as text");
  assert.equal(await page.title(), "sqlrep");
  assert.match(await run("SELEC"), /syntax error/);
  await page.getByText("table fruits", { exact: true }).click();
  assert.match(await page.locator("#schema").innerText(), /weight REAL/);

  // The editor behaves like one SQLite connection.
  /** @param {string} sql */
  const cells = async (sql) => {
    await run(sql);
    assert.deepEqual(await page.locator("#results .bad").allInnerTexts(), [], sql);
    return page.locator("#results td").allInnerTexts();
  };
  assert.deepEqual(
    await cells("SELECT 9007199254740993, x'00ff', x'', 1.0; SELECT 9e999, -9e999, ';', NULL"),
    ["9007199254740993", "X'00FF'", "X''", "1.0", "Inf", "-Inf", ";", "NULL"],
  );
  await cells("CREATE TABLE sales (fruit REFERENCES fruits, day DATE, paid BOOLEAN)");
  await cells("INSERT INTO sales (rowid, day, paid) VALUES (7, '2026-01-02', 5)");
  assert.deepEqual(await cells("SELECT day, paid, last_insert_rowid() FROM sales"), ["2026-01-02", "5", "7"]);
  await cells("CREATE TEMP TABLE notes (text); INSERT INTO notes VALUES ('kept')");
  assert.deepEqual(await cells("SELECT * FROM notes; DROP TABLE notes; PRAGMA foreign_keys"), ["kept", "0"]);
  await cells("PRAGMA foreign_keys=ON");
  assert.match(await run("INSERT INTO sales (fruit) VALUES (99); DELETE FROM sales"), /FOREIGN KEY constraint failed/);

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
  await page.getByLabel("Read consistency").selectOption("strong");
  assert.deepEqual(await cells(`INSERT INTO sales DEFAULT VALUES; ${COUNT}`), ["2"]);

  // The members load automatically, and the charts appear after the second poll.
  await page.getByRole("cell", { name: "leader", exact: true }).waitFor();
  assert.equal(await page.locator("#members tbody tr").count(), 3);
  await page.waitForFunction(() => document.querySelectorAll("#charts polyline[points]").length === 6);
  if (screenshot !== undefined) {
    // Generate load for the screenshot, until each chart has several points.
    for (let points = 0; points < 15; ) {
      await run("INSERT INTO fruits (name, weight) VALUES ('pear', random() % 100 / 10.0)");
      const line = await page.locator("#charts polyline").first().getAttribute("points");
      points = line?.split(" ").length ?? 0;
    }
    await run("SELECT name, count(*), avg(weight) FROM fruits WHERE name NOT LIKE '<%' GROUP BY name");
    await page.screenshot({ path: screenshot, fullPage: true });
  }

  // The page must fit a phone screen, and be navigable by keyboard.
  await page.setViewportSize({ width: 360, height: 740 });
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
  assert.equal(overflow, 0, "the page scrolls horizontally");
  await page.getByLabel("Statements").focus();
  await page.keyboard.press("Tab");
  assert.equal(await page.evaluate(() => document.activeElement?.tagName), "BUTTON");

  assert.deepEqual(externalRequests, [], "the page must send requests only to its own node");
  assert.deepEqual(failures, []);
  console.log("console: SQL, connection state, schema, members, charts, escaping, phone layout and keyboard navigation");
} finally {
  await browser.close();
}
