//! Inserts the rows of a batch or of a staging table, and finds the line of a row that fails.

use super::ShellError;
use super::batches::{Batch, GROUP_FIELDS};
use super::columns::Mapping;
use super::database::Database;
use super::error::with_prefix;
use sqlrep_lexer::quote;
use std::ops::Range;
use std::time::Duration;

/// Time for which a transaction may block other writers while it receives batches.
const UPLOAD_MAX: Duration = Duration::from_secs(3);

/// Number of batches per transaction, if the rows don't fit in one transaction.
const BATCHES_PER_TRANSACTION: u64 = 16;

/// Rows with two columns: `line`, and `fields`, which is the row's JSON array from its batch.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// The JSON text of a batch.
    Batch(&'a str),
    /// The name of a staging table.
    Staging(&'a str),
}

impl Source<'_> {
    /// Returns the statement that creates a staging table.
    pub(super) fn create_staging(name: &str) -> String {
        format!("CREATE TABLE {name} (line INTEGER PRIMARY KEY, fields TEXT)")
    }

    pub(super) fn append_to_staging(
        self,
        database: &mut impl Database,
        staging: &str,
    ) -> Result<(), ShellError> {
        self.run(database, &format!("INSERT INTO {staging} SELECT *"), "")
    }

    /// Runs a statement whose FROM clause, between `before` and `after`, reads these rows.
    fn run(
        self,
        database: &mut impl Database,
        before: &str,
        after: &str,
    ) -> Result<(), ShellError> {
        let (from, parameter) = match self {
            Self::Batch(json) => (
                "(SELECT value ->> 0 AS line, value AS fields FROM json_each(?))",
                Some(json),
            ),
            Self::Staging(name) => (name, None),
        };
        let sql = format!("{before} FROM {from} {after}");
        database.run(&sql, parameter.as_slice()).map(drop)
    }
}

pub(super) struct Insert<'a> {
    /// The statement that creates the table, if it doesn't exist.
    create: Option<String>,
    /// The INSERT statement, up to the FROM clause of its subquery.
    insert: String,
    table: &'a str,
    source: Source<'a>,
}

impl<'a> Insert<'a> {
    pub(super) fn new(name: &'a str, mapping: &Mapping, source: Source<'a>) -> Self {
        let (table, columns) = (quote(name), mapping.columns.iter());
        let value = |field| format!("group{} ->> {}", field / GROUP_FIELDS, field % GROUP_FIELDS);
        let (names, values): (Vec<_>, Vec<_>) = columns
            .map(|(name, field)| (quote(name), value(field)))
            .unzip();
        let (names, values) = (names.join(", "), values.join(", "));
        let last = mapping.columns.iter().map(|(_, field)| *field).max();
        let groups = (0..=last.unwrap_or(0) / GROUP_FIELDS)
            .map(|group| format!("fields -> {} AS group{group}", group + 1));
        let groups = Vec::from_iter(groups).join(", ");
        let definition = mapping.definition.as_ref();
        Self {
            create: definition.map(|columns| format!("CREATE TABLE {table} {columns}")),
            insert: format!("INSERT INTO {table} ({names}) SELECT {values} FROM (SELECT {groups}"),
            table: name,
            source,
        }
    }

    /// Inserts the rows that begin in these lines, with one statement.
    pub(super) fn run(
        &self,
        database: &mut impl Database,
        Range { start, end }: Range<u64>,
    ) -> Result<(), ShellError> {
        // The OFFSET keeps SQLite from merging the subquery, which would extract a group per field.
        let filter =
            format!("WHERE line >= {start} AND line < {end} ORDER BY line LIMIT -1 OFFSET 0)");
        self.source.run(database, &self.insert, &filter)
    }

    /// Inserts all rows or none.
    pub(super) fn atomically(
        &self,
        database: &mut impl Database,
        lines: Range<u64>,
    ) -> Result<(), ShellError> {
        let inserted = self.commit(database, lines.clone());
        inserted.map_err(|error| self.add_line(database, lines, error))
    }

    /// Inserts all rows or none, if they fit in one transaction. Otherwise inserts the rows up to
    /// the first one that fails.
    pub(super) fn in_few_transactions(
        &self,
        database: &mut impl Database,
        lines: Range<u64>,
        batches: u64,
    ) -> Result<(), ShellError> {
        match self.commit(database, lines.clone()) {
            Err(error) if exceeds_limit(&error) => database.warn(&format!(
                "importing the rows in several transactions, because one isn't enough: {error}"
            )),
            inserted => return inserted.map_err(|error| self.add_line(database, lines, error)),
        }
        let transactions = batches.div_ceil(BATCHES_PER_TRANSACTION).max(2);
        let (mut start, mut count) = (lines.start, lines.end.div_ceil(transactions));
        while start < lines.end {
            match self.commit(database, start..start + count) {
                Ok(()) => start += count,
                Err(ShellError::Sql(_)) if count > 1 => count /= 2,
                Err(error) => {
                    let prefix = format!("line {start} (all earlier rows were imported)");
                    return Err(with_prefix(&prefix, error));
                }
            }
        }
        Ok(())
    }

    /// Inserts rows in a transaction. A single statement isn't atomic for a constraint that is
    /// declared with ON CONFLICT FAIL.
    fn commit<D: Database>(&self, database: &mut D, lines: Range<u64>) -> Result<(), ShellError> {
        let create = self.create.as_ref().filter(|_| lines.start == 1);
        let insert = |database: &mut D| {
            if let Some(create) = create {
                database.run(create, &[])?;
            }
            self.run(database, lines)
        };
        match database.supports_transactions() {
            true => transaction(database, "COMMIT", insert),
            false => insert(database),
        }
    }

    fn refers_to_itself(&self, database: &mut impl Database) -> Result<bool, ShellError> {
        let sql = "SELECT 1 FROM pragma_foreign_key_list(?1) WHERE \"table\" = ?1 COLLATE NOCASE";
        Ok(!database.run(sql, &[self.table])?.values.is_empty())
    }

    /// Adds the line of the row that causes an error, if a binary search finds one.
    fn add_line(
        &self,
        database: &mut impl Database,
        mut lines: Range<u64>,
        error: ShellError,
    ) -> ShellError {
        let ShellError::Sql(message) = &error else {
            return error;
        };
        if self.create.is_some() || exceeds_limit(&error) || !database.supports_transactions() {
            return error;
        }
        let search = transaction(database, "ROLLBACK", |database| {
            // A valid row may refer to a later row, and would then fail in a part of the file.
            if message.contains("FOREIGN KEY") && self.refers_to_itself(database)? {
                return Ok(None);
            }
            // If inserting no rows fails too, the cause isn't in the file.
            self.run(database, 0..0)?;
            while !lines.is_empty() {
                let middle = lines.start + (lines.end - lines.start).div_ceil(2);
                database.run("SAVEPOINT half", &[])?;
                match self.run(database, lines.start..middle) {
                    Ok(()) => lines.start = middle,
                    Err(ShellError::Sql(other)) if other == *message => {
                        if middle == lines.start + 1 {
                            return Ok(Some(lines.start));
                        }
                        database.run("ROLLBACK TO half", &[])?;
                        lines.end = middle;
                    }
                    Err(other) => return Err(other),
                }
                database.run("RELEASE half", &[])?;
            }
            Ok(None)
        });
        match search {
            Ok(Some(line)) => with_prefix(&format!("line {line}"), error),
            // The original error matters more than the reason why the search failed.
            Ok(None) | Err(_) => error,
        }
    }
}

/// Inserts all batches into an existing table, in one transaction. Returns false, and has changed
/// nothing, if a staging table may succeed or can find the line that fails.
pub(super) fn try_batches(
    database: &mut impl Database,
    table: &str,
    mapping: &Mapping,
    batches: &[Batch],
    lines: Range<u64>,
) -> Result<bool, ShellError> {
    let mut is_usable = false;
    let inserted = transaction(database, "COMMIT", |database| {
        let begun = database.now();
        let inserted = batches.iter().try_for_each(|batch| {
            if database.now().since(begun) > UPLOAD_MAX {
                return Err(ShellError::Command("the upload is too slow".to_owned()));
            }
            Insert::new(table, mapping, Source::Batch(&batch.json)).run(database, lines.clone())
        });
        // This fails too if the user has canceled the transaction, or if the cluster has lost it.
        is_usable = inserted.is_err() && database.run("SELECT 1", &[]).is_ok();
        inserted
    });
    let is_too_large = |error: &ShellError| {
        exceeds_limit(error)
            || error
                .to_string()
                .contains("the transaction would have more than")
    };
    match inserted {
        Err(error) if (is_usable || is_too_large(&error)) && database.is_autocommit() => Ok(false),
        inserted => inserted.map(|()| true),
    }
}

/// Runs `body` in a transaction that ends with the statement `end`, or is rolled back on an error.
fn transaction<D: Database, T>(
    database: &mut D,
    end: &str,
    body: impl FnOnce(&mut D) -> Result<T, ShellError>,
) -> Result<T, ShellError> {
    database.run("BEGIN IMMEDIATE", &[])?;
    let result = body(database).and_then(|value| database.run(end, &[]).map(|_| value));
    if !database.is_autocommit()
        && let Err(error) = database.run("ROLLBACK", &[])
    {
        database.warn(&format!("failed to roll back: {error}"));
    }
    result
}

/// Returns whether a smaller transaction could succeed. These messages are the same in all
/// releases.
fn exceeds_limit(error: &ShellError) -> bool {
    let limits = ["(transaction_pages_max)", "(steps_max)"];
    matches!(error, ShellError::Sql(message) if limits.iter().any(|name| message.contains(name)))
}
