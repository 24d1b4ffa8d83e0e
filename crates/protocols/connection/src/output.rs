//! Statement results in the form that is reported to clients.

use sqlrep_core::LogIndex;
use sqlrep_sql::Value;
use std::time::Duration;

/// Determines whether a statement's rows are returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rows {
    /// The rows are returned, and count toward the request's size limit.
    Keep,
    /// The rows are discarded.
    Discard,
}

/// The result of a successful statement.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Output {
    /// Result columns. Empty if the statement doesn't return rows.
    pub columns: Vec<Column>,
    /// Result rows, each with one value per column.
    pub rows: Vec<Vec<Value>>,
    /// Whether the statement is an INSERT, REPLACE, UPDATE or DELETE.
    pub changes_rows: bool,
    /// Number of rows that the statement changed directly.
    pub affected: u64,
    /// Rowid of the last inserted row, if the statement is an INSERT or REPLACE.
    pub rowid: Option<i64>,
    /// Index of the log entry that contains the statement.
    pub at: Option<LogIndex>,
    /// Execution time.
    pub took: Duration,
    /// The value of [`sqlrep_sql::Rows::text_blobs`].
    pub text_blobs: Vec<(usize, usize)>,
}

/// A result column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Column name.
    pub name: String,
    /// Declared type in upper case, or `None` for an expression.
    pub declared: Option<String>,
}

impl Column {
    pub(crate) fn expression(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            declared: None,
        }
    }
}

impl Output {
    pub(crate) fn from_rows(rows: sqlrep_sql::Rows) -> Self {
        let text_blobs = rows.text_blobs();
        let types = rows.types.into_iter().chain(std::iter::repeat(None));
        let column = |(name, declared): (String, Option<String>)| Column {
            name,
            // Drivers convert values by declared type, and expect the conventional upper-case
            // names.
            declared: declared.map(|text| text.to_ascii_uppercase()),
        };
        Self {
            columns: rows.columns.into_iter().zip(types).map(column).collect(),
            rows: rows.values,
            took: rows.took,
            text_blobs,
            ..Self::default()
        }
    }

    /// Returns the result of a COMMIT whose log entry, if it has one, is at `at`.
    pub(crate) fn committed(at: Option<LogIndex>) -> Self {
        Self {
            at,
            ..Self::default()
        }
    }

    /// Returns the size of the rows in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = |value: &Value| size_of::<Value>() + value.heap_bytes();
        self.rows.iter().flatten().map(value).sum()
    }
}

/// The parameters and columns of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// Parameter names. `None` for an unnamed parameter.
    pub parameters: Vec<Option<String>>,
    /// Result columns.
    pub columns: Vec<Column>,
    /// Whether the statement is an EXPLAIN.
    pub explains: bool,
    /// Whether the statement only reads.
    pub reads: bool,
}
