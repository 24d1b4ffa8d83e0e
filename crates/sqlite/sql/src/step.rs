//! Executes one compiled statement: binds its parameters, steps it and collects its rows.

use crate::classify_error::{Halt, reject};
use crate::control::text_bytes::{self, Encoder};
use crate::control::unenforced_drop;
use crate::result_memory::ResultReservation;
use crate::{Parameter, Rows, Value};
use rusqlite::types::{Assign, ValueRef};
use rusqlite::{Row, Statement, ToSql, ffi};
use sqlrep_vfs::read_value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The parameters of an SQL text, which its statements consume from left to right.
pub(crate) struct Arguments<'a> {
    all: &'a [Parameter],
    /// The parameters that have not been consumed yet.
    positional: std::slice::Iter<'a, Parameter>,
    /// The last value of each name.
    named: BTreeMap<&'a str, &'a Value>,
}

impl<'a> Arguments<'a> {
    pub(crate) fn new(all: &'a [Parameter]) -> Self {
        let bindable = &all[..all.len() - usize::from(text_bytes::is_requested(all))];
        let mut named = BTreeMap::new();
        for parameter in bindable {
            if let Parameter::Named(name, value) = parameter {
                named.insert(name.as_str(), value);
            }
        }
        Self {
            all,
            positional: all.iter(),
            named,
        }
    }

    pub(crate) fn requests_text_bytes(&self) -> bool {
        text_bytes::is_requested(self.all)
    }

    pub(crate) fn requests_unenforced_drop(&self) -> bool {
        unenforced_drop::is_marked(self.all)
    }

    fn next_positional(&mut self) -> Option<&'a Value> {
        self.positional.find_map(|one| match one {
            Parameter::Positional(value) => Some(value),
            Parameter::Named(..) => None,
        })
    }

    /// Binds every parameter of `statement`. A named parameter without a matching value takes the
    /// next positional value.
    pub(crate) fn bind(&mut self, statement: &mut Statement<'_>) -> Result<(), Halt> {
        let wanted = statement.parameter_count();
        for index in 1..=wanted {
            let name = (!self.named.is_empty()).then(|| statement.parameter_name(index));
            let named = name.flatten().and_then(|name| self.named(name));
            let Some(value) = named.or_else(|| self.next_positional()) else {
                let given = self.all.len();
                let text = format!("not enough args to execute query: want {wanted} got {given}");
                return Err(reject(ffi::SQLITE_RANGE, text));
            };
            let bound = statement.raw_bind_parameter(index, value);
            bound.map_err(|error| {
                let (code, message) = crate::classify_error::code_and_message(error);
                reject(code, message)
            })?;
        }
        Ok(())
    }

    fn named(&self, sigil_and_name: &str) -> Option<&'a Value> {
        self.named.get(sigil_and_name.get(1..)?).copied()
    }
}

impl ToSql for Value {
    fn to_sql(&self, target: Assign<'_>) -> rusqlite::Result<()> {
        match self {
            Self::Null => target.assign_null(),
            Self::Integer(integer) => target.assign_int(*integer),
            Self::Real(real) => target.assign_real(*real),
            Self::Text(text) => target.assign_transient_text(text),
            Self::Blob(bytes) => target.assign_transient_blob(bytes),
        }
    }
}

impl From<ValueRef<'_>> for Value {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(integer) => Self::Integer(integer),
            ValueRef::Real(real) => Self::Real(real),
            ValueRef::Text(text) => Self::Text(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Blob(bytes) => Self::Blob(bytes.to_vec()),
        }
    }
}

/// The remaining allowance for result rows, across all statements of a request.
#[derive(Debug)]
pub(crate) struct ResultBudget {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// The reservation in the budget shared with concurrent requests, if there is such a budget.
    pub(crate) shared: Option<ResultReservation>,
}

impl ResultBudget {
    fn take(&mut self, bytes: u64) -> Result<(), Exceeded> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(Exceeded::Bytes)?;
        let fits = self.shared.as_mut().is_none_or(|budget| budget.take(bytes));
        fits.then_some(()).ok_or(Exceeded::Shared)
    }
}

/// The result limit that was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Rows,
    Bytes,
    Shared,
}

/// The reason why a statement did not run to completion.
pub(crate) enum StepError {
    Sqlite(rusqlite::Error),
    Exceeded(Exceeded),
}

impl From<rusqlite::Error> for StepError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

impl From<Exceeded> for StepError {
    fn from(exceeded: Exceeded) -> Self {
        Self::Exceeded(exceeded)
    }
}

/// Runs a bound statement to completion and discards its rows.
pub(crate) fn run(statement: &mut Statement<'_>) -> Result<(), StepError> {
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    Ok(())
}

/// Runs a bound statement to completion and returns its rows. Column metadata is read after the
/// first step, because SQLite may recompile the statement for a newer schema in that step.
pub(crate) fn rows(
    statement: &mut Statement<'_>,
    tables: bool,
    text_bytes: bool,
    budget: &mut ResultBudget,
) -> Result<Rows, StepError> {
    let mut encoder = Encoder::new(text_bytes);
    let mut table = None;
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let row_statement: &Statement<'_> = row.as_ref();
        let table = table.get_or_insert_with(|| columns(row_statement, tables));
        take(row, table, &mut encoder, budget)?;
    }
    drop(rows);
    Ok(encoder.finish(table.unwrap_or_else(|| columns(statement, tables))))
}

fn columns(statement: &Statement<'_>, tables: bool) -> Rows {
    let (columns, types) = statement
        .columns()
        .map(|column| {
            let declared = column.decl_type().map(str::to_ascii_lowercase);
            (column.name().to_owned(), declared)
        })
        .unzip();
    let tables = tables.then(|| {
        let columns = statement.columns_with_metadata();
        let name = |name: &str| name.to_owned();
        columns
            .map(|column| column.table_name().map(name))
            .collect()
    });
    Rows {
        columns,
        types,
        tables,
        values: Vec::new(),
        took: Duration::ZERO,
    }
}

fn take(
    row: &Row<'_>,
    table: &mut Rows,
    encoder: &mut Encoder,
    budget: &mut ResultBudget,
) -> Result<(), StepError> {
    budget.rows = budget.rows.checked_sub(1).ok_or(Exceeded::Rows)?;
    let mut values = Vec::with_capacity(table.columns.len());
    for index in 0..table.columns.len() {
        let value =
            read_value(|| row.get_ref(index))?.expect("the index is below the column count");
        let bytes = size_of::<Value>() + heap_bytes(value);
        budget.take(bytes as u64)?;
        values.push(encoder.copy(value));
    }
    table.values.push(values);
    Ok(())
}

/// Returns the heap size that `value` will have once it is copied.
fn heap_bytes(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
    }
}

/// Rejects a text that contains a NUL character, because SQLite would ignore everything after it.
pub(crate) fn check_text(sql: &str) -> Result<(), Halt> {
    match sql.bytes().position(|byte| byte == 0) {
        None => Ok(()),
        Some(at) => Err(reject(
            ffi::SQLITE_ERROR,
            format!("the SQL text has a NUL character at byte {at}; bind it as a parameter"),
        )),
    }
}

/// Whether SQLite reports the statement as read-only. An EXPLAIN is always read-only.
pub(crate) fn reads(statement: &Statement<'_>) -> bool {
    statement.readonly() || statement.is_explain() != 0
}
