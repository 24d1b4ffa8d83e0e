//! Result rows.

use crate::error::{Error, Result};
use crate::types::{FromSql, ValueRef, borrow};
use sqlrep_connection::Output;
use sqlrep_sql::Value;
use std::sync::Arc;

/// One row of a result. It owns its values.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    columns: Arc<[String]>,
    values: Vec<Value>,
    /// The columns whose BLOB holds the bytes of a TEXT.
    text_blobs: Vec<usize>,
}

impl Row {
    /// Returns the value of a column, given its position from zero or its name.
    ///
    /// # Errors
    ///
    /// Fails if there is no such column, or if `T` can't hold the value. NULL needs an `Option`.
    pub fn get<T: FromSql>(&self, column: impl RowIndex) -> Result<T> {
        let index = column.locate(&self.columns)?;
        let value = match &self.values[index] {
            Value::Blob(bytes) if self.text_blobs.contains(&index) => ValueRef::Text(bytes),
            // A node that returns the bytes leaves no U+FFFD in a TEXT.
            Value::Text(text) if text.contains('\u{fffd}') => {
                return Err(Error::Conversion(format!(
                    "column {index} ({}) contains U+FFFD, which an earlier release may have \
                     substituted for invalid UTF-8; upgrade all nodes, or CAST it AS BLOB",
                    self.columns[index]
                )));
            }
            value => borrow(value),
        };
        T::column_result(value).map_err(|cause| {
            self.conversion_error(index, value, std::any::type_name::<T>(), &cause)
        })
    }

    /// Returns the names of the columns.
    #[must_use]
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    fn conversion_error(
        &self,
        index: usize,
        value: ValueRef<'_>,
        target: &str,
        cause: &dyn std::error::Error,
    ) -> Error {
        let (name, class) = (&self.columns[index], value.data_type());
        Error::Conversion(format!(
            "failed to convert column {index} ({name}) from {class} to {target}: {cause}"
        ))
    }
}

/// A column's position from zero, or its name. Names ignore ASCII case, and the first match counts.
#[expect(private_bounds, reason = "the trait is sealed")]
pub trait RowIndex: Locate {}

trait Locate {
    fn locate(&self, columns: &[String]) -> Result<usize>;
}

impl RowIndex for usize {}
impl Locate for usize {
    fn locate(&self, columns: &[String]) -> Result<usize> {
        let found = (*self < columns.len()).then_some(*self);
        found.ok_or_else(|| no_such_column(self, columns))
    }
}

impl RowIndex for &str {}
impl Locate for &str {
    fn locate(&self, columns: &[String]) -> Result<usize> {
        let found = columns
            .iter()
            .position(|name| name.eq_ignore_ascii_case(self));
        found.ok_or_else(|| no_such_column(self, columns))
    }
}

fn no_such_column(column: &dyn std::fmt::Debug, columns: &[String]) -> Error {
    Error::Misuse(format!(
        "no column {column:?} in a row with the columns {columns:?}"
    ))
}

fn rows(output: Output) -> impl Iterator<Item = Row> {
    let columns: Arc<[String]> = output.columns.into_iter().map(|one| one.name).collect();
    let mut text_blobs = output.text_blobs.into_iter().peekable();
    output
        .rows
        .into_iter()
        .enumerate()
        .map(move |(index, values)| {
            let own = std::iter::from_fn(|| text_blobs.next_if(|(row, _)| *row == index));
            Row {
                columns: columns.clone(),
                values,
                text_blobs: own.map(|(_, column)| column).collect(),
            }
        })
}

/// Converts a statement's output to the result of a method.
pub(crate) type Extract<T> = fn(Output) -> Result<T>;

pub(crate) const ALL: Extract<Vec<Row>> = |output| Ok(rows(output).collect());
pub(crate) const FIRST: Extract<Row> = |output| rows(output).next().ok_or(Error::NoRows);
pub(crate) const OPTIONAL: Extract<Option<Row>> = |output| Ok(rows(output).next());
pub(crate) const CHANGES: Extract<usize> = |output| match output.rows.is_empty() {
    true => Ok(usize::try_from(output.affected).unwrap_or(usize::MAX)),
    false => Err(Error::misuse(
        "the statement returned rows; use query or execute_batch",
    )),
};
