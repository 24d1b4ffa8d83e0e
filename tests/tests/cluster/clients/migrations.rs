//! Schema migrations as five tools generate them for SQLite. Each rebuilds a table that another
//! table references. A cluster that enforces foreign keys must end with the same contents as plain
//! SQLite, whichever node receives the migration.

use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use rusqlite::Connection;
use serde_json::json;

const BEFORE: [&str; 4] = [
    "CREATE TABLE author (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL)",
    "CREATE TABLE book (id INTEGER PRIMARY KEY, title TEXT NOT NULL, author_id INTEGER NOT NULL REFERENCES author (id) ON DELETE CASCADE)",
    "INSERT INTO author (name) VALUES ('Ada'), ('Grace'), ('Mary')",
    "INSERT INTO book (title, author_id) VALUES ('Notes', 1), ('Compilers', 2), ('Links', 2)",
];

/// The path of a request with its query parameters, and its statements.
type Migration = (&'static str, &'static [&'static str]);

/// Django's schema editor disables foreign keys, reads the setting back, runs its own transaction
/// and checks all references.
const DJANGO: Migration = (
    "/db/execute",
    &[
        "PRAGMA legacy_alter_table = OFF",
        "PRAGMA foreign_keys = OFF",
        "PRAGMA foreign_keys",
        "BEGIN",
        r#"CREATE TABLE "new__author" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "name" varchar(80) NOT NULL, "born" date NULL)"#,
        r#"INSERT INTO "new__author" ("id", "name", "born") SELECT "id", "name", NULL FROM "author""#,
        r#"DROP TABLE "author""#,
        r#"ALTER TABLE "new__author" RENAME TO "author""#,
        r#"CREATE INDEX "author_born_idx" ON "author" ("born")"#,
        "PRAGMA foreign_key_check",
        "COMMIT",
        "PRAGMA foreign_keys = ON",
    ],
);

/// Alembic's batch mode, exported as a script and sent as one string.
const ALEMBIC: Migration = (
    "/db/execute",
    &[r"PRAGMA foreign_keys=OFF;
BEGIN;
CREATE TABLE alembic_version (
    version_num VARCHAR(32) NOT NULL,
    CONSTRAINT alembic_version_pkc PRIMARY KEY (version_num)
);
-- Running upgrade  -> 1f3a9c0e7b52
CREATE TABLE _alembic_tmp_author (
    id INTEGER NOT NULL,
    name VARCHAR(80) NOT NULL,
    email VARCHAR(120) DEFAULT '' NOT NULL,
    PRIMARY KEY (id),
    CONSTRAINT uq_author_name UNIQUE (name)
);
INSERT INTO _alembic_tmp_author (id, name) SELECT author.id, author.name
FROM author;
DROP TABLE author;
ALTER TABLE _alembic_tmp_author RENAME TO author;
INSERT INTO alembic_version (version_num) VALUES ('1f3a9c0e7b52') RETURNING version_num;
COMMIT;
PRAGMA foreign_keys=ON;"],
);

/// Drizzle splits the migration at its breakpoints and runs it in a transaction.
const DRIZZLE: Migration = (
    "/db/request?transaction",
    &[
        "PRAGMA foreign_keys=OFF;",
        "CREATE TABLE `__new_author` (\n\t`id` integer PRIMARY KEY AUTOINCREMENT NOT NULL,\n\t`name` text DEFAULT 'nobody' NOT NULL\n);\n",
        "INSERT INTO `__new_author`(\"id\", \"name\") SELECT \"id\", \"name\" FROM `author`;",
        "DROP TABLE `author`;",
        "ALTER TABLE `__new_author` RENAME TO `author`;",
        "PRAGMA foreign_keys=ON;",
        "CREATE UNIQUE INDEX `author_name_unique` ON `author` (`name`);",
        "ALTER TABLE `book` ADD `pages` integer CHECK (`pages` > 0);",
    ],
);

/// Prisma defers and disables foreign keys after another change, without a transaction.
const PRISMA: Migration = (
    "/db/execute",
    &[r#"-- CreateTable
CREATE TABLE "Shelf" ("id" TEXT NOT NULL PRIMARY KEY, "createdAt" DATETIME NOT NULL DEFAULT CURRENT_TIMESTAMP);

-- RedefineTables
PRAGMA defer_foreign_keys=ON;
PRAGMA foreign_keys=OFF;
CREATE TABLE "new_author" ("id" INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, "name" TEXT NOT NULL, "active" BOOLEAN NOT NULL DEFAULT true);
INSERT INTO "new_author" ("id", "name") SELECT "id", "name" FROM "author";
DROP TABLE "author";
ALTER TABLE "new_author" RENAME TO "author";
CREATE UNIQUE INDEX "author_name_key" ON "author"("name");
PRAGMA foreign_keys=ON;
PRAGMA defer_foreign_keys=OFF;
"#],
);

/// Rails copies the rows to a temporary table and back.
const RAILS: Migration = (
    "/db/request",
    &[
        "PRAGMA foreign_keys",
        "PRAGMA defer_foreign_keys",
        "PRAGMA defer_foreign_keys = ON",
        "PRAGMA foreign_keys = OFF",
        "BEGIN IMMEDIATE TRANSACTION",
        r#"CREATE TEMPORARY TABLE "aauthor" ("id" integer PRIMARY KEY AUTOINCREMENT NOT NULL, "name" varchar NOT NULL)"#,
        r#"INSERT INTO "aauthor" ("id","name") SELECT "id","name" FROM "author""#,
        r#"DROP TABLE "author""#,
        r#"CREATE TABLE "author" ("id" integer PRIMARY KEY AUTOINCREMENT NOT NULL, "name" varchar DEFAULT 'unnamed' NOT NULL)"#,
        r#"INSERT INTO "author" ("id","name") SELECT "id","name" FROM "aauthor""#,
        r#"DROP TABLE "aauthor""#,
        r#"CREATE TABLE IF NOT EXISTS "schema_migrations" ("version" varchar NOT NULL PRIMARY KEY)"#,
        r#"INSERT INTO "schema_migrations" (version) VALUES ('20260101000000')"#,
        "COMMIT TRANSACTION",
        "PRAGMA defer_foreign_keys = 0",
        "PRAGMA foreign_keys = 1",
    ],
);

/// Returns the schema and all rows of the database as text.
fn contents(rows: &dyn Fn(&str) -> Vec<String>) -> Vec<String> {
    let mut all = rows(
        "SELECT type || ' ' || name || ' ' || coalesce(sql, '') FROM sqlite_schema ORDER BY name",
    );
    for table in rows("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name") {
        let columns =
            format!("SELECT 'quote(\"' || name || '\")' FROM pragma_table_info('{table}')");
        let columns = rows(&columns).join(" || ',' || ");
        let values = rows(&format!(
            "SELECT {columns} FROM main.\"{table}\" ORDER BY 1"
        ));
        all.extend(values.into_iter().map(|row| format!("{table}: {row}")));
    }
    all
}

fn contents_in_sqlite((_, statements): Migration) -> Vec<String> {
    let sqlite = Connection::open_in_memory().unwrap();
    sqlite.execute_batch("PRAGMA foreign_keys=ON").unwrap();
    for sql in BEFORE.iter().chain(statements) {
        sqlite.execute_batch(sql).unwrap();
    }
    contents(&|sql| {
        let mut rows = sqlite.prepare(sql).unwrap();
        let rows = rows.query_map([], |row| row.get(0)).unwrap();
        rows.map(Result::unwrap).collect()
    })
}

fn migrations_of_five_tools_match_plain_sqlite() {
    let mut cluster = Cluster::with_flags(3, &["--foreign-keys=true"]);
    cluster.start_all();
    let tools = [RAILS, DJANGO, ALEMBIC, DRIZZLE, PRISMA];
    for (turn, (path, statements)) in tools.into_iter().enumerate() {
        let node = &cluster.nodes[turn % 3];
        let post = |path: &str, statements: &[&str]| {
            let (code, response) = node.post(path, &json!(statements)).unwrap();
            let rejected = response.to_string().contains("\"error\"");
            assert!(
                code == 200 && !rejected,
                "{response}\n{path} {statements:?}"
            );
        };
        post("/db/execute?transaction", &BEFORE);
        post(path, statements);
        let found = contents(&|sql| {
            let rows = node.rows(sql, "linearizable").unwrap();
            let text = |row: &serde_json::Value| row[0].as_str().unwrap().to_owned();
            rows.as_array()
                .map(|rows| rows.iter().map(text).collect())
                .unwrap_or_default()
        });
        assert_eq!(found, contents_in_sqlite((path, statements)), "{path}");
        assert!(found.iter().filter(|row| row.starts_with("book: ")).count() == 3);
        cluster.assert_same_checksums();
        let tables = node.rows(
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%' ORDER BY name != 'book'",
            "linearizable",
        );
        for table in tables.unwrap().as_array().unwrap() {
            post(
                "/db/execute",
                &[&format!("DROP TABLE \"{}\"", table[0].as_str().unwrap())],
            );
        }
    }
}

test_in_both_modes!(migrations_of_five_tools_match_plain_sqlite,);
