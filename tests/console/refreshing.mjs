// @ts-check
// Tests that the console follows the cluster, and that it hides and loses nothing meanwhile.

import assert from "node:assert/strict";
import { clusterAddress, get, open, protectedAddress, request } from "./user.mjs";

/** @typedef {import("./user.mjs").User} User */
/** @typedef {import("../../crates/protocols/http-api/console/node.js").Member} Member */

/**
 * Waits until a view has shown a response that was requested after this call. It has when it sends
 * the next request.
 * @param {User} user
 * @param {RegExp} url
 */
async function refreshed({ page }, url) {
  await page.waitForRequest(url);
  await page.waitForRequest(url);
}

/** @param {User} user */
async function statementsAreWholeAndStayInView(user) {
  const { page } = user;
  const columns = Array.from({ length: 40 }, (_, number) => `a_long_column_name_${number}`);
  const totals = { calls: 1, errors: 0, rows: 0, total_ms: 1, max_ms: 1, database: null };
  await page.route(/\/v1\/statistics$/, (route) => {
    totals.calls++;
    const statements = columns.map(() => ({ ...totals, sql: `SELECT ${columns.join(", ")}` }));
    return route.fulfill({ json: { statements } });
  });
  await page.getByRole("link", { name: "Activity" }).click();
  const cell = page.locator("#statistics td").filter({ hasText: "name_39" }).first();
  assert.ok(await cell.evaluate((it) => it.scrollWidth <= it.clientWidth), "the text is cut off");
  const statistics = page.locator("#statistics .scroll");
  await statistics.evaluate((it) => it.scrollTo({ top: 200 }));
  await refreshed(user, /\/v1\/statistics$/);
  assert.equal(await statistics.evaluate((it) => it.scrollTop), 200);

  await page.setViewportSize({ width: 360, height: 740 });
  await page.getByRole("link", { name: "Cluster" }).click();
  const members = page.locator("#members .scroll");
  await members.evaluate((it) => it.scrollTo({ left: 50 }));
  await refreshed(user, /\/nodes\?/);
  assert.equal(await members.evaluate((it) => it.scrollLeft), 50);
  await page.unrouteAll({ behavior: "wait" });
}

/** @param {User} user */
async function oldDataIsMarkedWhereverItIsSeen(user) {
  const { page } = user;
  /** @type {Member[]} */
  const members = (await get("/nodes?ver=2")).nodes;
  const [dead, alive] = members.filter((it) => !it.api_addr?.endsWith(clusterAddress));
  const nodes = members.map((it) => ({ ...it, reachable: it !== dead }));
  // Another node fails while the page shows the SQL view, and then the page's own node does.
  await refreshed(user, /\/status\?leader$/);
  await page.route(/\/nodes\?/, (route) => route.fulfill({ json: { nodes } }));
  await refreshed(user, /\/status\?leader$/);
  await page.route(/\/status\?leader$/, (route) => route.fulfill({ body: "" }));
  const notice = page.locator("#outdated");
  await notice.getByText("The data on this page is old").waitFor();
  assert.deepEqual(await notice.getByRole("link").allInnerTexts(), [`node ${alive?.id}`]);

  await page.getByRole("link", { name: "Cluster" }).click();
  for (const width of [1280, 360]) {
    await page.setViewportSize({ width, height: 500 });
    await page.locator("#members").scrollIntoViewIfNeeded();
    const top = await notice.evaluate((it) => it.getBoundingClientRect().top);
    assert.ok(top >= 0 && top < 100, `the notice is at ${top}`);
  }
  assert.doesNotMatch(await page.locator("#members").innerText(), /leader|follower/);
  await page.unrouteAll({ behavior: "wait" });
}

/** @param {User} user */
async function textThatHasNotRunIsKept({ page, button, openTable }) {
  await request(["CREATE TABLE drafts (x)"]);
  const editor = page.getByLabel("Statements");
  const typed = `DELETE FROM drafts -- ${"long ".repeat(5000)}`;
  await editor.fill(typed);
  await page.reload();
  assert.equal(await editor.inputValue(), typed);
  await openTable("drafts");
  await button("Edit as SQL").click();
  assert.match(await editor.inputValue(), /^SELECT \* FROM "drafts"/);
  await page.reload();
  await page.getByRole("button", { name: /^DELETE FROM drafts/ }).click();
  assert.equal(await editor.inputValue(), typed);
  assert.equal(await page.locator("#drafts li").count(), 0);
}

/** @param {User} user */
async function chartsShowWritesThroughOtherNodes({ page }) {
  await page.getByRole("link", { name: "Cluster" }).click();
  /** @type {Member[]} */
  const members = (await get("/nodes?ver=2")).nodes;
  const other = members.find((it) => !it.api_addr?.endsWith(clusterAddress))?.api_addr ?? "";
  await request(["CREATE TABLE ticks (x)"], new URL(other).host);
  // The writes continue until the chart shows them, so that no sample can miss them.
  await page.route(/\/v1\/workload$/, async (route) => {
    await request(["INSERT INTO ticks VALUES (1)"], new URL(other).host);
    await route.fallback();
  });
  const writes = page.locator("figure").filter({ hasText: /^Writes/ });
  await writes.locator("strong").getByText(/[1-9]/).waitFor();
  await page.unrouteAll({ behavior: "wait" });
}

/** @param {User} user */
async function tablesFollowOtherClients({ page, openTable }) {
  const sidebar = page.locator("#schema");
  await sidebar.getByRole("link").first().waitFor();
  await request(["CREATE TABLE news AS SELECT 1"]);
  assert.deepEqual(await openTable("news"), ["1"]);
  await request(["INSERT INTO news VALUES (2)"]);
  assert.deepEqual(await openTable("news"), ["1", "2"]);

  const json = { message: "there is no leader" };
  await page.route("**/v3/pipeline?", (route) => route.fulfill({ status: 503, json }));
  await request(["INSERT INTO news VALUES (3)"]);
  await sidebar.getByText(json.message).waitFor();
  await page.unrouteAll({ behavior: "wait" });
  await sidebar.getByRole("link", { name: "news" }).waitFor();
}

export const TESTS = [
  statementsAreWholeAndStayInView,
  oldDataIsMarkedWhereverItIsSeen,
  textThatHasNotRunIsKept,
  chartsShowWritesThroughOtherNodes,
  tablesFollowOtherClients,
];

/** Needs a node without named databases. */
export async function eachDatabaseHasItsNameAndHistory() {
  const { page, cells } = await open(protectedAddress, "admin");
  const history = () => page.locator("#history button").allTextContents();
  await page.getByText("Database default").waitFor();
  await cells("SELECT 'in default'");
  assert.ok(await page.locator("#databases").isHidden());
  const created = await page.request.post(`http://${protectedAddress}/v1/namespaces/first/create`);
  assert.equal(created.status(), 200);
  await page.getByText("Databases", { exact: true }).click();
  await page.getByRole("link", { name: "first" }).click();
  await page.getByText("Database first").waitFor();
  await cells("SELECT 'in first'");
  assert.deepEqual(await history(), ["SELECT 'in first'"]);

  await page.goto(`http://${protectedAddress}/dbs/missing/console/`);
  await page.locator("#schema").getByText(`The database "missing" doesn't exist.`).waitFor();
  await page.close();

  // This user's requests go to the user's own database.
  const tenant = await open(protectedAddress, "tenant");
  await tenant.page.getByText("Database first").waitFor();
  await tenant.page.close();
}
