//! Random transactions for the change feed to capture: triggers, cascades, REPLACE, savepoints,
//! failing statements, WITHOUT ROWID tables, generated columns and schema changes.
//!
//! Each transaction also inserts a unique ID, by which the checks recognize it. The keys come from
//! a small range, so that statements often conflict with existing rows.

use super::{Client, inserts};
use crate::check::feed::SAVEPOINTS;
use crate::history::{CallResult, Operation};
use crate::random::Random;
use crate::world::Stage;
use sqlrep_service::WriteOptions;
use sqlrep_sql::{Request, Statement};

const SCHEMA: [&str; 9] = [
    "TABLE IF NOT EXISTS parent (id INTEGER PRIMARY KEY, name TEXT UNIQUE, score REAL)",
    "TABLE IF NOT EXISTS child (id INTEGER PRIMARY KEY AUTOINCREMENT, parent INT REFERENCES parent \
     ON DELETE CASCADE ON UPDATE CASCADE, body)",
    "TABLE IF NOT EXISTS pairs (a TEXT COLLATE NOCASE, v, b INT, PRIMARY KEY (b DESC, a)) WITHOUT \
     ROWID",
    "TABLE IF NOT EXISTS computed (x INT UNIQUE ON CONFLICT REPLACE, twice AS (x * 2), label TEXT \
     AS ('#' || x) STORED, y CHECK (y IS NOT 13))",
    "TABLE IF NOT EXISTS audit (what, n)",
    "INDEX IF NOT EXISTS child_parent ON child (parent)",
    "TRIGGER IF NOT EXISTS renamed AFTER UPDATE ON parent BEGIN INSERT INTO audit VALUES \
     (old.name, new.id); END",
    "TRIGGER IF NOT EXISTS orphaned AFTER DELETE ON child BEGIN INSERT INTO pairs VALUES \
     ('orphans', 1, old.id % 5) ON CONFLICT DO UPDATE SET v = v + 1; END",
    "TRIGGER IF NOT EXISTS filtered BEFORE INSERT ON computed WHEN new.x % 7 = 0 BEGIN INSERT INTO \
     audit VALUES ('ignored', new.x); SELECT RAISE(IGNORE); END",
];

/// In a statement, `$k` stands for a key, `$v` for a value, `$t` for one of the tables that come
/// and go, and `$c` for one of their columns.
const ROW_CHANGES: [&str; 24] = [
    "INSERT OR IGNORE INTO parent VALUES ($k, 'n$k', $k), ($k, 'n$k', $k.5)",
    "INSERT INTO parent VALUES ($k, 'n$k', 0) ON CONFLICT DO UPDATE SET score = score + 1",
    "REPLACE INTO parent VALUES ($k, 'n$k', $k)",
    "UPDATE OR REPLACE parent SET name = 'n$k' WHERE id = $k",
    "UPDATE OR IGNORE parent SET id = $k WHERE id = $k",
    "UPDATE parent SET score = score WHERE id < $k",
    "DELETE FROM parent WHERE id = $k",
    "INSERT INTO child (parent, body) SELECT id, $v FROM parent WHERE id > $k LIMIT 4",
    "INSERT INTO child (parent, body) SELECT max(id), $v FROM parent",
    "UPDATE child SET body = $v WHERE id % 16 = $k",
    "DELETE FROM child WHERE id % 16 = $k",
    "REPLACE INTO pairs VALUES ('k$k', $v, $k), ('K$k', $v, $k)",
    "UPDATE OR REPLACE pairs SET b = $k WHERE b = $k",
    "UPDATE pairs SET v = $v, a = upper(a) WHERE b = $k",
    "DELETE FROM pairs WHERE b = $k",
    "INSERT INTO computed (x, y) VALUES ($k, $v), ($k, $v)",
    "UPDATE computed SET x = x + 1 WHERE x = $k",
    "DELETE FROM computed WHERE twice < $k",
    "DELETE FROM audit WHERE n < $k",
    "DELETE FROM audit",
    // These statements often fail. With OR FAIL, the rows before the failure remain.
    "INSERT INTO child (parent, body) VALUES (NULL, $v), ($k, $v)",
    "INSERT OR FAIL INTO parent VALUES ($k, 'n$k', 1), ($k, 'n$k', 2)",
    "INSERT OR FAIL INTO computed (x, y) VALUES ($k, $v), ($k, 13)",
    "INSERT OR ROLLBACK INTO pairs VALUES ('k$k', $v, $k)",
];

/// Statements on the tables that come and go. Many of them fail, depending on the current schema.
const SCHEMA_CHANGES: [&str; 15] = [
    "CREATE TABLE IF NOT EXISTS $t (k INTEGER PRIMARY KEY, c0, c1 REAL)",
    "CREATE TABLE IF NOT EXISTS $t (c0, k PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS $t AS SELECT id AS k, name AS c0 FROM parent",
    "REPLACE INTO $t (k, $c) VALUES ($k, $v), ($k, $v)",
    "REPLACE INTO $t (k) VALUES ($k), ($k), ($k)",
    "UPDATE $t SET $c = $v WHERE k > $k",
    "ALTER TABLE $t ADD COLUMN $c DEFAULT $k",
    "ALTER TABLE $t ADD COLUMN $c AS (k + 1)",
    "ALTER TABLE $t DROP COLUMN $c",
    "ALTER TABLE $t RENAME COLUMN $c TO $c",
    "ALTER TABLE $t RENAME TO $t",
    "DROP TABLE IF EXISTS $t",
    "CREATE INDEX IF NOT EXISTS index$k ON $t (k)",
    "CREATE VIEW IF NOT EXISTS names AS SELECT name FROM parent WHERE id > $k",
    "DROP VIEW IF EXISTS names",
];

fn value(random: &Random) -> String {
    match random.below(12) {
        0 => "NULL".to_owned(),
        1..=3 => random.below(300).to_string(),
        4 => random.any().cast_signed().to_string(),
        5 => format!("{}.25", random.below(9)),
        6 => format!("x'{:016x}'", random.any()),
        7..=9 => format!("'é{}'", random.below(100)),
        // These values need overflow pages.
        10 => format!("zeroblob({})", random.below(5_000)),
        _ => format!("printf('%.*c', {}, 'x')", random.below(5_000)),
    }
}

fn template(random: &Random) -> &'static str {
    let templates: &[&str] = match random.chance(20) {
        true => &SCHEMA_CHANGES,
        false => &ROW_CHANGES,
    };
    random.pick::<&str>(templates)
}

fn statement(random: &Random) -> String {
    fill(random, template(random))
}

fn fill(random: &Random, template: &str) -> String {
    let mut parts = template.split('$');
    let mut sql = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (placeholder, rest) = part.split_at(1);
        sql += &match placeholder {
            "k" => random.below(16).to_string(),
            "t" => format!("extra{}", random.below(2)),
            "c" => format!("c{}", random.below(3)),
            _ => value(random),
        };
        sql += rest;
    }
    sql
}

/// Returns the statements of a transaction.
pub(super) fn generate(random: &Random) -> Vec<String> {
    let mut sql = Vec::new();
    for _ in 0..=random.below(3) {
        if random.chance(15) {
            sql.extend(["SAVEPOINT s".to_owned(), statement(random)]);
            sql.extend(random.chance(70).then(|| "ROLLBACK TO s".to_owned()));
            sql.push("RELEASE s".to_owned());
        } else {
            sql.push(statement(random));
        }
    }
    sql
}

impl Client {
    /// Runs random transactions until the simulation reaches its quiet stage.
    pub(crate) async fn run_transactions(self) {
        self.set_up().await;
        self.insist(&SCHEMA.map(|object| format!("CREATE {object}")))
            .await;
        while self.world.stage() != Stage::Quiet {
            match self.random.below(100) {
                0 => self.send_unchecked(vec!["VACUUM".to_owned()]).await,
                1..15 => {
                    let sql = (0..3).map(|_| statement(&self.random));
                    self.send_unchecked(sql.collect()).await;
                }
                way => self.transact_randomly(way < 30).await,
            }
            tokio::time::sleep(self.random.millis(0, 80)).await;
        }
    }

    async fn transact_randomly(&self, in_session: bool) {
        let ids = vec![self.world.unique()];
        let (mut sql, mark) = (generate(&self.random), inserts(&ids, 0));
        let operation = Operation::Insert { ids };
        let call = self.record_start(&operation);
        let result = if in_session {
            self.run_session(&sql, mark).await
        } else {
            sql.extend(mark);
            self.write(&sql).await
        };
        if result == CallResult::Done && sql.iter().any(|sql| sql == "ROLLBACK TO s") {
            self.world.count(SAVEPOINTS);
        }
        self.record_end(call, &operation, &result);
    }

    /// Runs each statement in its own transaction. Any outcome is acceptable.
    async fn send_unchecked(&self, sql: Vec<String>) {
        let request = Request {
            statements: sql.iter().map(Statement::text).collect(),
            ..Request::default()
        };
        let options = WriteOptions {
            wait_max: Some(self.random.millis(300, 6_000)),
            ..WriteOptions::default()
        };
        let error = self.database.execute(request, options).await.err();
        self.world
            .note(format_args!("{} {sql:?} {error:?}", self.name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_vfs::rusqlite::Connection;
    use std::collections::BTreeSet;

    #[test]
    fn every_kind_of_statement_sometimes_succeeds() {
        let (random, sqlite) = (Random::new(1, ""), Connection::open_in_memory().unwrap());
        for object in SCHEMA {
            sqlite.execute_batch(&format!("CREATE {object}")).unwrap();
        }
        let mut unused: BTreeSet<_> = ROW_CHANGES.iter().chain(&SCHEMA_CHANGES).collect();
        // It exists to fail after its first row.
        unused.retain(|template| !template.ends_with("13)"));
        for _ in 0..3_000 {
            let template = template(&random);
            if sqlite.execute_batch(&fill(&random, template)).is_ok() {
                unused.remove(&template);
            }
        }
        assert_eq!(unused, BTreeSet::new());
    }
}
