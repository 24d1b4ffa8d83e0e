// Increments the shared counter with better-sqlite3. Arguments: database, count.
"use strict";

const Database = require("better-sqlite3");

const database = new Database(process.argv[2], { timeout: 60_000 });
database.pragma("journal_mode = WAL");
const increment = database.transaction(() => {
  const value = database.prepare("SELECT n FROM counter").pluck().get();
  database.prepare("UPDATE counter SET n = ?").run(value + 1);
  database.prepare("INSERT INTO increments VALUES (?, 'Node')").run(value);
});
for (let done = 0; done < Number(process.argv[3]); done++) {
  increment.immediate();
}
