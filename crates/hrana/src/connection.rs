//! A stream for another protocol whose clients stay connected: one connection of SQLite's, with its open transaction.

use crate::parameters::names;
use crate::result::Column;
use crate::stream::Stream;
use crate::text::{self, Kind};
use crate::{Hrana, HranaError, Rights};
use sqlrep_sql::{Parameter, Statement, Value};

/// One connection. Dropping it takes its transaction back.
pub struct Connection<'a> {
    stream: Stream<'a>,
}

/// What a statement gave.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ran {
    /// None where it answers with no rows.
    pub columns: Vec<Column>,
    /// As long as `columns` each.
    pub rows: Vec<Vec<Value>>,
    /// None where it is no statement that changes rows.
    pub counted: Option<Counted>,
}

impl Ran {
    /// Bytes of its rows in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = |value: &Value| size_of::<Value>() + value.heap_bytes();
        self.rows.iter().flatten().map(value).sum()
    }
}

/// Counts of a statement that changes rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Of the last row that it inserted.
    pub rowid: Option<i64>,
    /// Rows that it changed.
    pub rows: u64,
}

/// The statements of a text, without those that are nothing but comments; each is a part of the text.
pub fn statements(sql: &str) -> impl Iterator<Item = &str> {
    text::statements(sql)
}

/// How many parameters a statement has.
#[must_use]
pub fn parameters(sql: &str) -> usize {
    names(sql).len()
}

impl Hrana {
    /// Begins a connection that may write. `foreign_keys`: whether they are enforced until it says otherwise.
    #[must_use]
    pub fn connect(&self, foreign_keys: bool) -> Connection<'_> {
        let mut stream = Stream::staying(self, Rights { write: true });
        stream.set_foreign_keys(foreign_keys);
        Connection { stream }
    }
}

impl Connection<'_> {
    /// Runs one statement. Parameters without a value are NULL.
    ///
    /// # Errors
    ///
    /// [`HranaError`]; the connection goes on.
    pub async fn run(&mut self, sql: &str, mut values: Vec<Value>) -> Result<Ran, HranaError> {
        self.stream.room = self.stream.hrana.limits.rows_bytes_max;
        self.stream.begin_failed = false;
        values.resize(parameters(sql).max(values.len()), Value::Null);
        let kind = Kind::of(sql);
        let statement = Statement {
            sql: sql.to_owned(),
            parameters: values.into_iter().map(Parameter::Positional).collect(),
        };
        let done = self.stream.run(&kind, statement).await?;
        let done = self.stream.fitting(done, None)?;
        let counted = matches!(kind, Kind::Change(_)).then_some(Counted {
            rowid: done.rowid,
            rows: done.affected,
        });
        Ok(Ran {
            columns: done.columns,
            rows: done.rows,
            counted,
        })
    }

    /// Whether one statement compiles, as things stand.
    ///
    /// # Errors
    ///
    /// It doesn't, or that can't be told now.
    pub async fn compile(&mut self, sql: &str) -> Result<(), HranaError> {
        self.stream.describe(sql).await.map(drop)
    }

    /// Whether it may only read from now on.
    ///
    /// # Errors
    ///
    /// A transaction is open: it stays what it was begun as.
    pub fn set_read_only(&mut self, read_only: bool) -> Result<(), HranaError> {
        if !self.stream.is_autocommit() {
            let text = "query_only can't be changed within a transaction; end it first";
            return Err(HranaError::sqlite(crate::run::ERROR, text));
        }
        self.stream.rights.write = !read_only;
        Ok(())
    }

    /// Whether no transaction is open, nor over without its client having ended it.
    #[must_use]
    pub const fn is_autocommit(&self) -> bool {
        self.stream.is_autocommit()
    }

    /// Takes the open transaction back, if there is one, and forgets TEMP tables.
    pub async fn reset(&mut self) {
        if !self.stream.is_autocommit() {
            let ended = self.stream.roll_back().await;
            tracing::debug!(?ended, "a connection was reset within its transaction");
        }
        self.stream.rest.temporary = crate::temporary::Temporary::default();
    }
}
