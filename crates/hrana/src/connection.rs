//! The interface to the emulated SQLite connection that earlier releases exported from this crate.
//! New protocols should use [`sqlrep_connection`] directly.

use crate::{Column, Hrana, HranaError};
use sqlrep_connection::{Options, Rows, State, parameter_names};
use sqlrep_sql::{Parameter, SqlError, Statement, Value};

/// An emulated SQLite connection. Dropping it rolls back its open transaction.
pub struct Connection<'a> {
    inner: sqlrep_connection::Connection<'a>,
    read_only: bool,
}

/// The result of one statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StatementResult {
    /// Result columns. Empty if the statement doesn't return rows.
    pub columns: Vec<Column>,
    /// Result rows, each with one value per column.
    pub rows: Vec<Vec<Value>>,
    /// Change counts. `None` unless the statement is an INSERT, REPLACE, UPDATE or DELETE.
    pub counted: Option<ChangeCounts>,
}

impl StatementResult {
    /// Returns the size of the rows in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = |value: &Value| size_of::<Value>() + value.heap_bytes();
        self.rows.iter().flatten().map(value).sum()
    }
}

/// The change counts of a statement that modifies rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeCounts {
    /// Rowid of the last inserted row.
    pub rowid: Option<i64>,
    /// Number of rows changed.
    pub rows: u64,
}

/// Splits `sql` into statements, skipping those that contain only comments. Each item is a slice of
/// `sql`.
pub fn statements(sql: &str) -> impl Iterator<Item = &str> {
    sqlrep_connection::statements(sql)
}

/// Returns the number of parameters in a statement.
#[must_use]
pub fn parameters(sql: &str) -> usize {
    parameter_names(sql).len()
}

impl Hrana {
    /// Opens a connection with write permission. `foreign_keys` is the initial value of
    /// `PRAGMA foreign_keys`.
    #[must_use]
    pub fn connect(&self, foreign_keys: bool) -> Connection<'_> {
        let state = State::default().with_foreign_keys(foreign_keys);
        Connection {
            inner: self.connector.connect(state, Options::default()),
            read_only: false,
        }
    }
}

impl Connection<'_> {
    /// Runs one statement. Parameters without a value are bound to NULL.
    ///
    /// # Errors
    ///
    /// Returns the statement's error. The connection remains usable.
    pub async fn run(
        &mut self,
        sql: &str,
        mut values: Vec<Value>,
    ) -> Result<StatementResult, HranaError> {
        self.inner.start_request(!self.read_only);
        values.resize(parameters(sql).max(values.len()), Value::Null);
        let parameters = values.into_iter().map(Parameter::Positional).collect();
        let statement = Statement::new(sql, parameters);
        let output = self.inner.run(statement, Rows::Keep).await?;
        let counted = output.changes_rows.then_some(ChangeCounts {
            rowid: output.rowid,
            rows: output.affected,
        });
        Ok(StatementResult {
            columns: output.columns,
            rows: output.rows,
            counted,
        })
    }

    /// Checks that a statement compiles against the current schema.
    ///
    /// # Errors
    ///
    /// Fails if the statement doesn't compile or the database is unavailable.
    pub async fn compile(&mut self, sql: &str) -> Result<(), HranaError> {
        self.inner.start_request(!self.read_only);
        Ok(self.inner.describe(sql).await.map(drop)?)
    }

    /// Makes the connection read-only, or writable again.
    ///
    /// # Errors
    ///
    /// Fails inside a transaction, whose access mode is fixed when it begins.
    pub fn set_read_only(&mut self, read_only: bool) -> Result<(), HranaError> {
        if !self.inner.is_autocommit() {
            let message =
                "query_only can't be changed within a transaction; commit or roll back first"
                    .to_owned();
            return Err(SqlError { code: 1, message }.into());
        }
        self.read_only = read_only;
        Ok(())
    }

    /// Returns whether the connection is in autocommit mode. A transaction that the cluster has
    /// aborted counts as open until the client ends it.
    #[must_use]
    pub const fn is_autocommit(&self) -> bool {
        self.inner.is_autocommit()
    }

    /// Rolls back any open transaction and drops all TEMP tables.
    pub async fn reset(&mut self) {
        self.inner.reset().await;
    }
}
