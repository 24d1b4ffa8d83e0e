//! Statement results in the form that is reported to clients.

use crate::HranaError;
use sqlrep_core::LogIndex;
use sqlrep_sql::{Rows, Value};
use std::time::Duration;

/// The result of a successful statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StatementOutput {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<Vec<Value>>,
    /// Number of rows that the statement changed directly.
    pub(crate) affected: u64,
    /// Rowid of the last inserted row.
    pub(crate) rowid: Option<i64>,
    /// Index of the log entry that contains the statement.
    pub(crate) at: Option<LogIndex>,
    pub(crate) took: Duration,
}

/// A result column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Column name.
    pub name: String,
    /// Declared type in upper case, or `None` for an expression.
    pub declared: Option<String>,
}

impl StatementOutput {
    pub(crate) fn from_rows(rows: Rows) -> Self {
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
            ..Self::default()
        }
    }

    /// Returns the size of the rows in memory.
    pub(crate) fn bytes(&self) -> usize {
        let value = |value: &Value| size_of::<Value>() + value.heap_bytes();
        self.rows.iter().flatten().map(value).sum()
    }
}

/// The result of a batch step.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StepResult {
    /// The step's condition was false.
    Skipped,
    Done(Box<StatementOutput>),
    Failed(HranaError),
}

impl StepResult {
    pub(crate) fn from_result(result: Result<StatementOutput, HranaError>) -> Self {
        match result {
            Ok(done) => Self::Done(Box::new(done)),
            Err(error) => Self::Failed(error),
        }
    }
}

/// The response to a `describe` request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Description {
    /// Parameter names. `None` for an unnamed parameter.
    pub(crate) parameters: Vec<Option<String>>,
    pub(crate) columns: Vec<Column>,
    pub(crate) explains: bool,
    pub(crate) reads: bool,
}
