//! Generates the script of a seed.
//!
//! Every table has the columns `id` and `v`, so any statement can name any table. Keys come from a
//! small range, so that statements often match rows and violate constraints.

use super::script::{Action, Condition, Protocol, Script, Statement, Step};
use rusqlite::types::Value;
use sqlrep_env::{Entropy, SimulatedEntropy};

const CONNECTIONS: usize = 3;
const STEPS: usize = 100;

/// The database at the start of each script.
pub(super) const SETUP: [&str; 10] = [
    "CREATE TABLE parent (id INTEGER PRIMARY KEY, v, n INTEGER NOT NULL DEFAULT 0 UNIQUE CHECK (n < 9))",
    "CREATE TABLE child (id INTEGER PRIMARY KEY AUTOINCREMENT, v, n REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE late (id INTEGER PRIMARY KEY, v TEXT, n REFERENCES parent DEFERRABLE INITIALLY DEFERRED)",
    "CREATE TABLE pair (id PRIMARY KEY, v, n REFERENCES parent) WITHOUT ROWID",
    "CREATE TABLE log (id INTEGER PRIMARY KEY, v, n)",
    "INSERT INTO parent VALUES (1, 'one', 1), (2, 2.5, 2), (3, x'03', 3)",
    "INSERT INTO child VALUES (1, 'a', 1), (2, 'b', 1), (3, 'c', 2)",
    "INSERT INTO late VALUES (1, 'd', 2)",
    "INSERT INTO pair VALUES (1, 'e', 3)",
    "PRAGMA user_version = 0",
];

const LITERALS: [&str; 19] = [
    "NULL",
    "0",
    "-9223372036854775808",
    "9007199254740993",
    "1.0",
    "-0.0",
    "0.1 + 0.2",
    "1e100",
    "5e-324",
    "9e999",
    "-9e999",
    "''",
    "'it''s; \"é\" ☃ -- ?'",
    "'007'",
    "'a' || char(10, 9, 92)",
    "'a' || char(0) || 'b'",
    "x''",
    "x'41'",
    "x'00ff80'",
];

const COUNTERS: [&str; 3] = ["last_insert_rowid()", "changes()", "total_changes()"];

const SCHEMA_CHANGES: [&str; 22] = [
    "CREATE TABLE extra (id INTEGER PRIMARY KEY, v, n REFERENCES parent ON DELETE SET NULL)",
    "CREATE TABLE IF NOT EXISTS extra (id INTEGER PRIMARY KEY, v REAL, n UNIQUE ON CONFLICT ROLLBACK)",
    "CREATE TABLE extra AS SELECT id, v, n FROM child",
    "DROP TABLE extra",
    "DROP TABLE IF EXISTS extra",
    "DROP TABLE log",
    "CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, v, n)",
    "ALTER TABLE extra RENAME TO scratch",
    "ALTER TABLE child ADD COLUMN w DEFAULT 7",
    "ALTER TABLE child DROP COLUMN w",
    "ALTER TABLE log ADD COLUMN w AS (n + 1)",
    "CREATE UNIQUE INDEX by_n ON log (n)",
    "DROP INDEX by_n",
    "CREATE VIEW family AS SELECT child.id, parent.v, child.n FROM child JOIN parent ON parent.id = child.n",
    "DROP VIEW IF EXISTS family",
    "CREATE TRIGGER added AFTER INSERT ON child BEGIN INSERT INTO log (v, n) VALUES (last_insert_rowid(), new.n); END",
    "CREATE TRIGGER removed AFTER DELETE ON child BEGIN INSERT INTO log (v) VALUES (old.v); UPDATE log SET n = changes() WHERE id = 1; END",
    "CREATE TRIGGER guard BEFORE UPDATE ON parent WHEN new.id = 2 BEGIN SELECT RAISE(ROLLBACK, 'guarded'); END",
    "CREATE TRIGGER guard BEFORE INSERT ON late WHEN new.n > 2 BEGIN SELECT RAISE(FAIL, 'too late'); END",
    "DROP TRIGGER IF EXISTS guard",
    "DROP TRIGGER added",
    "PRAGMA user_version = 7",
];

/// `log` and `extra` shadow tables of the main database.
const TEMP_CHANGES: [&str; 12] = [
    "CREATE TEMP TABLE scratch (id INTEGER PRIMARY KEY, v, n UNIQUE)",
    "CREATE TEMP TABLE IF NOT EXISTS scratch (id INTEGER PRIMARY KEY AUTOINCREMENT, v, n)",
    "CREATE TEMP TABLE scratch AS SELECT id, v, n FROM parent",
    "CREATE TEMP TABLE log (id INTEGER PRIMARY KEY, v, n)",
    "CREATE TEMP TABLE log (id, v, n DEFAULT 4)",
    "CREATE TEMP TABLE extra (id PRIMARY KEY, v, n) WITHOUT ROWID",
    "CREATE TEMP VIEW family AS SELECT id, v, n FROM parent WHERE n > 1",
    "CREATE TEMP TRIGGER noted AFTER UPDATE ON main.parent BEGIN INSERT INTO log (v) VALUES (old.v); END",
    "CREATE INDEX temp.by_id ON scratch (id, n)",
    "DROP TABLE scratch",
    "DROP TABLE IF EXISTS temp.log",
    "DROP TRIGGER IF EXISTS noted",
];

const PRAGMAS: [&str; 14] = [
    "PRAGMA foreign_keys = ON",
    "PRAGMA foreign_keys = 1",
    "PRAGMA foreign_keys = OFF",
    "PRAGMA defer_foreign_keys = ON",
    "PRAGMA defer_foreign_keys = true",
    "PRAGMA defer_foreign_keys = OFF",
    "PRAGMA recursive_triggers = ON",
    "PRAGMA recursive_triggers = OFF",
    "PRAGMA query_only = ON",
    "PRAGMA query_only = OFF",
    "PRAGMA query_only = 0",
    "PRAGMA query_only = no",
    "PRAGMA busy_timeout = 0",
    "PRAGMA busy_timeout = 2",
];

const INSPECTIONS: [&str; 11] = [
    "PRAGMA foreign_keys",
    "PRAGMA defer_foreign_keys",
    "PRAGMA recursive_triggers",
    "PRAGMA query_only",
    "PRAGMA busy_timeout",
    "PRAGMA user_version",
    "PRAGMA table_info(log)",
    "PRAGMA foreign_key_check(child)",
    "SELECT name, sql FROM sqlite_schema ORDER BY name",
    "SELECT name, sql FROM sqlite_temp_schema WHERE name NOT LIKE 'sqlite%' ORDER BY name",
    "SELECT name, seq FROM main.sqlite_sequence ORDER BY name",
];

pub(super) fn script(seed: u64) -> Script {
    let mut generator = Generator {
        entropy: SimulatedEntropy::new(seed),
        arguments: None,
    };
    let protocols: Vec<Protocol> = (0..CONNECTIONS)
        .map(|_| generator.pick(&Protocol::ALL))
        .collect();
    // Only a guess, because statements can fail. It keeps most transactions well-formed.
    let mut in_transaction = [false; CONNECTIONS];
    let mut connection = 0;
    let mut steps = Vec::new();
    for _ in 0..STEPS {
        if generator.chance(30) {
            connection = generator.below(CONNECTIONS);
        }
        let action = generator.action(protocols[connection], &mut in_transaction[connection]);
        steps.push(Step { connection, action });
    }
    Script { protocols, steps }
}

struct Generator {
    entropy: SimulatedEntropy,
    /// The arguments of the current statement, or `None` if it can't have parameters.
    arguments: Option<Vec<Value>>,
}

impl Generator {
    fn below(&self, end: usize) -> usize {
        usize::try_from(self.entropy.next() % end as u64).unwrap()
    }

    fn chance(&self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn action(&mut self, protocol: Protocol, in_transaction: &mut bool) -> Action {
        match self.below(100) {
            0 => {
                *in_transaction = false;
                Action::Reconnect
            }
            1..8 => Action::Sequence(self.sequence(in_transaction)),
            8..18 if protocol.is_hrana() => Action::Batch(self.batch(in_transaction)),
            _ => Action::Execute(self.statement(protocol != Protocol::Shell, in_transaction)),
        }
    }

    fn sequence(&mut self, in_transaction: &mut bool) -> Vec<Statement> {
        let count = 2 + self.below(4);
        let is_wrapped = !*in_transaction && self.chance(40);
        let mut inside = *in_transaction || is_wrapped;
        let mut statements = Vec::new();
        if is_wrapped {
            statements.push(Statement::new(self.begin()));
        }
        while statements.len() < count {
            let statement = self.statement(false, &mut inside);
            // dqlite rejects rows in a sequence.
            if !statement.returns_rows() {
                statements.push(statement);
            }
        }
        if is_wrapped {
            statements.push(Statement::new("COMMIT"));
        }
        *in_transaction = inside && !is_wrapped;
        statements
    }

    /// Generates independent statements, or a transaction in the form of `batch()` or `migrate()`
    /// in libSQL's drivers.
    fn batch(&mut self, in_transaction: &mut bool) -> Vec<(Condition, Statement)> {
        let count = 1 + self.below(4);
        if *in_transaction || self.chance(30) {
            let statement = |_| (Condition::Always, self.statement(true, in_transaction));
            return (0..=count).map(statement).collect();
        }
        let always = |sql| (Condition::Always, Statement::new(sql));
        let is_migration = self.chance(25);
        let mut batch = Vec::new();
        batch.extend(is_migration.then(|| always("PRAGMA foreign_keys = OFF")));
        batch.push(always(self.begin()));
        for _ in 0..count {
            let statement = self.with_arguments(true, Self::work);
            batch.push((Condition::Succeeded(batch.len() - 1), statement));
        }
        let commit = batch.len();
        batch.push((Condition::Succeeded(commit - 1), Statement::new("COMMIT")));
        batch.push((Condition::NotSucceeded(commit), Statement::new("ROLLBACK")));
        batch.extend(is_migration.then(|| always("PRAGMA foreign_keys = ON")));
        batch
    }

    fn with_arguments(&mut self, binds: bool, sql: impl FnOnce(&mut Self) -> String) -> Statement {
        self.arguments = binds.then(Vec::new);
        let sql = sql(self);
        let arguments = self.arguments.take().unwrap_or_default();
        Statement { sql, arguments }
    }

    fn statement(&mut self, binds: bool, in_transaction: &mut bool) -> Statement {
        let savepoint = self.pick(&["a", "a", "b"]);
        let sql = match (self.below(100), *in_transaction) {
            (0..10, false) | (0, true) => {
                *in_transaction = true;
                self.begin().to_owned()
            }
            (10..12, false) | (1..8, true) => {
                *in_transaction = true;
                format!("SAVEPOINT {savepoint}")
            }
            (12, false) | (8..26, true) => {
                *in_transaction = false;
                self.pick(&["COMMIT", "COMMIT", "END", "ROLLBACK"])
                    .to_owned()
            }
            (13, false) | (26..34, true) => {
                format!("{} {savepoint}", self.pick(&["RELEASE", "ROLLBACK TO"]))
            }
            _ => return self.with_arguments(binds, Self::work),
        };
        Statement::new(sql)
    }

    fn begin(&self) -> &'static str {
        self.pick(&[
            "BEGIN",
            "BEGIN",
            "BEGIN DEFERRED",
            "BEGIN IMMEDIATE",
            "BEGIN EXCLUSIVE",
        ])
    }

    /// Generates a statement that doesn't control a transaction.
    fn work(&mut self) -> String {
        match self.below(100) {
            0..42 => self.write(),
            42..56 => format!("SELECT * FROM {} ORDER BY id, n, quote(v)", self.table()),
            56..69 => format!("SELECT {}", COUNTERS.join(", ")),
            69..71 => format!("SELECT {} AS value", self.value()),
            71..79 => self.pick(&SCHEMA_CHANGES).to_owned(),
            79..85 => self.pick(&TEMP_CHANGES).to_owned(),
            85..93 => self.pick(&PRAGMAS).to_owned(),
            93..99 => self.pick(&INSPECTIONS).to_owned(),
            _ => self
                .pick(&[
                    "SELECT abs(-9223372036854775807 - 1)",
                    "SELECT FROM",
                    "UPDATE log SET missing = 1",
                ])
                .to_owned(),
        }
    }

    fn table(&self) -> &'static str {
        match self.chance(85) {
            true => self.pick(&[
                "parent", "parent", "child", "child", "late", "pair", "log", "log",
            ]),
            false => self.pick(&["scratch", "scratch", "extra", "main.log", "family"]),
        }
    }

    fn write(&mut self) -> String {
        let table = self.table();
        let conflict = match self.chance(30) {
            true => self.pick(&[" OR IGNORE", " OR REPLACE", " OR FAIL", " OR ROLLBACK"]),
            false => "",
        };
        let insert = format!("INSERT{conflict} INTO {table} (id, v, n)");
        let (key, other) = (self.key(), self.key());
        let sql = match self.below(12) {
            0..4 => format!("{insert} VALUES {}", self.row()),
            4 | 5 => format!("{insert} VALUES {}, {}", self.row(), self.row()),
            6 => format!(
                "{insert} VALUES {} ON CONFLICT DO UPDATE SET v = excluded.v",
                self.row()
            ),
            7 => format!(
                "{insert} SELECT id + {key}, v, n FROM {} ORDER BY id LIMIT 3",
                self.table()
            ),
            8 => format!(
                "UPDATE{conflict} {table} SET v = {} WHERE id <= {key}",
                self.value()
            ),
            9 => format!(
                "UPDATE{conflict} {table} SET {} = {other} WHERE id >= {key}",
                self.pick(&["id", "n"])
            ),
            10 => format!("DELETE FROM {table} WHERE id = {key}"),
            _ => format!(
                "DELETE FROM {table}{}",
                self.pick(&["", " WHERE id > 2", " WHERE n = 1"])
            ),
        };
        match self.chance(20) {
            true => format!("{sql} RETURNING id, v"),
            false => sql,
        }
    }

    fn key(&self) -> usize {
        1 + self.below(5)
    }

    fn row(&mut self) -> String {
        let id = match self.chance(55) {
            true => "NULL".to_owned(),
            false => (1 + self.below(9)).to_string(),
        };
        let n = match self.below(10) {
            0 => "last_insert_rowid()".to_owned(),
            1..4 => (1 + self.below(9)).to_string(),
            _ => self.key().to_string(),
        };
        format!("({id}, {}, {n})", self.value())
    }

    fn value(&mut self) -> String {
        let argument = self.argument();
        match (self.below(10), &mut self.arguments) {
            (0..3, Some(arguments)) => {
                arguments.push(argument);
                "?".to_owned()
            }
            (3..5, _) => self.pick(&COUNTERS).to_owned(),
            _ => self.pick(&LITERALS).to_owned(),
        }
    }

    fn argument(&self) -> Value {
        let bits = self.entropy.next();
        match self.below(5) {
            0 => Value::Null,
            1 => Value::Integer(bits.cast_signed()),
            2 => Value::Real(self.pick(&[0.1, -2.5, 3.0, 1e21, 1e-7])),
            3 => Value::Text(self.pick(&["", "12", "'\"\\\n", "naïve 🦀"]).to_owned()),
            _ => Value::Blob(bits.to_le_bytes()[..self.below(9)].to_vec()),
        }
    }
}
