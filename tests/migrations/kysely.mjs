// Runs `script.sql` with Kysely's migrator. The arguments are the variant, and a URL or a path.
import { readFileSync } from "node:fs";
import { LibsqlDialect } from "@libsql/kysely-libsql";
import { Kysely, sql } from "kysely";
import { Migrator } from "kysely/migration";

const [variant, target] = process.argv.slice(2);
const isFile = !target.includes("://");

/** @param {Kysely<unknown>} db */
async function runScript(db) {
  for (const statement of readFileSync("script.sql", "utf8").trim().split("\n")) {
    await sql.raw(statement).execute(db);
  }
}

/** @param {Kysely<unknown>} db */
async function runInTransaction(db) {
  // A file ignores the pragma in a transaction, so it needs SQLite's default, not libSQL's.
  if (isFile) await sql`PRAGMA foreign_keys=OFF`.execute(db);
  await db.transaction().execute(runScript);
}

const db = new Kysely({ dialect: new LibsqlDialect({ url: isFile ? `file:${target}` : target }) });
const up = variant === "transaction" ? runInTransaction : runScript;
const provider = { getMigrations: async () => ({ rebuild: { up } }) };
const { error } = await new Migrator({ db, provider }).migrateToLatest();
await db.destroy();
if (error) throw error;
