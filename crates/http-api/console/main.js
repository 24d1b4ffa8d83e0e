// @ts-check
// Entry point of the console. All data comes from the node that serves the page.

import * as charts from "./charts.js";
import * as cluster from "./cluster.js";
import * as sql from "./sql.js";

const POLL_INTERVAL_MS = 2000;

async function poll() {
  try {
    // Skip polling while the tab is in the background.
    if (!document.hidden) await Promise.all([cluster.update(), charts.update()]);
  } catch (error) {
    console.warn(error);
  }
  setTimeout(poll, POLL_INTERVAL_MS);
}

sql.init();
charts.init();
void sql.updateSchema();
void poll();
