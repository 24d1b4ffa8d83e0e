//! Generates random SQL statements from a seed.
//!
//! Names come from a small set, so that statements interact: a table usually exists but sometimes
//! does not, and constraints are often violated. The generator does not know what a statement
//! means. An error is as useful for the comparison as a result.
//!
//! The generator avoids statements that sqlrep rejects by design (ATTACH and most pragmas), objects
//! that live longer in plain SQLite (TEMP), and nondeterministic functions (random numbers and the
//! time).

use crate::random::Random;

const TABLES: [&str; 4] = ["a", "b", "c", "d"];
const COLUMNS: [&str; 4] = ["k", "x", "y", "z"];
const TYPES: [&str; 7] = ["", "INT", "TEXT", "REAL", "BLOB", "NUMERIC", "VARCHAR(9)"];
const VERBS: [&str; 8] = [
    "INSERT INTO",
    "INSERT INTO",
    "INSERT INTO",
    "REPLACE INTO",
    "INSERT OR IGNORE INTO",
    "INSERT OR ROLLBACK INTO",
    "INSERT OR ABORT INTO",
    "INSERT OR FAIL INTO",
];

/// Statements that are only run under EXPLAIN, because sqlrep restricts or rejects them otherwise.
const EXPLAINED_ONLY: [&str; 8] = [
    "RELEASE s",
    "ROLLBACK TO s",
    "SAVEPOINT s",
    "BEGIN",
    "COMMIT",
    "VACUUM",
    "ATTACH 'x' AS y",
    "CREATE TEMP TABLE t (a)",
];

/// Minimum length of a truncated statement. A shorter prefix might parse as a valid, empty
/// statement.
const CUT_BYTES_MIN: usize = 3;

/// A generator of random statements.
pub(crate) struct Generator {
    random: Random,
    triggers: bool,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        let random = Random::new(seed, "statements");
        let triggers = random.chance(60);
        Self { random, triggers }
    }

    pub(crate) fn random(&self) -> &Random {
        &self.random
    }

    fn pick(&self, words: &[&'static str]) -> &'static str {
        self.random.pick::<&'static str>(words)
    }

    fn table(&self) -> &'static str {
        self.pick(&TABLES)
    }

    fn column(&self) -> &'static str {
        self.pick(&COLUMNS)
    }

    /// Returns the first statement, which creates a table. Without a table, most statements fail.
    pub(crate) fn first(&self) -> String {
        self.create_table()
    }

    /// Returns a random statement. Some are prefixed with EXPLAIN, and some are truncated.
    pub(crate) fn statement(&self) -> String {
        let sql = self.whole();
        match self.random.below(30) {
            0 => format!("EXPLAIN {sql}"),
            1 => format!("explain query plan {}", self.pick(&EXPLAINED_ONLY)),
            2 => {
                let end = self.random.below(sql.len() as u64);
                let end = usize::try_from(end).unwrap_or(0).max(CUT_BYTES_MIN);
                let cut = &sql[..sql.floor_char_boundary(end)];
                // sqlrep has its own rule for allowed modules, so a truncated name would fail
                // differently.
                let module = cut.starts_with("CREATE VIRTUAL");
                if module { sql } else { cut.to_owned() }
            }
            _ => sql,
        }
    }

    /// Wraps statements in a savepoint, which is sometimes rolled back before it is released.
    pub(crate) fn within_savepoint(&self, mut sql: Vec<String>) -> Vec<String> {
        let name = self.pick(&["s", "S", "\"a b\""]);
        sql.insert(0, format!("SAVEPOINT {name}"));
        if self.random.chance(40) {
            sql.push(format!("ROLLBACK TO {name}"));
        }
        sql.push(format!("RELEASE {name}"));
        sql
    }

    /// Wraps statements in pragmas that toggle foreign key enforcement, as migrations do to rebuild
    /// a table.
    pub(crate) fn with_keys_switched(&self, mut sql: Vec<String>, enforced: bool) -> Vec<String> {
        let switch = |on: bool| format!("PRAGMA foreign_keys={}", if on { "ON" } else { "OFF" });
        sql.insert(0, switch(!enforced));
        if self.random.chance(50) {
            sql.insert(0, "PRAGMA defer_foreign_keys=ON".to_owned());
        }
        sql.push(switch(enforced));
        sql
    }

    fn whole(&self) -> String {
        match self.random.below(108) {
            100.. => self.virtual_table(),
            below => self.ordinary(below),
        }
    }

    /// Returns a statement for an FTS5 or R-Tree virtual table.
    fn virtual_table(&self) -> String {
        let number = self.random.below(9);
        match self.random.below(8) {
            0 => "CREATE VIRTUAL TABLE IF NOT EXISTS f USING fts5(x, y)".to_owned(),
            1 => "CREATE VIRTUAL TABLE IF NOT EXISTS g USING rtree(k, low, high)".to_owned(),
            2 => format!(
                "INSERT INTO f VALUES ({}, 'word{number} ÄÖ')",
                self.literal()
            ),
            3 => format!(
                "INSERT INTO g VALUES ({number}, {number}, {})",
                self.random.below(12)
            ),
            4 => format!("SELECT rowid, y FROM f WHERE f MATCH 'word{number}' ORDER BY 1"),
            5 => format!("SELECT k FROM g WHERE low <= {number} AND high >= {number} ORDER BY 1"),
            6 => format!("DELETE FROM f WHERE rowid = {number}"),
            _ => "INSERT INTO f(f) VALUES ('optimize')".to_owned(),
        }
    }

    fn ordinary(&self, kind: u64) -> String {
        match kind {
            0..8 => self.create_table(),
            8..10 => format!("DROP TABLE {}{}", self.if_exists(), self.table()),
            10..15 => self.index(),
            15..20 => self.view(),
            20..28 if self.triggers => self.trigger(),
            28..32 => self.alter(),
            32..62 => self.insert(),
            62..74 => self.update(),
            74..80 => self.delete(),
            80..82 => self
                .pick(&["REINDEX", "ANALYZE", "SELECT 1 WHERE 0", "ANALYZE a"])
                .to_owned(),
            _ => self.select(),
        }
    }

    fn if_exists(&self) -> &'static str {
        self.pick(&["", "IF EXISTS "])
    }

    fn create_table(&self) -> String {
        let table = self.table();
        let without = self.random.chance(25);
        let key = match (without, self.random.below(4)) {
            (true, _) => "k PRIMARY KEY",
            (_, 0) => "k INTEGER PRIMARY KEY AUTOINCREMENT",
            (_, 1) => "k UNIQUE",
            _ => "k INTEGER PRIMARY KEY",
        };
        let x = self.constrained("x");
        let y = self.constrained("y");
        let z = match self.random.below(5) {
            0 => "z AS (x || '-' || y) STORED".to_owned(),
            1 => "z GENERATED ALWAYS AS (length(x) + coalesce(y, 1)) VIRTUAL".to_owned(),
            2 => format!("z REFERENCES {}(k) ON DELETE CASCADE", self.table()),
            _ => self.constrained("z"),
        };
        let end = match (without, self.random.below(8)) {
            (true, 0) => " WITHOUT ROWID, STRICT",
            (true, _) => " WITHOUT ROWID",
            _ => "",
        };
        let unique = self.pick(&["", "", ", UNIQUE (x, y)", ", CHECK (x IS NOT y)"]);
        let new = self.pick(&["", "IF NOT EXISTS "]);
        format!("CREATE TABLE {new}{table} ({key}, {x}, {y}, {z}{unique}){end}")
    }

    fn constrained(&self, name: &str) -> String {
        let type_name = self.pick(&TYPES);
        let constraint = match self.random.below(9) {
            0 => "NOT NULL".to_owned(),
            1 => "UNIQUE".to_owned(),
            2 => format!("DEFAULT {}", self.literal()),
            3 => format!("CHECK ({name} <> 3)"),
            4 => "COLLATE NOCASE".to_owned(),
            5 => format!("NOT NULL ON CONFLICT IGNORE DEFAULT {}", self.literal()),
            _ => String::new(),
        };
        format!("{name} {type_name} {constraint}")
    }

    fn index(&self) -> String {
        let (name, table) = (self.pick(&["i", "j", "l"]), self.table());
        match self.random.below(5) {
            0 => format!("DROP INDEX {}{name}", self.if_exists()),
            1 => format!("CREATE UNIQUE INDEX {name} ON {table} ({})", self.column()),
            2 => format!(
                "CREATE INDEX {name} ON {table} ({}) WHERE {}",
                self.column(),
                self.condition(1)
            ),
            3 => format!(
                "CREATE INDEX {name} ON {table} (abs({}), y DESC)",
                self.column()
            ),
            _ => format!(
                "CREATE INDEX IF NOT EXISTS {name} ON {table} (x, {})",
                self.column()
            ),
        }
    }

    fn view(&self) -> String {
        match self.random.below(4) {
            0 => format!("DROP VIEW {}v", self.if_exists()),
            1 => format!("CREATE VIEW IF NOT EXISTS v AS {}", self.select()),
            _ => format!(
                "CREATE VIEW v (k, x, y) AS SELECT k, x, y FROM {}",
                self.table()
            ),
        }
    }

    fn trigger(&self) -> String {
        let name = self.pick(&["r", "s"]);
        if self.random.chance(20) {
            return format!("DROP TRIGGER {}{name}", self.if_exists());
        }
        let event = self.pick(&["INSERT", "DELETE", "UPDATE", "UPDATE OF x"]);
        let row = if event == "DELETE" { "old" } else { "new" };
        let other = self.table();
        let body = match self.random.below(5) {
            0 => format!("DELETE FROM {other} WHERE x IS {row}.x"),
            1 => format!("UPDATE {other} SET y = {row}.y WHERE k = {row}.k"),
            2 => format!(
                "SELECT RAISE({}, 'refused by a trigger') WHERE {row}.x = 3",
                self.pick(&["ABORT", "IGNORE", "ROLLBACK"])
            )
            .replace("RAISE(IGNORE, 'refused by a trigger')", "RAISE(IGNORE)"),
            _ => format!("INSERT OR IGNORE INTO {other} (x, y) VALUES ({row}.x, {row}.k)"),
        };
        let (when, on) = if self.random.chance(20) {
            ("INSTEAD OF", "v")
        } else {
            (self.pick(&["BEFORE", "AFTER"]), self.table())
        };
        format!("CREATE TRIGGER {name} {when} {event} ON {on} BEGIN {body}; END")
    }

    fn alter(&self) -> String {
        let table = self.table();
        match self.random.below(6) {
            0 => format!(
                "ALTER TABLE {table} ADD COLUMN w DEFAULT {}",
                self.literal()
            ),
            4 => format!(
                "ALTER TABLE {table} ADD COLUMN w INT DEFAULT 1 CHECK (w <> {})",
                self.random.below(3)
            ),
            5 => format!("ALTER TABLE {table} ADD COLUMN w TEXT AS (x || y) NOT NULL"),
            1 => format!("ALTER TABLE {table} RENAME COLUMN y TO z"),
            2 => format!("ALTER TABLE {table} DROP COLUMN {}", self.column()),
            _ => format!("ALTER TABLE {table} RENAME TO {}", self.table()),
        }
    }

    fn insert(&self) -> String {
        let into = if self.random.chance(6) {
            "v"
        } else {
            self.table()
        };
        let verb = self.pick(&VERBS);
        let returning = self.returning();
        let source = match self.random.below(10) {
            0 => return format!("{verb} {into} DEFAULT VALUES{returning}"),
            1 => format!(
                "SELECT {}, x, y FROM {} ORDER BY k LIMIT 3",
                self.key(),
                self.table()
            ),
            2 => format!(
                "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {}) SELECT \
                 i, i * 2, 'n' || i FROM n",
                1 + self.random.below(40)
            ),
            _ => self.rows(),
        };
        let upsert = if verb == "INSERT INTO" {
            self.upsert()
        } else {
            String::new()
        };
        // SQLite requires a WHERE clause between a SELECT and ON CONFLICT.
        let source = if upsert.is_empty() || source.starts_with("VALUES") {
            source
        } else {
            format!("SELECT * FROM ({source}) WHERE true")
        };
        format!("{verb} {into} (k, x, y) {source}{upsert}{returning}")
    }

    fn rows(&self) -> String {
        let row = || {
            let key = self.key();
            format!("({key}, {}, {})", self.value(1), self.value(1))
        };
        let rows: Vec<String> = (0..=self.random.below(4)).map(|_| row()).collect();
        format!("VALUES {}", rows.join(", "))
    }

    fn key(&self) -> String {
        if self.random.chance(25) {
            "NULL".to_owned()
        } else {
            self.random.below(12).to_string()
        }
    }

    fn upsert(&self) -> String {
        match self.random.below(6) {
            0 => " ON CONFLICT DO NOTHING".to_owned(),
            1 => format!(
                " ON CONFLICT (k) DO UPDATE SET x = excluded.x, y = {}",
                self.value(1)
            ),
            2 => " ON CONFLICT (x) DO UPDATE SET y = y + 1 WHERE y < 9".to_owned(),
            _ => String::new(),
        }
    }

    fn returning(&self) -> &'static str {
        self.pick(&[
            "",
            "",
            "",
            " RETURNING *",
            " RETURNING k, typeof(x), x AS again",
        ])
    }

    fn update(&self) -> String {
        let (or, table) = (
            self.pick(&["", "", "OR IGNORE ", "OR REPLACE "]),
            self.table(),
        );
        let (column, returning) = (self.column(), self.returning());
        let from = if self.random.chance(15) {
            format!(" FROM (SELECT max(k) AS m FROM {}) AS other", self.table())
        } else {
            String::new()
        };
        format!(
            "UPDATE {or}{table} SET {column} = {}{from} WHERE {}{returning}",
            self.value(2),
            self.condition(2)
        )
    }

    fn delete(&self) -> String {
        format!(
            "DELETE FROM {} WHERE {}{}",
            self.table(),
            self.condition(2),
            self.returning()
        )
    }

    fn select(&self) -> String {
        let (one, other) = (self.table(), self.table());
        let condition = self.condition(2);
        match self.random.below(9) {
            0 => format!(
                "SELECT count(*), sum(x), group_concat(y, '|' ORDER BY y) FROM {one} WHERE {condition}"
            ),
            1 => format!(
                "SELECT l.k, r.x FROM {one} AS l LEFT JOIN {other} AS r ON l.k = r.k ORDER BY 1, 2"
            ),
            2 => format!("SELECT x, count(*) FROM {one} GROUP BY x HAVING count(*) > 1 ORDER BY 1"),
            3 => format!("SELECT k FROM {one} EXCEPT SELECT k FROM {other} ORDER BY 1"),
            4 => format!(
                "SELECT k, row_number() OVER (ORDER BY k DESC), lag(x) OVER (ORDER BY k) FROM {one}"
            ),
            5 => format!(
                "SELECT {} AS value, typeof({})",
                self.value(3),
                self.value(2)
            ),
            6 => "SELECT * FROM v ORDER BY 1".to_owned(),
            7 => format!(
                "SELECT * FROM {one} WHERE k IN (SELECT k FROM {other} WHERE {condition}) ORDER BY k"
            ),
            _ => format!("SELECT * FROM {one} WHERE {condition} ORDER BY k, x LIMIT 20"),
        }
    }

    fn condition(&self, depth: u64) -> String {
        let column = self.column();
        match self.random.below(8) {
            0 => "true".to_owned(),
            1 => format!("{column} IS NULL"),
            2 => format!("{column} BETWEEN {} AND {}", self.literal(), self.literal()),
            3 => format!("{column} LIKE '%{}%'", self.random.below(4)),
            4 if depth > 0 => {
                format!(
                    "({}) OR NOT ({})",
                    self.condition(depth - 1),
                    self.condition(depth - 1)
                )
            }
            5 if depth > 0 => {
                let table = self.table();
                format!("EXISTS (SELECT 1 FROM {table} AS e WHERE e.k = {column})")
            }
            _ => format!(
                "{column} {} {}",
                self.pick(&["=", "<", ">=", "<>", "IS"]),
                self.literal()
            ),
        }
    }

    /// Returns a literal, or an expression nested up to `depth` levels.
    fn value(&self, depth: u64) -> String {
        if depth == 0 || self.random.chance(60) {
            return self.literal();
        }
        let (one, other) = (self.value(depth - 1), self.value(depth - 1));
        match self.random.below(12) {
            0 => format!("({one} + {other})"),
            1 => format!("({one} || {other})"),
            2 => format!("abs({one})"),
            3 => format!("coalesce({one}, {other})"),
            4 => format!(
                "CAST({one} AS {})",
                self.pick(&["INTEGER", "TEXT", "REAL", "BLOB", "NUMERIC"])
            ),
            5 => format!("CASE WHEN {one} < {other} THEN {one} ELSE {other} END"),
            6 => format!("printf('%.3f|%s', {one}, {other})"),
            7 => format!("hex({one})"),
            8 => format!("substr({one}, 2, 3)"),
            9 => format!("json_array({one}, {other})"),
            10 => format!("json_extract({one}, '$[0]')"),
            _ => format!("({one} % {other})"),
        }
    }

    fn literal(&self) -> String {
        match self.random.below(16) {
            0 => "NULL".to_owned(),
            1 => self
                .pick(&["9223372036854775807", "-9223372036854775808", "0", "-1"])
                .to_owned(),
            2 => self
                .pick(&["0.5", "1e300", "-2.25", "9e999", "3.0"])
                .to_owned(),
            3 => self
                .pick(&["x''", "x'00ff'", "x'41'", "zeroblob(600)"])
                .to_owned(),
            4 => self
                .pick(&["''", "'it''s'", "'ÄÖ'", "'12'", "'1e3'", "'[1,2]'"])
                .to_owned(),
            5 => format!(
                "'{}'",
                "long ".repeat(usize::try_from(self.random.below(200)).unwrap_or(0))
            ),
            6..10 => format!("'t{}'", self.random.below(6)),
            _ => self.random.below(10).to_string(),
        }
    }
}
