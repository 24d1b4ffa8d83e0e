// @ts-check
// The browser of the console's tests, and the actions of a user in it.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { createRequire } from "node:module";

const { chromium } = /** @type {typeof import("playwright-core")} */ (
  createRequire(`${process.env.NODE_PATH}/`)("playwright-core")
);

export const [clusterAddress = "", protectedAddress = "", screenshot] = process.argv.slice(2);
export const MARKUP = "<img src=x onerror=\"document.title='taken'\">";

export const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
  ],
});

/** Uncaught errors, violations of the Content Security Policy, and requests to other hosts. */
export const failures = /** @type {string[]} */ ([]);

/**
 * Opens the console in a new browser profile, and returns the actions of its user.
 * @param {string} address
 * @param {string} [username]
 */
export async function open(address, username) {
  const origin = `http://${address}`;
  const httpCredentials = username === undefined ? undefined : { username, password: "pw" };
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, httpCredentials });
  // A busy machine can stall a node or the browser for a long time.
  page.setDefaultTimeout(90_000);
  page.on("request", (request) => {
    if (!/^(data|blob):/.test(request.url()) && !request.url().startsWith(origin)) {
      failures.push(request.url());
    }
  });
  page.on("pageerror", (error) => failures.push(String(error)));
  page.on("console", (message) => {
    if (message.text().includes("Content Security Policy")) failures.push(message.text());
  });
  await page.goto(`${origin}/`);
  assert.equal(page.url(), `${origin}/console/`);
  await page.locator("#database strong").waitFor();

  /** @param {string} name */
  const button = (name) => page.getByRole("button", { name, exact: true });

  /** Runs SQL, and returns the text of the results. @param {string} sql */
  async function run(sql) {
    await page.getByRole("link", { name: "SQL", exact: true }).click();
    await page.getByLabel("Statements").fill(sql);
    await page.getByLabel("Statements").press("Control+Enter");
    await page.locator("#results[aria-busy=false]").waitFor({ state: "attached" });
    return page.locator("#results").innerText();
  }

  /** Runs SQL that must succeed, and returns the texts of all cells. @param {string} sql */
  async function cells(sql) {
    await run(sql);
    assert.deepEqual(await page.locator("#results .bad").allInnerTexts(), [], sql);
    return page.locator("#results td").allInnerTexts();
  }

  /**
   * Performs an action that changes the table view, and returns the texts of its first column.
   * @param {() => Promise<unknown>} action
   */
  async function browse(action) {
    await page.locator("#rows").evaluate((rows) => rows.removeAttribute("aria-busy"));
    await action();
    await page.locator("#rows[aria-busy=false]").waitFor();
    return page.locator("#rows td:first-child").allInnerTexts();
  }

  /** @param {string} name */
  const openTable = (name) => browse(() => page.getByRole("link", { name, exact: true }).click());

  /**
   * @param {string} column
   * @param {string} operator
   * @param {string} [value]
   */
  async function filter(column, operator, value) {
    await page.getByLabel("Filter column").selectOption({ label: column });
    await page.getByLabel("Filter operator").selectOption(operator);
    if (value !== undefined) await page.getByLabel("Filter value").fill(value);
    return browse(() => button("Add filter").click());
  }

  /** Clicks a button, and returns the file that it downloads. @param {string} name */
  async function download(name) {
    const [file] = await Promise.all([page.waitForEvent("download"), button(name).click()]);
    return readFile(await file.path());
  }

  return { page, button, run, cells, browse, openTable, filter, download };
}

/** @typedef {Awaited<ReturnType<typeof open>>} User */

/**
 * Runs statements as another client, and returns the rows of the last one.
 * @param {string[]} statements
 * @param {string} [address]
 * @returns {Promise<unknown[][]>}
 */
export async function request(statements, address = clusterAddress) {
  const options = { method: "POST", body: JSON.stringify(statements) };
  const { results } = await (await fetch(`http://${address}/db/request`, options)).json();
  for (const { error } of results) assert.equal(error, undefined);
  return results.at(-1).values;
}

/** Returns the JSON at a path of the cluster. @param {string} path */
export async function get(path) {
  return (await fetch(`http://${clusterAddress}${path}`)).json();
}
