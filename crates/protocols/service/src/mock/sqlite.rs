//! The mock's SQLite backend: one in-memory connection, with one transaction at a time.

use crate::{CallNumber, Committed, End, SessionError};
use rusqlite::{Connection, params_from_iter, types};
use sqlrep_core::{EntryId, LogIndex, Term, WriteError};
use sqlrep_sql::{Outcome, Parameter, Reply, Request, Rows, SqlError, Statement, Value, Written};
use std::collections::BTreeMap;
use std::time::Duration;

/// Executes a [`Mock`](super::Mock)'s statements, and injects failures.
pub struct SqliteBackend {
    /// Error that the next attempt to open a session fails with.
    pub open_error: Option<SessionError>,
    /// Error that the next COMMIT fails with.
    pub commit_error: Option<WriteError>,
    /// If set, the next commit fails with this error and leaves the transaction open.
    pub commit_rejection: Option<SqlError>,
    /// A statement and the error that it always fails with. If the statement is an INSERT, its
    /// failure also rolls back the open transaction.
    pub statement_error: Option<(&'static str, SqlError)>,
    /// Log index of each named commit.
    pub(super) named_commits: BTreeMap<u128, LogIndex>,
    /// Replies to the numbered calls of the current session.
    pub(super) replies: BTreeMap<CallNumber, Reply>,
    connection: Connection,
    /// Why the most recent transaction ended, or `None` while it is open.
    end: Option<End>,
    last_index: u64,
}

impl SqliteBackend {
    pub(super) fn new() -> Self {
        Self {
            open_error: None,
            commit_error: None,
            commit_rejection: None,
            statement_error: None,
            named_commits: BTreeMap::new(),
            replies: BTreeMap::new(),
            connection: Connection::open_in_memory().unwrap(),
            end: None,
            last_index: 10,
        }
    }

    /// Returns whether a transaction is open.
    pub fn in_transaction(&self) -> bool {
        !self.connection.is_autocommit()
    }

    /// Rolls back the open transaction, as the cluster would for the reason `end`.
    pub fn abort(&mut self, end: End) {
        self.run_control("ROLLBACK");
        self.end = Some(end);
    }

    fn run_control(&self, sql: &str) {
        self.connection.execute_batch(sql).unwrap();
    }

    pub(super) fn next_entry(&mut self) -> EntryId {
        self.last_index += 1;
        EntryId {
            term: Term(1),
            index: LogIndex(self.last_index),
        }
    }

    pub(super) fn is_read_only(&self, request: &Request) -> bool {
        request.sql_statements().iter().all(|statement| {
            let prepared = self.connection.prepare(&statement.sql);
            prepared.is_ok_and(|prepared| prepared.readonly())
        })
    }

    pub(super) fn execute(&self, request: &Request) -> Reply {
        if request.transaction {
            self.run_control("BEGIN");
        }
        let mut outcomes = Vec::new();
        let mut failed = false;
        // Like an earlier release, the mock ignores the counters that a request carries.
        for statement in request.sql_statements() {
            let outcome = self.execute_statement(statement);
            failed = matches!(outcome, Outcome::Failed(_));
            outcomes.push(outcome);
            if request.transaction && failed {
                break;
            }
        }
        if request.transaction {
            self.run_control(if failed { "ROLLBACK" } else { "COMMIT" });
        }
        Reply { outcomes }
    }

    fn execute_statement(&self, statement: &Statement) -> Outcome {
        if let Some((sql, error)) = &self.statement_error
            && *sql == statement.sql
        {
            if self.in_transaction() && sql.starts_with("INSERT") {
                self.run_control("ROLLBACK");
            }
            return Outcome::Failed(error.clone());
        }
        run(&self.connection, statement).unwrap_or_else(|error| Outcome::Failed(sql_error(error)))
    }

    pub(super) fn check_open(&self) -> Result<(), SessionError> {
        let end = self.end.clone();
        end.map_or(Ok(()), |end| Err(SessionError::Ended(end)))
    }

    pub(super) fn begin(&mut self) -> Result<(), SessionError> {
        if let Some(error) = self.open_error.take() {
            return Err(error);
        }
        self.end = None;
        self.replies.clear();
        self.run_control("BEGIN");
        Ok(())
    }

    pub(super) fn execute_in_session(&mut self, request: &Request) -> Reply {
        let reply = self.execute(request);
        if !self.in_transaction() {
            self.end = Some(End::Statement);
        }
        reply
    }

    pub(super) fn commit(&mut self) -> Result<Committed, SessionError> {
        if let Some(error) = self.commit_rejection.take() {
            return Err(SessionError::Open(error));
        }
        if let Some(error) = self.commit_error.take() {
            self.abort(End::Rejected(error.clone()));
            return Err(error.into());
        }
        self.run_control("COMMIT");
        let at = self.next_entry().index;
        self.end = Some(End::Committed(Some(at)));
        Ok(Committed { at, wrote: true })
    }

    pub(super) fn roll_back(&mut self) {
        if self.end.is_none() {
            self.abort(End::RolledBack);
        }
    }
}

fn to_sqlite(value: &Value) -> types::Value {
    match value {
        Value::Null => types::Value::Null,
        Value::Integer(number) => types::Value::Integer(*number),
        Value::Real(number) => types::Value::Real(*number),
        Value::Text(text) => types::Value::Text(text.clone()),
        Value::Blob(bytes) => types::Value::Blob(bytes.clone()),
    }
}

fn from_sqlite(value: types::Value) -> Value {
    match value {
        types::Value::Null => Value::Null,
        types::Value::Integer(number) => Value::Integer(number),
        types::Value::Real(number) => Value::Real(number),
        types::Value::Text(text) => Value::Text(text),
        types::Value::Blob(bytes) => Value::Blob(bytes),
    }
}

/// Binds parameters as `sqlrep_sql` does: by name if possible, otherwise to the next positional
/// value.
fn bind(prepared: &rusqlite::Statement<'_>, parameters: &[Parameter]) -> Vec<types::Value> {
    let mut positional = parameters.iter().filter_map(|parameter| match parameter {
        Parameter::Positional(value) => Some(value),
        Parameter::Named(..) => None,
    });
    let named = |wanted: &str| {
        parameters.iter().find_map(|parameter| match parameter {
            Parameter::Named(name, value) if name == &wanted[1..] => Some(value),
            _ => None,
        })
    };
    (1..=prepared.parameter_count())
        .map(|number| {
            let value = prepared.parameter_name(number).and_then(named);
            let value = value.or_else(|| positional.next());
            value.map_or(types::Value::Null, to_sqlite)
        })
        .collect()
}

fn run(connection: &Connection, statement: &Statement) -> rusqlite::Result<Outcome> {
    let mut prepared = connection.prepare(&statement.sql)?;
    let values = params_from_iter(bind(&prepared, &statement.parameters));
    if prepared.column_count() == 0 {
        prepared.execute(values)?;
        return Ok(Outcome::Written(Written {
            last_insert_id: connection.last_insert_rowid(),
            rows_affected: connection.changes(),
            took: Duration::ZERO,
        }));
    }
    let describe = |column: rusqlite::Column<'_>| {
        let declared = column.decl_type().map(str::to_ascii_lowercase);
        (column.name().to_owned(), declared)
    };
    let (columns, types): (Vec<_>, Vec<_>) = prepared.columns().map(describe).unzip();
    let width = columns.len();
    let rows = prepared.query_map(values, |row| {
        let values = (0..width).map(|at| row.get::<_, types::Value>(at).map(from_sqlite));
        values.collect::<rusqlite::Result<Vec<Value>>>()
    })?;
    Ok(Outcome::Rows(Rows {
        columns,
        types,
        values: rows.collect::<rusqlite::Result<_>>()?,
        ..Rows::default()
    }))
}

fn sql_error(error: rusqlite::Error) -> SqlError {
    let (code, message) = match error {
        rusqlite::Error::SqliteFailure(error, Some(message)) => {
            (error.extended_code.get(), message)
        }
        rusqlite::Error::SqliteFailure(error, None) => {
            (error.extended_code.get(), error.to_string())
        }
        rusqlite::Error::SqlInputError { error, msg, .. } => (error.extended_code.get(), msg),
        other => (1, other.to_string()),
    };
    SqlError { code, message }
}
