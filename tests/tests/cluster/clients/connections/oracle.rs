//! A plain SQLite connection, which provides the expected results.

use super::schedule::Phase;
use super::script::{Failure, Outcome, Output, Statement};
use rusqlite::types::Value;
use rusqlite::{Connection, Error, params_from_iter};
use std::path::Path;
use std::time::Duration;

pub(super) struct Oracle {
    sqlite: Connection,
    pub(super) phase: Phase,
    /// Whether another connection holds the write lock.
    pub(super) is_locked_out: bool,
}

impl Oracle {
    pub(super) fn open(file: &Path, foreign_keys: bool) -> Self {
        let sqlite = Connection::open(file).unwrap();
        sqlite.busy_timeout(Duration::ZERO).unwrap();
        sqlite.pragma_update(None, "journal_mode", "WAL").unwrap();
        sqlite.pragma_update(None, "synchronous", "OFF").unwrap();
        sqlite
            .pragma_update(None, "foreign_keys", foreign_keys)
            .unwrap();
        Self {
            sqlite,
            phase: Phase::Autocommit,
            is_locked_out: false,
        }
    }

    pub(super) fn last_insert_rowid(&self) -> i64 {
        self.sqlite.last_insert_rowid()
    }

    /// Records that sqlrep rejected a statement, which may still have taken a snapshot or a lock.
    pub(super) fn skip(&mut self) {
        if self.phase == Phase::Begun {
            self.phase = Phase::Alone;
        }
    }

    /// Some errors depend on whether SQLite has noticed another connection's schema change. A name
    /// that can't be resolved makes it check, without starting a transaction.
    fn reload_schema(&self) {
        self.sqlite
            .prepare("SELECT * FROM reload_the_schema")
            .unwrap_err();
    }

    /// Returns whether a statement compiles and takes the write lock of the main database.
    /// For a statement that changes rows, this resets `changes()`.
    pub(super) fn takes_write_lock(&self, statement: &Statement) -> bool {
        self.reload_schema();
        let explain = Statement {
            sql: format!("EXPLAIN {}", statement.sql),
            arguments: statement.arguments.clone(),
        };
        let locks = |instruction: &Vec<Value>| match &instruction[1..4] {
            [Value::Text(opcode), Value::Integer(0), Value::Integer(1..)] => {
                opcode == "Transaction"
            }
            _ => false,
        };
        self.query(&explain)
            .is_ok_and(|program| program.rows.iter().any(locks))
    }

    pub(super) fn is_query_only(&self) -> bool {
        self.sqlite
            .pragma_query_value(None, "query_only", |row| row.get(0))
            .unwrap()
    }

    pub(super) fn execute(&mut self, statement: &Statement) -> Outcome {
        self.reload_schema();
        // Within a transaction, SQLite takes the write lock before it rejects BEGIN IMMEDIATE.
        // sqlrep only rejects it.
        let is_nested = statement.starts_with(&["BEGIN"])
            && !self.sqlite.is_autocommit()
            && !self.is_query_only();
        let plain = is_nested.then(|| Statement::new("BEGIN"));
        let outcome = self.query(plain.as_ref().unwrap_or(statement));
        let outcome = outcome.map_err(failure);
        self.phase = match self.sqlite.is_autocommit() {
            true => Phase::Autocommit,
            false => {
                let state = self.sqlite.transaction_state(Some("main")).unwrap();
                self.phase.after(statement, &outcome, state)
            }
        };
        outcome
    }

    fn query(&self, statement: &Statement) -> Result<Output, Error> {
        let mut prepared = self.sqlite.prepare(&statement.sql)?;
        let count = prepared.column_count();
        let rows = prepared.query_map(params_from_iter(&statement.arguments), |row| {
            (0..count).map(|at| row.get(at)).collect()
        })?;
        let rows = rows.collect::<Result<_, _>>()?;
        Ok(Output {
            columns: Some(prepared.column_names().map(str::to_owned).collect()),
            rows,
            changes: Some(self.sqlite.changes()),
            rowid: Some(self.sqlite.last_insert_rowid()),
        })
    }
}

fn failure(error: Error) -> Failure {
    match error {
        Error::SqliteFailure(error, Some(message))
        | Error::SqlInputError {
            error,
            msg: message,
            ..
        } => Failure {
            code: Some(error.extended_code.get().into()),
            message,
        },
        other => panic!("unexpected error from SQLite: {other:?}"),
    }
}
