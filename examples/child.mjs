// Runs a sqlrep node as a child process that stops when this script exits.
// Usage: node child.mjs PATH_TO_SQLREP DATA_DIR
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

const [binary, directory] = process.argv.slice(2);
const flags = ["--mode=page", `--data-dir=${directory}`, "--ready-fd=1", "--stop-with-stdin"];
const node = spawn(binary, ["node", ...flags], { stdio: ["pipe", "pipe", "inherit"] });
for await (const line of createInterface(node.stdout)) {
  const address = JSON.parse(line).http;
  const response = await fetch(`http://${address}/db/query?q=SELECT%20sqlite_version()`);
  console.log((await response.json()).results[0].values);
  node.stdin.end();
}
