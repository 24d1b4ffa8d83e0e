//! Random transactions on databases with random formats.

use crate::copy;
use crate::database::{Database, diff, fill};
use sqlrep_changes::Transaction;
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_row_diff::{Image, RowDiffError, is_logically_equal};
use std::collections::BTreeSet;
use std::ops::Range;

/// Table definitions. Each has the columns `k` and `a`, until they are altered.
const DEFINITIONS: [&str; 11] = [
    "(k INTEGER PRIMARY KEY, a, b REAL)",
    "(k INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT, b UNIQUE)",
    "(k INTEGER PRIMARY KEY DESC, a BLOB)",
    "(k, a, b DEFAULT 'b')",
    "(a ANY, k INT PRIMARY KEY, b REAL DEFAULT 2) STRICT",
    "(k, v AS (k + 1), a, s REAL AS (length(a)) STORED, CHECK (k IS NOT 13))",
    "(k INTEGER REFERENCES t0 ON DELETE CASCADE ON UPDATE CASCADE, a)",
    "(k PRIMARY KEY, a, b NUMERIC) WITHOUT ROWID",
    "(a, k TEXT COLLATE backwards PRIMARY KEY, s AS (typeof(a)) STORED) WITHOUT ROWID",
    "(b DEFAULT 0, a COLLATE NOCASE, k REAL, PRIMARY KEY(k DESC, a, a COLLATE RTRIM))
     WITHOUT ROWID",
    "(k INTEGER, v AS (a), a, PRIMARY KEY(k DESC)) WITHOUT ROWID",
];

pub(crate) struct Generator(pub(crate) SimulatedEntropy);

impl Generator {
    pub(crate) fn below(&self, bound: usize) -> usize {
        usize::try_from(self.0.next() % bound as u64).unwrap()
    }

    pub(crate) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn table(&self) -> String {
        format!("t{}", self.below(5))
    }

    fn column(&self) -> &'static str {
        self.pick(&["b", "c", "d", "b", "c", "d", "s", "v", "k", "a"])
    }

    /// Returns an expression that may depend on the number `of`.
    fn value(&self, of: &str) -> String {
        let (number, bound) = (self.below(1000), self.pick(&[20, 150, 150, 700, 5000]));
        let length = self.below(bound);
        match self.below(9) {
            0 => "NULL".into(),
            1 => format!("({of} - {number}) << {}", self.below(56)),
            2 => format!("{of} / 4.0"),
            3 => format!("'é😀' || {of}"),
            4 => format!("zeroblob({length})"),
            5 => format!("printf('%.*c', {of} * {number} % {}, 'x')", length + 1),
            // Values of the same size are overwritten in place.
            6 => format!("printf('%.1200c%d', 'y', {})", number % 10),
            _ => format!("printf('%d%.{length}c', {of}, 'Z')"),
        }
    }

    fn condition(&self) -> String {
        let key = self.below(400);
        match self.below(4) {
            0 => format!("k + 0 = {key}"),
            1 => format!("k % {} = 0", 2 + self.below(30)),
            _ => format!("k + 0 BETWEEN {key} AND {}", key + self.below(120)),
        }
    }

    fn write(&self) -> String {
        let (table, condition) = (self.table(), self.condition());
        let conflict = self.pick(&["ABORT", "FAIL", "IGNORE", "REPLACE", "REPLACE"]);
        let key = format!(
            "(i * {} + {}) % 400",
            self.pick(&[1, 1, 37]),
            self.below(400)
        );
        let count = self.pick(&[1, 1, 5, 40, 200]);
        let rows = format!("{key}, {}", self.value("i"));
        let insert = fill(&format!("{table}(k, a)"), count, &rows);
        match self.below(20) {
            0..=6 => insert.replace("INSERT", &format!("INSERT OR {conflict}")),
            7 => insert.replace(';', " WHERE true ON CONFLICT DO UPDATE SET a = excluded.a"),
            8..=11 => format!(
                "UPDATE {table} SET a = {} WHERE {condition}",
                self.value("k")
            ),
            12 => format!("UPDATE OR {conflict} {table} SET k = k + 3 WHERE {condition}"),
            13 => format!("UPDATE {table} SET {} = k WHERE {condition}", self.column()),
            14..=16 => format!("DELETE FROM {table} WHERE {condition}"),
            17 => format!(
                "DELETE FROM {table}; INSERT OR IGNORE INTO {table}(k, a) SELECT k, a FROM {}",
                self.table()
            ),
            18 => fill("search", count.min(20), "'word' || i"),
            _ => format!("DELETE FROM search WHERE rowid % 5 = {}", self.below(5)),
        }
    }

    fn schema_change(&self) -> String {
        let (table, other, column) = (self.table(), self.table(), self.column());
        let definition = self.pick(&DEFINITIONS);
        let added = self.pick(&[
            "",
            "REAL DEFAULT 3",
            "TEXT DEFAULT 1.0",
            "ANY DEFAULT '07'",
            "INT DEFAULT (-'2')",
            "AS (k)",
        ]);
        let alter = format!("ALTER TABLE {table}");
        match self.below(19) {
            0..=2 => format!("CREATE TABLE {table}{definition}"),
            3 => format!("DROP TABLE {table}"),
            4 => format!("DROP TABLE {table}; CREATE TABLE \"{other}\"{definition}"),
            5 => format!(
                "DROP TABLE IF EXISTS {table}; CREATE TABLE {table} AS SELECT * FROM {other}"
            ),
            6 | 7 => format!("{alter} ADD {column} {added}"),
            8 => format!("{alter} DROP {}", self.pick(&["b", "c", "d", "s", "v"])),
            9 => format!("{alter} RENAME {column} TO {}", self.column()),
            10 => format!("DROP TABLE IF EXISTS {other}; {alter} RENAME TO {other}"),
            11 => format!(
                "{alter} RENAME TO x; ALTER TABLE {other} RENAME TO {table};
                 ALTER TABLE x RENAME TO {other}"
            ),
            12 => format!(
                "DROP TABLE IF EXISTS x; CREATE TABLE x{definition};
                 INSERT OR IGNORE INTO x(k, a) SELECT k, a FROM {table};
                 DROP TABLE {table}; ALTER TABLE x RENAME TO {table}"
            ),
            13 => format!("DROP INDEX IF EXISTS i_{other}; CREATE INDEX i_{other} ON {table}(a)"),
            14 => format!(
                "DROP TRIGGER IF EXISTS copy; CREATE TRIGGER copy AFTER DELETE ON {table} BEGIN
                 INSERT INTO audit VALUES (old.k); END"
            ),
            15 => format!(
                "{alter} ALTER {column} {} NOT NULL",
                self.pick(&["SET", "DROP"])
            ),
            16 | 17 => format!(
                "DELETE FROM {table} WHERE k NOT IN (SELECT min(k) FROM {table} GROUP BY a);
                 DROP INDEX IF EXISTS i_{other}; CREATE UNIQUE INDEX i_{other} ON {table}{}",
                self.pick(&["(a)", "(k + 0, a)", "(a) WHERE k % 2"])
            ),
            _ => "ANALYZE".into(),
        }
    }

    fn transaction(&self) -> Vec<String> {
        match self.below(30) {
            0 => return vec!["VACUUM".into()],
            1 => return vec![self.format() + "VACUUM"],
            _ => {}
        }
        let schema_share = self.pick(&[0, 0, 3, 12]);
        let statement = |_| match self.below(20) {
            share if share < schema_share => self.schema_change(),
            17 => "SAVEPOINT s".into(),
            18 => "ROLLBACK TO s".into(),
            19 => "PRAGMA incremental_vacuum".into(),
            _ => self.write(),
        };
        let mut statements = vec!["BEGIN".into(), "SAVEPOINT s".into()];
        statements.extend((0..self.pick(&[1, 1, 2, 4, 8])).map(statement));
        statements.push("COMMIT".into());
        statements
    }

    fn format(&self) -> String {
        format!(
            "PRAGMA page_size = {}; PRAGMA auto_vacuum = {}; PRAGMA secure_delete = {};",
            self.pick(&[512, 512, 512, 512, 1024, 4096, 65536]),
            self.pick(&[0, 0, 1, 2]),
            self.pick(&[0, 0, 1]),
        )
    }

    fn database(&self) -> Database {
        let encoding = self.pick(&["UTF-8", "UTF-8", "UTF-16le", "UTF-16be"]);
        let setup = format!(
            "{} PRAGMA encoding = '{encoding}'; CREATE TABLE audit(k)",
            self.format()
        );
        let mut database = if self.below(4) == 0 {
            let mut database = Database::from_image(with_reserved_bytes(self.pick(&[1, 32])));
            database.commit("CREATE TABLE audit(k)");
            database
        } else {
            Database::new(&setup)
        };
        let create = |n| format!("CREATE TABLE t{n}{};", self.pick(&DEFINITIONS));
        let tables: String = (1..5).map(create).collect();
        database.commit(&format!(
            "CREATE TABLE t0{}; {tables} CREATE VIRTUAL TABLE search USING fts5(a)",
            DEFINITIONS[0]
        ));
        database
    }
}

/// Returns a database without tables that reserves bytes at the end of each page.
fn with_reserved_bytes(reserved: u8) -> Vec<u8> {
    let mut image = Database::new("PRAGMA page_size = 512; PRAGMA user_version = 1").image;
    image[20] = reserved;
    let content_start = 512 - u16::from(reserved);
    image[105..107].copy_from_slice(&content_start.to_be_bytes());
    image
}

/// Checks the promises about a transaction that the model doesn't depend on.
fn check_form(changes: &Transaction) {
    assert!(
        changes
            .tables
            .is_sorted_by(|a, b| a.table.name < b.table.name)
    );
    assert!(
        changes
            .schema
            .iter()
            .all(|change| change.before != change.after)
    );
    for table in &changes.tables {
        let kinds = table
            .rows
            .iter()
            .map(|row| (row.after.is_some(), row.before.is_none()));
        assert!(kinds.is_sorted() && !table.rows.is_empty());
        let mut keys = BTreeSet::new();
        for row in &table.rows {
            assert!(row.before != row.after);
            let image = row.before.as_ref().or(row.after.as_ref()).unwrap();
            // A rowid may be deleted and inserted with different primary keys.
            let columns = table.table.primary_key.iter();
            let key: Vec<_> = columns.map(|column| &image[*column]).collect();
            assert!(
                keys.insert((row.rowid, format!("{key:?}"))),
                "a row appears twice"
            );
        }
    }
}

fn run(seeds: Range<u64>) {
    let (mut rows, mut altered) = (0, 0);
    for seed in seeds {
        let generator = Generator(SimulatedEntropy::new(seed));
        let mut database = generator.database();
        let mut earlier = database.image.clone();
        for step in 0..60 {
            let statements = generator.transaction();
            let _context = Context(seed, step, &statements);
            for sql in &statements {
                // Many statements fail, for example on constraints and missing columns.
                if database.sqlite.execute_batch(sql).is_err() && sql == "COMMIT" {
                    database.run("ROLLBACK");
                }
            }
            let (before, model) = (database.image.clone(), database.model.clone());
            let changes = database.commit("");
            check_form(&changes);
            if !changes.is_empty() {
                let [stream, _] = copy::check(&before, &changes, &database.model);
                assert_eq!(stream.misordered, 0);
            }
            rows += changes
                .tables
                .iter()
                .map(|table| table.rows.len())
                .sum::<usize>();
            altered += changes
                .schema
                .iter()
                .filter(|c| !c.columns.is_empty())
                .count();

            let is_equal = is_logically_equal(&Image::new(&before), &Image::new(&database.image));
            assert_eq!(is_equal.unwrap(), changes.is_empty());
            assert_eq!(model == database.model, changes.is_empty());
            match generator.below(20) {
                // The commit is aborted, or the database is replaced.
                0 | 1 => database.restore(before),
                2 => {
                    let current = database.image.clone();
                    database.restore(std::mem::replace(&mut earlier, current));
                }
                3 | 4 if !changes.is_empty() => {
                    let bytes_max = changes.encode().len() - 1;
                    let result = diff(&mut database.differ, &before, &database.image, bytes_max);
                    assert!(matches!(result, Err(RowDiffError::TooLarge { .. })));
                }
                _ => {}
            }
        }
    }
    println!("{rows} row changes, {altered} altered tables");
    assert!(rows > 0 && altered > 0);
}

/// Prints the seed, the step and its statements if the step fails.
pub(crate) struct Context<'a>(pub(crate) u64, pub(crate) usize, pub(crate) &'a [String]);

impl Drop for Context<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}, step {}: {:#?}", self.0, self.1, self.2);
        }
    }
}

pub(crate) fn seeds() -> Range<u64> {
    let is_full = std::env::var_os("SQLREP_TEST_FULL").is_some();
    let default = if is_full { 60 } else { 6 };
    let seeds = std::env::var("SQLREP_TEST_SEEDS");
    0..seeds.map_or(default, |seeds| seeds.parse().unwrap())
}

#[test]
fn applying_the_changes_reproduces_the_database() {
    run(seeds());
}
