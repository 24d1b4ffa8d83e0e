// Runs drizzle-kit. The arguments are the dialect, `push` or `migrate`, the step (`create` or
// `change`), and a URL or a path.
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";

const [dialect, command, step, target] = process.argv.slice(2);
const url = target.includes("://") ? target : `file:${target}`;
const config = { dialect, schema: "../drizzle_schema.mjs", dbCredentials: { url } };
writeFileSync("drizzle.config.json", JSON.stringify(config));

/**
 * @param {string} command
 * @param {string} step
 */
function kit(command, step) {
  execFileSync(process.execPath, ["../node_modules/drizzle-kit/bin.cjs", command], {
    env: { ...process.env, SCHEMA_STEP: step },
    stdio: "inherit",
  });
}

// Both migrations are generated once, so that all databases record the same hashes and times.
const generates = command === "migrate" && step === "create";
if (generates) kit("generate", "create");
kit(command, step);
if (generates) kit("generate", "change");
