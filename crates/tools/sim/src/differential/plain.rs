//! The reference for the differential test: plain SQLite with an in-memory database.

use sqlrep_sql::Value;
use sqlrep_vfs::rusqlite::hooks::Action;
use sqlrep_vfs::rusqlite::{self, Connection};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The result of a statement.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StatementResult {
    /// The rowid of the last INSERT, and the number of rows that the last statement changed.
    Counts(i64, u64),
    Rows(Vec<String>, Vec<Vec<Value>>),
    Error(String),
}

/// The reference database.
pub(crate) struct Plain {
    sqlite: Connection,
    /// Whether any row has ever had the largest possible rowid.
    largest: Arc<AtomicBool>,
    /// Whether foreign keys are enforced, unless a request overrides this setting.
    foreign_keys: bool,
}

impl Plain {
    pub(crate) fn open(foreign_keys: bool) -> rusqlite::Result<Self> {
        let mut sqlite = Connection::open_in_memory()?;
        sqlite.pragma_update(None, "foreign_keys", foreign_keys)?;
        sqlite.execute_batch("CREATE TEMP TABLE scratch (x)")?;
        let largest = Arc::new(AtomicBool::new(false));
        let seen = largest.clone();
        let note = move |_: Action, _: &str, _: &str, rowid: i64| {
            seen.fetch_or(rowid == i64::MAX, Ordering::Relaxed);
        };
        sqlite.update_hook(Some(note))?;
        Ok(Self {
            sqlite,
            largest,
            foreign_keys,
        })
    }

    /// Returns whether a row has had the largest rowid, after which SQLite chooses rowids randomly.
    pub(crate) fn may_choose_random_rowids(&self) -> bool {
        self.largest.load(Ordering::Relaxed)
    }

    /// Executes a request, either as one transaction that ends at its first error, or with one
    /// transaction per statement.
    ///
    /// In sqlrep, a failed statement has no effect at all. In SQLite, an INSERT that was rolled
    /// back still sets the last insert rowid, so this function resets that rowid.
    pub(crate) fn request(&self, sql: &[String], transaction: bool) -> Vec<StatementResult> {
        let results = self.results(sql, transaction);
        let keys = self.foreign_keys;
        self.control(&format!(
            "PRAGMA defer_foreign_keys=OFF; PRAGMA foreign_keys={keys}"
        ));
        results
    }

    fn results(&self, sql: &[String], transaction: bool) -> Vec<StatementResult> {
        // Leading pragmas apply to the whole transaction, so they run before BEGIN.
        let pragma = |one: &&String| transaction && one.starts_with("PRAGMA");
        let first: Vec<&String> = sql.iter().take_while(pragma).collect();
        let mut results: Vec<StatementResult> =
            first.iter().map(|one| self.statement(one)).collect();
        let sql = &sql[first.len()..];
        if transaction {
            self.control("BEGIN");
        }
        let begun_with = self.sqlite.last_insert_rowid();
        for one in sql {
            let before = self.sqlite.last_insert_rowid();
            results.push(self.statement(one));
            if !matches!(results.last(), Some(StatementResult::Error(_))) {
                continue;
            }
            if !transaction {
                self.restore(before);
                continue;
            }
            if !self.sqlite.is_autocommit() {
                self.control("ROLLBACK");
            }
            self.restore(begun_with);
            return results;
        }
        if let Some(error) = self.commit() {
            // A deferred constraint fails at COMMIT, and its error replaces the last result.
            self.control("ROLLBACK");
            self.restore(begun_with);
            results.pop();
            results.push(StatementResult::Error(error));
        }
        results
    }

    /// Commits the open transaction, if any. Returns the error message if the commit fails.
    fn commit(&self) -> Option<String> {
        if self.sqlite.is_autocommit() {
            return None;
        }
        self.sqlite.execute_batch("COMMIT").err().map(message)
    }

    /// Sets the last insert rowid to `rowid`.
    fn restore(&self, rowid: i64) {
        let sql = format!("INSERT OR REPLACE INTO temp.scratch (rowid) VALUES ({rowid})");
        self.control(&sql);
    }

    fn control(&self, sql: &str) {
        let done = self.sqlite.execute_batch(sql);
        done.expect("a control statement failed");
    }

    pub(crate) fn statement(&self, sql: &str) -> StatementResult {
        let result = self.rows(sql).map(|(columns, rows)| {
            if columns.is_empty() {
                StatementResult::Counts(self.sqlite.last_insert_rowid(), self.sqlite.changes())
            } else {
                StatementResult::Rows(columns, rows)
            }
        });
        result.unwrap_or_else(|error| StatementResult::Error(message(error)))
    }

    fn rows(&self, sql: &str) -> rusqlite::Result<(Vec<String>, Vec<Vec<Value>>)> {
        let mut statement = self.sqlite.prepare(sql)?;
        let columns: Vec<String> = statement.column_names().map(str::to_owned).collect();
        let (mut found, mut rows) = (Vec::new(), statement.raw_query());
        while let Some(row) = rows.next()? {
            let values = (0..columns.len()).map(|at| row.get_ref(at).map(Value::from));
            found.push(values.collect::<Result<_, _>>()?);
        }
        Ok((columns, found))
    }
}

/// Returns SQLite's own error message, without the text that rusqlite adds.
fn message(error: rusqlite::Error) -> String {
    match error {
        rusqlite::Error::SqlInputError { msg, .. } => msg,
        rusqlite::Error::SqliteFailure(_, Some(message)) => message,
        other => other.to_string(),
    }
}
