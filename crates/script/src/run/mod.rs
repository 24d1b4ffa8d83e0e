//! Running a script as one unit: all of it is kept, or nothing.
//!
//! ```text
//!  SAVEPOINT ─► statement by statement ─► the schema is read again ─► RELEASE     any error: back to the savepoint
//! ```
//!
//! The script's own BEGIN and COMMIT only have to match: a file that was cut short ends before its COMMIT, and is refused.
//!
//! A SAVEPOINT outside of a transaction counts as a BEGIN, as in SQLite.
//!
//! | in a script | here |
//! | --- | --- |
//! | ATTACH, DETACH, VACUUM INTO, functions, pragmas and virtual tables that reach files or the process | refused by name |
//! | ROLLBACK | refused: `.dump` ends so where it met errors |
//! | `PRAGMA foreign_keys` | as in the `sqlite3` program: off until the script says otherwise, and fixed within a transaction |
//! | `PRAGMA case_sensitive_like=ON`, `query_only=ON` | rejected: ignoring them would change the result |
//! | VACUUM, pragmas that tune a connection | passed over |
//! | INSERT into `sqlite_schema` | a virtual table at a time, as dumps have them |
//! | rows of a SELECT | read and dropped |
//!
//! Whatever the script sets on the connection is set back, and its authorizer is removed. One thing SQLite doesn't take back: an
//! empty database keeps the encoding and page size that a failed script chose for it, until the connection is closed.

mod guard;
mod text;

use crate::error::failed;
use crate::{Script, ScriptError};
use guard::{Guard, SAVEPOINT};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use std::io::Read;
use text::{Frame, Text, refused_by_sqlite};

/// How many bytes are read between two reports.
pub const PROGRESS_BYTES: u64 = 1 << 20;

/// Switches that a script may need otherwise, and what they are while one begins.
const SWITCHES: [(DbConfig, Option<bool>); 5] = [
    // Set by the caller's choice.
    (DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, None),
    // It keeps dumps of virtual tables from being read.
    (DbConfig::SQLITE_DBCONFIG_DEFENSIVE, Some(false)),
    (DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA, Some(false)),
    // Old schemas have strings in double quotes.
    (DbConfig::SQLITE_DBCONFIG_DQS_DDL, Some(true)),
    (DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE, None),
];

/// The same, where SQLite has only a pragma.
const PRAGMAS: [&str; 2] = ["ignore_check_constraints", "recursive_triggers"];

/// Runs a script on a database and answers how many statements it has. It may be written as [`Script`] reads it, with a transaction
/// of its own as dumps have it or without. `progress` is told how many bytes of the file are read, every [`PROGRESS_BYTES`] and at the end.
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
/// What is wrong with the file or with a statement, with its line. The database is as it was before then.
pub fn run(
    connection: &mut Connection,
    input: impl Read,
    progress: impl FnMut(u64),
) -> Result<u64, ScriptError> {
    run_with_foreign_keys(connection, false, input, progress)
}

/// Like [`run()`], but `enforced` says whether foreign keys are enforced until the script sets
/// `PRAGMA foreign_keys` itself.
///
/// # Errors
///
/// The same as [`run()`].
pub fn run_with_foreign_keys(
    connection: &mut Connection,
    enforced: bool,
    input: impl Read,
    mut progress: impl FnMut(u64),
) -> Result<u64, ScriptError> {
    let mut script = Script::new(input);
    let mut run = Run::begin(connection, enforced)?;
    let (mut statements, mut told) = (0, 0);
    while let Some(found) = script.find()? {
        run.text(found.line, script.sql(&found))?;
        statements += 1;
        if script.bytes_read() - told >= PROGRESS_BYTES {
            told = script.bytes_read();
            progress(told);
        }
    }
    run.commit()?;
    progress(script.bytes_read());
    Ok(statements)
}

/// A script under way. Dropping it undoes what it did, and sets the connection back.
struct Run<'c> {
    sqlite: &'c mut Connection,
    guard: Guard,
    frame: Frame,
    switches: Vec<(DbConfig, bool)>,
    pragmas: Vec<(&'static str, bool)>,
    committed: bool,
}

impl<'c> Run<'c> {
    fn begin(sqlite: &'c mut Connection, foreign_keys: bool) -> Result<Self, ScriptError> {
        let mut run = Self {
            sqlite,
            guard: Guard::default(),
            frame: Frame::default(),
            switches: Vec::new(),
            pragmas: Vec::new(),
            committed: false,
        };
        let prepared = run.prepare(foreign_keys);
        prepared.map_err(failed("prepare the connection"))?;
        Ok(run)
    }

    /// Reads no schema: a script may still choose the encoding of an empty database.
    fn prepare(&mut self, foreign_keys: bool) -> rusqlite::Result<()> {
        self.guard.install(self.sqlite)?;
        for name in PRAGMAS {
            let value = self.sqlite.pragma_query_value(None, name, |row| row.get(0));
            self.pragmas.push((name, value?));
        }
        for (switch, needed) in SWITCHES {
            let value = self.sqlite.db_config(switch)?;
            self.switches.push((switch, value));
            self.sqlite.set_db_config(switch, needed.unwrap_or(value))?;
        }
        let switch = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        self.sqlite.set_db_config(switch, foreign_keys)?;
        let savepoint = format!("SAVEPOINT {SAVEPOINT}");
        self.sqlite.execute_batch(&savepoint)
    }

    fn text(&mut self, line: u64, sql: &str) -> Result<(), ScriptError> {
        self.frame.line = line;
        let text = Text {
            sqlite: self.sqlite,
            guard: &self.guard,
            line,
            sql,
        };
        text.run(&mut self.frame)
    }

    fn commit(mut self) -> Result<(), ScriptError> {
        if let Some(line) = self.frame.open_transaction() {
            return Err(ScriptError::Unfinished { line });
        }
        self.guard.own();
        if self.frame.wrote_schema {
            let shown = self.show_schema();
            shown.map_err(failed("read the schema that the script wrote"))?;
        }
        let release = format!("RELEASE {SAVEPOINT}");
        let released = self.sqlite.execute_batch(&release);
        released.map_err(|error| refused_by_sqlite(self.frame.line, "COMMIT", &error))?;
        self.committed = true;
        Ok(())
    }

    /// Makes all connections read the schema again, and this one now: what is wrong with it is found while it can be undone.
    fn show_schema(&mut self) -> rusqlite::Result<()> {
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
        self.guard.own();
        // Where SQLite has undone the whole transaction by itself there is no savepoint left, and nothing to do.
        drop(self.undo());
        for (switch, value) in &self.switches {
            drop(self.sqlite.set_db_config(*switch, *value));
        }
        for (name, value) in &self.pragmas {
            drop(self.sqlite.pragma_update(None, name, value));
        }
        drop(Guard::remove(self.sqlite));
    }
}
