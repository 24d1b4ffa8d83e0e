//! A seeded mix of schema changes, EXPLAIN, `describe` and cached reads, compared with plain
//! SQLite.
//!
//! The query texts repeat, so readers, writers and transactions have them in their statement caches
//! when the schema changes. The reference database recompiles every statement.
//! `cargo xtask valgrind` runs this test under Memcheck, which detects a use after free even if the
//! result is correct.

use super::mode::test_in_both_modes;
use super::world::{World, simulated};
use serde_json::json;
use sqlrep_connection::{Connection, ConnectionError, Connector, Options, Rows, State};
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_hrana::{Hrana, Limits, Rights};
use sqlrep_sql::{Statement, Value};
use sqlrep_vfs::rusqlite;
use std::collections::BTreeMap;
use std::sync::Arc;

const STEPS: u64 = 500;

/// `#` is replaced by the step number, so that each new object differs from its predecessor. There
/// is no CHECK constraint, because SQLite omits those from the schema of a read-only connection.
const SCHEMA_CHANGES: [&str; 20] = [
    "DROP TABLE IF EXISTS t; CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)",
    "DROP TABLE IF EXISTS t; CREATE TABLE t (a ANY, id INT, c# INT DEFAULT #) STRICT",
    "DROP TABLE IF EXISTS t; CREATE TABLE t (id INT PRIMARY KEY, a COLLATE NOCASE) WITHOUT ROWID",
    "DROP TABLE IF EXISTS t; CREATE TABLE t (id INT, a REAL, g# AS (id + #))",
    "DROP TABLE IF EXISTS t; CREATE VIRTUAL TABLE t USING fts5(id, a)",
    "ALTER TABLE t ADD COLUMN c# TEXT DEFAULT 'd#'",
    "ALTER TABLE t ADD COLUMN b BLOB",
    "ALTER TABLE t RENAME COLUMN b TO b#",
    "ALTER TABLE t DROP COLUMN b",
    "DROP TABLE IF EXISTS u; ALTER TABLE t RENAME TO u; CREATE TABLE t (id INTEGER, a NUMERIC)",
    "CREATE INDEX i ON t (a DESC, id)",
    "DROP INDEX i",
    "DROP VIEW IF EXISTS v; CREATE VIEW v AS SELECT id, a AS a# FROM t",
    "DROP VIEW IF EXISTS v; CREATE VIEW v AS SELECT # AS n#",
    "DROP VIEW IF EXISTS v; CREATE VIEW v AS SELECT * FROM (SELECT # AS n#)",
    "DROP VIEW IF EXISTS v; CREATE VIEW v AS WITH c(n#) AS (VALUES (#)) SELECT * FROM c",
    "DROP VIEW v",
    "CREATE TRIGGER r AFTER INSERT ON t BEGIN UPDATE t SET a = '#' WHERE id = new.id; END",
    "DROP TRIGGER r",
    "DROP TABLE u",
];

const READS: [&str; 6] = [
    "SELECT * FROM t ORDER BY id",
    "SELECT id FROM t WHERE a = 'x' ORDER BY id",
    "SELECT * FROM u ORDER BY id",
    "SELECT * FROM v ORDER BY 1",
    "SELECT name, type FROM pragma_table_xinfo('t')",
    "PRAGMA table_info(t)",
];

const WRITES: [&str; 3] = [
    "INSERT INTO t (id, a) SELECT coalesce(max(id), 0) + 1, 'x' FROM t",
    "UPDATE t SET a = 'y' WHERE id % 2 = 0",
    "DELETE FROM t WHERE id % 3 = 0",
];

const EXPLAINS: [&str; 4] = [
    "EXPLAIN",
    "explain query plan",
    "/* comment */ EXPLAIN",
    "-- comment\nEXPLAIN QUERY PLAN",
];

/// Column names with their declared types, and rows.
#[derive(Debug, PartialEq)]
struct Table {
    columns: Vec<(String, Option<String>)>,
    rows: Vec<Vec<Value>>,
}

impl Table {
    /// Keeps the opcode and P4 of an EXPLAIN listing: P4 is the operand that points into the
    /// schema. Other operands and `Transaction` instructions depend on the file and the
    /// connection's history.
    fn normalize(mut self) -> Self {
        if self
            .columns
            .get(1)
            .is_some_and(|(name, _)| name == "opcode")
        {
            let transaction = Value::Text("Transaction".to_owned());
            self.rows.retain(|row| row[1] != transaction);
            for row in &mut self.rows {
                let p4 = match &row[5] {
                    Value::Text(address) if address.starts_with("vtab:") => Value::Null,
                    p4 => p4.clone(),
                };
                *row = vec![row[1].clone(), p4];
            }
        }
        self
    }
}

fn columns(statement: &rusqlite::Statement<'_>) -> Vec<(String, Option<String>)> {
    let column = |column: rusqlite::Column<'_>| {
        let declared = column.decl_type().map(str::to_ascii_uppercase);
        (column.name().to_owned(), declared)
    };
    statement.columns().map(column).collect()
}

fn run_reference(reference: &rusqlite::Connection, sql: &str) -> rusqlite::Result<Table> {
    let mut statement = reference.prepare(sql)?;
    let columns = columns(&statement);
    let rows = statement.query_map([], |row| {
        (0..columns.len())
            .map(|index| row.get_ref(index).map(Value::from))
            .collect()
    })?;
    let rows = rows.collect::<rusqlite::Result<_>>()?;
    Ok(Table { columns, rows })
}

struct Mix<'a> {
    hrana: &'a Hrana,
    connection: Connection<'a>,
    reference: rusqlite::Connection,
    entropy: SimulatedEntropy,
    /// All statements sent so far, for assertion messages.
    history: String,
}

impl Mix<'_> {
    fn pick(&self, texts: &[&'static str]) -> &'static str {
        texts[usize::try_from(self.entropy.next() % texts.len() as u64).unwrap()]
    }

    /// Runs a statement on both databases and compares the results. Returns whether it succeeded.
    async fn run(&mut self, sql: &str) -> bool {
        self.history += &format!("{sql}\n");
        self.connection.start_request(true);
        let actual = Box::pin(self.connection.run(Statement::text(sql), Rows::Keep)).await;
        match (actual, run_reference(&self.reference, sql)) {
            (Ok(actual), Ok(expected)) => {
                let columns = actual.columns.into_iter();
                let actual = Table {
                    columns: columns.map(|one| (one.name, one.declared)).collect(),
                    rows: actual.rows,
                };
                assert_eq!(actual.normalize(), expected.normalize(), "{}", self.history);
                true
            }
            (Err(ConnectionError::Sql(actual)), Err(expected)) => {
                let is_same = expected.to_string().starts_with(&actual.message);
                assert!(is_same, "{actual} instead of {expected}:\n{}", self.history);
                false
            }
            different => panic!("{different:?}:\n{}", self.history),
        }
    }

    /// Describes a statement and compares its columns. Returns whether the statement compiles.
    async fn describe(&mut self, sql: &str) -> bool {
        self.history += &format!("describe {sql}\n");
        let expected = self.reference.prepare(sql).map(|one| columns(&one)).ok();
        self.connection.start_request(true);
        let compiled = Box::pin(self.connection.describe(sql)).await;
        assert_eq!(compiled.is_ok(), expected.is_some(), "{}", self.history);
        // Only HTTP streams return the columns, and they don't see this connection's transaction.
        if self.connection.is_autocommit() {
            let body = json!({"requests": [{"type": "describe", "sql": sql}]}).to_string();
            let rights = Rights { write: true };
            let response = self
                .hrana
                .handle_http("/v3/pipeline", body.as_bytes(), None, rights);
            let response = Box::pin(response).await.body;
            let response: serde_json::Value = serde_json::from_slice(&response).unwrap();
            let described = response["results"][0]["response"]["result"]["cols"].as_array();
            let column = |column: &serde_json::Value| {
                let text = |key: &str| column[key].as_str().map(str::to_owned);
                (text("name").unwrap(), text("decltype"))
            };
            let actual = described.map(|all| all.iter().map(column).collect());
            assert_eq!(actual, expected, "{}", self.history);
        }
        compiled.is_ok()
    }

    /// Takes one random step. Returns the kind of the step if it succeeded.
    async fn step(&mut self, number: u64) -> Option<&'static str> {
        let any = self.pick(&[&READS[..], &WRITES[..]].concat());
        let (kind, succeeded) = match self.entropy.next() % 16 {
            0..3 => {
                let text = self.pick(&SCHEMA_CHANGES).replace('#', &number.to_string());
                let mut succeeded = true;
                for sql in sqlrep_connection::statements(&text) {
                    succeeded &= self.run(sql).await;
                }
                ("schema change", succeeded)
            }
            3..7 => ("read", self.run(self.pick(&READS)).await),
            7..9 => ("write", self.run(self.pick(&WRITES)).await),
            9..13 => {
                let sql = format!("{} {any}", self.pick(&EXPLAINS));
                ("explain", self.run(&sql).await)
            }
            13..15 => ("describe", self.describe(any).await),
            _ if self.connection.is_autocommit() => {
                let begun = self.run("BEGIN IMMEDIATE").await;
                ("begin", begun && self.run("SAVEPOINT s").await)
            }
            _ => {
                let sql = self.pick(&["COMMIT", "ROLLBACK", "ROLLBACK TO s"]);
                ("commit or rollback", self.run(sql).await)
            }
        };
        succeeded.then_some(kind)
    }
}

/// Runs the mix of one seed on a single node, and counts the successful steps of each kind.
async fn run_seed(seed: u64) -> BTreeMap<&'static str, u32> {
    let node = World::with_size(seed, 1).ready().await.remove(0);
    let names = Arc::new(SimulatedEntropy::new(seed));
    let hrana = Hrana::new(node.database(), node.admin(), names, Limits::default());
    let limits = sqlrep_connection::Limits::default();
    let connector = Connector::new(node.database(), node.admin(), limits);
    let state = State::default().with_foreign_keys(false);
    let reference = rusqlite::Connection::open_in_memory().unwrap();
    reference
        .pragma_update(None, "foreign_keys", false)
        .unwrap();
    let mut mix = Mix {
        hrana: &hrana,
        connection: connector.connect(state, Options::default()),
        reference,
        entropy: SimulatedEntropy::new(!seed),
        history: format!("seed {seed}\n"),
    };
    assert!(mix.run("CREATE TABLE t (id INTEGER, a TEXT)").await);
    let mut succeeded = BTreeMap::new();
    for number in 1..=STEPS {
        if let Some(kind) = Box::pin(mix.step(number)).await {
            *succeeded.entry(kind).or_default() += 1;
        }
    }
    drop(mix);
    Box::pin(node.stop()).await;
    succeeded
}

/// `SQLREP_TEST_SEEDS` sets the number of seeds.
fn cached_statements_follow_schema_changes() {
    let seeds = std::env::var("SQLREP_TEST_SEEDS").map_or(2, |count| count.parse().unwrap());
    for seed in 1..=seeds {
        let succeeded = simulated(async || Box::pin(run_seed(seed)).await);
        assert_eq!(succeeded.len(), 7, "seed {seed}: {succeeded:?}");
    }
}

test_in_both_modes!(cached_statements_follow_schema_changes,);
