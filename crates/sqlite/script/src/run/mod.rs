//! Runs a script atomically.
//!
//! ```text
//!  SAVEPOINT ─► run each statement ─► reload the schema ─► RELEASE     (on error: roll back)
//! ```
//!
//! The script's own BEGIN and COMMIT only have to be balanced. This detects a truncated file, which
//! ends before its COMMIT. As in SQLite, a SAVEPOINT outside a transaction counts as a BEGIN.
//!
//! | statement | handling |
//! | --- | --- |
//! | ATTACH, DETACH, VACUUM INTO | rejected |
//! | functions, pragmas and virtual tables that access files or the process | rejected |
//! | ROLLBACK | rejected, because `.dump` ends with it after an error |
//! | `PRAGMA foreign_keys` | as in the shell: initially off, and fixed within a transaction |
//! | `PRAGMA case_sensitive_like=ON`, `query_only=ON` | rejected; ignoring them changes results |
//! | VACUUM, pragmas that tune the connection | ignored |
//! | INSERT into `sqlite_schema` | allowed for one virtual table at a time, as in dumps |
//! | libSQL's `ALTER TABLE … ALTER COLUMN … TO …` | executed by `sqlrep-alter` |
//! | REINDEX | rejected if an application built an index with other collations or functions |
//! | SELECT | executed; the rows are discarded |
//!
//! Afterwards the connection's settings are restored and the authorizer is removed. There is one
//! exception: if a failed script set the encoding or page size of an empty database, SQLite keeps
//! them until the connection is closed.

mod guard;
mod statement;

use crate::application::Placeholders;
use crate::error::failed;
use crate::{Script, ScriptError};
use guard::{Guard, SAVEPOINT};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use statement::{ScriptState, StatementRunner, statement_error};
use std::io::Read;

/// Number of input bytes between two progress reports.
pub const PROGRESS_BYTES: u64 = 1 << 20;

/// Connection options that are saved and restored, each with its initial value for a script. `None`
/// keeps the current value.
const OPTIONS: [(DbConfig, Option<bool>); 5] = [
    // The caller chooses the initial value.
    (DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, None),
    // Defensive mode would prevent loading dumps of virtual tables.
    (DbConfig::SQLITE_DBCONFIG_DEFENSIVE, Some(false)),
    (DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA, Some(false)),
    // Old schemas contain double-quoted strings.
    (DbConfig::SQLITE_DBCONFIG_DQS_DDL, Some(true)),
    (DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE, None),
];

/// Pragmas that are saved and restored, because SQLite has no connection option for them.
const PRAGMAS: [&str; 2] = ["ignore_check_constraints", "recursive_triggers"];

/// Runs a script on a database and returns the number of its statements.
///
/// The input may be in any format that [`Script`] reads. It may contain its own transaction, as a
/// dump does. `progress` is called with the number of bytes read so far, after every
/// [`PROGRESS_BYTES`] and at the end.
///
/// ```
/// let mut sqlite = rusqlite::Connection::open_in_memory()?;
/// let script = "CREATE TABLE t (a);\nINSERT INTO t VALUES (1);\nINSERT INTO u VALUES (2);";
/// let error = sqlrep_script::run(&mut sqlite, script.as_bytes(), |_| {}).unwrap_err();
/// assert_eq!(error.to_string(), "line 3: INSERT INTO u VALUES (2): no such table: u");
/// assert!(!sqlite.table_exists(None, "t")?);
/// # Ok::<(), rusqlite::Error>(())
/// ```
///
/// # Errors
///
/// Returns the first error in the file or in a statement, with its line number. The database is
/// then unchanged.
pub fn run(
    connection: &mut Connection,
    input: impl Read,
    progress: impl FnMut(u64),
) -> Result<u64, ScriptError> {
    run_script(connection, false, Script::new(input), progress)
}

/// Like [`run()`], for a script that may have its own limit. `enforced` sets the initial foreign
/// key enforcement, which applies until the script sets `PRAGMA foreign_keys` itself.
///
/// # Errors
///
/// Fails for the same reasons as [`run()`].
pub fn run_script(
    connection: &mut Connection,
    enforced: bool,
    mut script: Script<impl Read>,
    mut progress: impl FnMut(u64),
) -> Result<u64, ScriptError> {
    let mut run = Run::begin(connection, enforced)?;
    let (mut statements, mut reported) = (0, 0);
    while let Some(found) = script.find()? {
        run.text(found.line, script.sql(&found))?;
        statements += 1;
        if script.bytes_read() - reported >= PROGRESS_BYTES {
            reported = script.bytes_read();
            progress(reported);
        }
    }
    run.commit()?;
    progress(script.bytes_read());
    Ok(statements)
}

/// A script in progress. Dropping it rolls back uncommitted changes and restores the connection's
/// settings.
struct Run<'c> {
    sqlite: &'c mut Connection,
    guard: Guard,
    script_state: ScriptState,
    options: Vec<(DbConfig, bool)>,
    pragmas: Vec<(&'static str, bool)>,
    placeholders: Placeholders,
    committed: bool,
}

impl<'c> Run<'c> {
    fn begin(sqlite: &'c mut Connection, foreign_keys: bool) -> Result<Self, ScriptError> {
        let mut run = Self {
            sqlite,
            guard: Guard::default(),
            script_state: ScriptState::default(),
            options: Vec::new(),
            pragmas: Vec::new(),
            placeholders: Placeholders::default(),
            committed: false,
        };
        let prepared = run.prepare(foreign_keys);
        prepared.map_err(failed("prepare the connection"))?;
        Ok(run)
    }

    /// Configures the connection without loading the schema, so that a script can still set the
    /// encoding of an empty database.
    fn prepare(&mut self, foreign_keys: bool) -> rusqlite::Result<()> {
        self.guard.install(self.sqlite)?;
        for name in PRAGMAS {
            let value = self.sqlite.pragma_query_value(None, name, |row| row.get(0));
            self.pragmas.push((name, value?));
        }
        for (option, needed) in OPTIONS {
            let value = self.sqlite.db_config(option)?;
            self.options.push((option, value));
            self.sqlite.set_db_config(option, needed.unwrap_or(value))?;
        }
        let option = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        self.sqlite.set_db_config(option, foreign_keys)?;
        let savepoint = format!("SAVEPOINT {SAVEPOINT}");
        self.sqlite.execute_batch(&savepoint)
    }

    fn text(&mut self, line: u64, sql: &str) -> Result<(), ScriptError> {
        self.script_state.line = line;
        let text = StatementRunner {
            sqlite: self.sqlite,
            guard: &self.guard,
            line,
            sql,
        };
        let failed = |error| statement_error(line, sql, &error);
        self.guard.enter_internal();
        self.placeholders
            .declare(self.sqlite, sql)
            .map_err(failed)?;
        let result = text.run(&mut self.script_state);
        self.placeholders.check_unused().map_err(failed).and(result)
    }

    fn commit(mut self) -> Result<(), ScriptError> {
        if let Some(line) = self.script_state.open_transaction() {
            return Err(ScriptError::Unfinished { line });
        }
        self.guard.enter_internal();
        if self.script_state.wrote_schema {
            let reloaded = self.reload_schema();
            reloaded.map_err(failed("read the schema that the script wrote"))?;
        }
        let release = format!("RELEASE {SAVEPOINT}");
        let released = self.sqlite.execute_batch(&release);
        released.map_err(|error| statement_error(self.script_state.line, "COMMIT", &error))?;
        self.committed = true;
        Ok(())
    }

    /// Makes all connections reload the schema. This connection reloads it immediately, so that an
    /// invalid schema is detected while the script can still be rolled back.
    fn reload_schema(&mut self) -> rusqlite::Result<()> {
        let (sqlite, main) = (&*self.sqlite, Some("main"));
        let version = sqlite.pragma_query_value(main, "schema_version", |row| row.get::<_, i64>(0));
        sqlite.pragma_update(main, "schema_version", version? + 1)?;
        sqlite.pragma_update(None, "writable_schema", "RESET")?;
        sqlite.query_row("SELECT count(*) FROM sqlite_master", [], |_| Ok(()))
    }

    fn undo(&mut self) -> rusqlite::Result<()> {
        let undo = format!("ROLLBACK TO {SAVEPOINT}; RELEASE {SAVEPOINT}");
        match self.committed {
            true => Ok(()),
            false => self.sqlite.execute_batch(&undo),
        }
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.guard.enter_internal();
        // This fails harmlessly if SQLite has already rolled back the whole transaction.
        drop(self.undo());
        for (option, value) in &self.options {
            drop(self.sqlite.set_db_config(*option, *value));
        }
        for (name, value) in &self.pragmas {
            drop(self.sqlite.pragma_update(None, name, value));
        }
        drop(self.placeholders.remove(self.sqlite));
        drop(Guard::remove(self.sqlite));
    }
}
