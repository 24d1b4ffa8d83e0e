// Runs `script.sql` with a libSQL client. The arguments are the package, the method, and a URL or
// a path. The serverless driver can't open a file, so @libsql/client takes its place there.
import { readFileSync } from "node:fs";
import { createClient } from "@libsql/client";
import { connect } from "@tursodatabase/serverless";
import * as compat from "@tursodatabase/serverless/compat";

const [name, method, target] = process.argv.slice(2);
const isFile = !target.includes("://");
const url = isFile ? `file:${target}` : target;
const script = readFileSync("script.sql", "utf8");
const statements = script.trim().split("\n");

/** @param {import("@libsql/client").Client | compat.Client} client */
async function migrate(client) {
  switch (method) {
    case "execute":
      for (const statement of statements) await client.execute(statement);
      break;
    case "exec":
    case "executeMultiple":
      await client.executeMultiple(script);
      break;
    case "batch":
      // A file ignores the pragma in a transaction, so it needs SQLite's default, not libSQL's.
      if (isFile) await client.execute("PRAGMA foreign_keys=OFF");
      await client.batch(statements, "write");
      break;
    case "migrate":
      await client.migrate(statements);
      break;
    default:
      throw new Error(`unknown method ${method}`);
  }
  client.close();
}

if (isFile || name === "@libsql/client") {
  await migrate(createClient({ url }));
} else if (name.endsWith("/compat")) {
  await migrate(compat.createClient({ url }));
} else {
  const connection = connect({ url });
  await connection.exec(script);
  await connection.close();
}
