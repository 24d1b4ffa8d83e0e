//! An emulated SQLite connection for other protocols whose clients stay connected, such as dqlite.

use crate::classify::{self, Kind};
use crate::parameters::names;
use crate::result::Column;
use crate::stream::Stream;
use crate::{Hrana, HranaError, Rights};
use sqlrep_sql::{Parameter, Statement, Value};

/// An emulated SQLite connection. Dropping it rolls back its open transaction.
pub struct Connection<'a> {
    stream: Stream<'a>,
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
    classify::statements(sql)
}

/// Returns the number of parameters in a statement.
#[must_use]
pub fn parameters(sql: &str) -> usize {
    names(sql).len()
}

impl Hrana {
    /// Opens a connection with write permission. `foreign_keys` is the initial value of
    /// `PRAGMA foreign_keys`.
    #[must_use]
    pub fn connect(&self, foreign_keys: bool) -> Connection<'_> {
        let mut stream = Stream::persistent(self, Rights { write: true });
        stream.set_foreign_keys(foreign_keys);
        Connection { stream }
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
        self.stream.row_budget = self.stream.hrana.limits.rows_bytes_max;
        self.stream.begin_failed = false;
        values.resize(parameters(sql).max(values.len()), Value::Null);
        let kind = Kind::of(sql);
        let statement = Statement {
            sql: sql.to_owned(),
            parameters: values.into_iter().map(Parameter::Positional).collect(),
        };
        let output = self.stream.run(&kind, statement).await?;
        let output = self.stream.limit_rows(output, None)?;
        let counted = matches!(kind, Kind::Change(_)).then_some(ChangeCounts {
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
        self.stream.describe(sql).await.map(drop)
    }

    /// Makes the connection read-only, or writable again.
    ///
    /// # Errors
    ///
    /// Fails inside a transaction, whose access mode is fixed when it begins.
    pub fn set_read_only(&mut self, read_only: bool) -> Result<(), HranaError> {
        if !self.stream.is_autocommit() {
            let text =
                "query_only can't be changed within a transaction; commit or roll back first";
            return Err(HranaError::sqlite(crate::execute::ERROR, text));
        }
        self.stream.rights.write = !read_only;
        Ok(())
    }

    /// Returns whether the connection is in autocommit mode. A transaction that the cluster has
    /// aborted counts as open until the client ends it.
    #[must_use]
    pub const fn is_autocommit(&self) -> bool {
        self.stream.is_autocommit()
    }

    /// Rolls back any open transaction and drops all TEMP tables.
    pub async fn reset(&mut self) {
        if !self.stream.is_autocommit() {
            let ended = self.stream.roll_back().await;
            tracing::debug!(?ended, "connection reset; rolled back its open transaction");
        }
        self.stream.state.temporary = crate::temp_tables::TempTables::default();
    }
}
