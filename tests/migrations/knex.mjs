// Runs Knex's `migrate:latest`. The arguments are the variant, and a URL or a path.
import { createRequire } from "node:module";
import knex from "knex";

/** @typedef {import("knex").Knex} Knex */
/** @typedef {(db: Knex) => PromiseLike<void>} Step */

const require = createRequire(import.meta.url);
const [variant, filename] = process.argv.slice(2);

// Knex's own drivers for files must be compiled. The package libsql has better-sqlite3's API, and
// here it starts with SQLite's default for foreign keys, as the driver sqlite3 does.
class FileClient extends require("knex/lib/dialects/better-sqlite3") {
  _driver() {
    return require("libsql");
  }

  async acquireRawConnection() {
    const connection = await super.acquireRawConnection();
    connection.exec("PRAGMA foreign_keys=OFF");
    return connection;
  }
}

/** @type {(name: string) => Step} */
const alter = (name) => (db) =>
  db.schema.alterTable(name, (table) => table.text("name").defaultTo("unnamed").alter());

/** @type {(name: string) => Step} */
const dropColumn = (name) => (db) =>
  db.schema.alterTable(name, (table) => table.dropColumn("obsolete"));

const config = { transaction: false };

/** @type {Record<string, {up: Step, config?: typeof config}[]>} */
const variants = {
  alter: [{ up: alter("teams") }, { up: alter("venues") }],
  "drop-column": [{ up: dropColumn("teams") }, { up: dropColumn("venues") }],
  "no-transaction": [
    { up: alter("teams"), config },
    { up: dropColumn("venues"), config },
  ],
  // The first migration ends with `PRAGMA foreign_keys=ON`, and the second one sends no pragma.
  mixed: [{ up: alter("teams"), config }, { up: dropColumn("venues") }],
};

/** @type {import("knex").Knex.MigrationSource<number>} */
const migrationSource = {
  getMigrations: async () => [...variants[variant].keys()],
  getMigrationName: (index) => `migration-${index}`,
  getMigration: async (index) => ({
    ...variants[variant][index],
    down: () => Promise.reject(new Error("this migration can't be undone")),
  }),
};

const client = filename.includes("://") ? require("@libsql/knex-libsql") : FileClient;
const db = knex({ client, connection: { filename }, useNullAsDefault: true });
try {
  await db.migrate.latest({ migrationSource });
} finally {
  await db.destroy();
}
