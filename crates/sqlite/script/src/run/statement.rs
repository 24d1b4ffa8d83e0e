//! Checks and runs one statement of a script.

use super::guard::{ControlStatement, Guard, Savepoint, StatementFacts};
use crate::error::code_and_message;
use crate::script::first_words;
use crate::{ScriptError, clears_missing_sequence};
use rusqlite::config::DbConfig;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::{Batch, Connection, Statement, ffi};
use sqlrep_alter::rebuild::Rebuild;
use sqlrep_alter::{AlterColumn, Host};

const ONLY_VIRTUAL_TABLES: &str =
    "the schema table can only be written to insert one virtual table at a time, as dumps do";

/// The state of a script that carries over between its statements.
#[derive(Debug, Default)]
pub(super) struct ScriptState {
    /// The line of the script's BEGIN, until the matching COMMIT.
    pub(super) begun: Option<u64>,
    /// The open savepoints with their lines, outermost first.
    savepoints: Vec<(String, u64)>,
    /// The line on which the current statement begins.
    pub(super) line: u64,
    /// Whether the script has written to the schema table, so that the connection must reload the
    /// schema.
    pub(super) wrote_schema: bool,
}

impl ScriptState {
    /// Returns the line of the BEGIN or SAVEPOINT that started the script's open transaction.
    pub(super) fn open_transaction(&self) -> Option<u64> {
        let outermost = self.savepoints.first().map(|(_, line)| *line);
        self.begun.or(outermost)
    }

    /// Updates the savepoint stack after SQLite has run a savepoint statement.
    fn track(&mut self, savepoint: Savepoint) {
        let newest = |name: &str| {
            let mut open = self.savepoints.iter();
            open.rposition(|(open, _)| open.eq_ignore_ascii_case(name))
        };
        let remaining = match savepoint {
            Savepoint::Open(name) => return self.savepoints.push((name, self.line)),
            Savepoint::Release(name) => newest(&name),
            Savepoint::RollBackTo(name) => newest(&name).map(|position| position + 1),
        };
        self.savepoints.truncate(remaining.unwrap_or(0));
    }
}

pub(super) struct StatementRunner<'r> {
    pub(super) sqlite: &'r Connection,
    pub(super) guard: &'r Guard,
    pub(super) line: u64,
    pub(super) sql: &'r str,
}

pub(super) fn statement_error(line: u64, sql: &str, error: &rusqlite::Error) -> ScriptError {
    let (code, message) = code_and_message(error);
    ScriptError::Statement {
        line,
        statement: first_words(sql),
        code,
        message,
    }
}

impl<'r> StatementRunner<'r> {
    /// Runs the text. After a malformed CREATE TRIGGER, SQLite may find several statements where
    /// the splitter found one.
    pub(super) fn run(&self, script_state: &mut ScriptState) -> Result<(), ScriptError> {
        match vacuum(self.sql) {
            Some(Vacuum::IntoFile) => {
                return Err(self.rejection(
                    "VACUUM INTO isn't allowed: a script can only access its own database",
                ));
            }
            Some(Vacuum::InPlace) => return Ok(()),
            None => {}
        }
        if let Some(rebuild) = Rebuild::of(self.sql) {
            self.guard.enter_internal();
            let checked = rebuild.check(self.sqlite, &mut self.guard.clone());
            checked.map_err(|error| self.failed(&error))?;
        }
        let mut sql = self.sql;
        if let Some((statement, rest)) = AlterColumn::parse(sql) {
            self.alter_column(&statement)?;
            sql = rest;
        }
        let mut batch = Batch::new(self.sqlite, sql);
        while let Some((statement, facts)) = self.compile(&mut batch)? {
            match facts.act {
                // EXPLAIN only describes the statement.
                _ if statement.is_explain() != 0 => {}
                Some(act) => self.act(act, script_state)?,
                None if facts.defines => self.step(statement)?,
                None if facts.changes_schema => return Err(self.rejection(ONLY_VIRTUAL_TABLES)),
                None if facts.inserts_schema => {
                    self.add_virtual_table(statement)?;
                    script_state.wrote_schema = true;
                }
                None => {
                    self.step(statement)?;
                    if let Some(savepoint) = facts.savepoint {
                        script_state.track(savepoint);
                    }
                }
            }
        }
        Ok(())
    }

    fn alter_column(&self, statement: &AlterColumn) -> Result<(), ScriptError> {
        if statement.is_explain() {
            return Ok(());
        }
        self.guard.enter_internal();
        let applied = statement.apply(self.sqlite, &mut self.guard.clone());
        applied.map_err(|error| self.failed(&error))
    }

    fn rejection(&self, reason: &str) -> ScriptError {
        ScriptError::Rejected {
            line: self.line,
            statement: first_words(self.sql),
            reason: reason.to_owned(),
        }
    }

    /// Converts an SQLite error, preferring the authorizer's reason if it denied an action.
    fn failed(&self, error: &rusqlite::Error) -> ScriptError {
        match self.guard.denial() {
            Some(reason) => self.rejection(&reason),
            None => statement_error(self.line, self.sql, error),
        }
    }

    fn compile(
        &self,
        batch: &mut Batch<'r, '_>,
    ) -> Result<Option<(Statement<'r>, StatementFacts)>, ScriptError> {
        self.guard.compile();
        match batch.next() {
            Ok(statement) => Ok(statement.map(|statement| (statement, self.guard.run()))),
            Err(error) if clears_missing_sequence(self.sql, &code_and_message(&error).1) => {
                Ok(None)
            }
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn step(&self, mut statement: Statement<'_>) -> Result<(), ScriptError> {
        let mut rows = statement.raw_query();
        while rows.next().map_err(|error| self.failed(&error))?.is_some() {}
        Ok(())
    }

    /// Handles transaction control and foreign key pragmas. Misuse fails with SQLite's own
    /// messages.
    fn act(
        &self,
        act: ControlStatement,
        script_state: &mut ScriptState,
    ) -> Result<(), ScriptError> {
        let wrong = |message: &str| ScriptError::Statement {
            line: self.line,
            statement: first_words(self.sql),
            code: ffi::SQLITE_ERROR,
            message: message.to_owned(),
        };
        match (act, script_state.open_transaction()) {
            (ControlStatement::Begin, None) => script_state.begun = Some(self.line),
            (ControlStatement::Begin, Some(_)) => {
                return Err(wrong("cannot start a transaction within a transaction"));
            }
            (ControlStatement::Commit, Some(_)) => {
                script_state.begun = None;
                script_state.savepoints.clear();
            }
            (ControlStatement::Commit, None) => {
                return Err(wrong("cannot commit - no transaction is active"));
            }
            (ControlStatement::Rollback, _) => {
                return Err(self.rejection(
                    "the script rolls back its changes; the sqlite3 shell ends a dump this way \
                     if the database has errors",
                ));
            }
            (ControlStatement::ForeignKeys(on), None) => {
                let option = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
                let set = self.sqlite.set_db_config(option, on);
                set.map_err(|error| self.failed(&error))?;
            }
            (ControlStatement::StopDeferring, Some(_)) => {
                self.guard.enter_internal();
                let set = self.sqlite.pragma_update(None, "defer_foreign_keys", false);
                set.map_err(|error| self.failed(&error))?;
            }
            // SQLite ignores `foreign_keys` inside a transaction. Outside a transaction, deferral
            // is left on: SQLite would already have reported deferred violations at the script's
            // COMMIT, so they must stay pending until the real commit.
            (ControlStatement::ForeignKeys(_), Some(_))
            | (ControlStatement::StopDeferring, None) => {}
        }
        Ok(())
    }

    /// Runs an INSERT into `sqlite_schema`, and verifies with SQLite's parser that it added exactly
    /// one virtual table.
    fn add_virtual_table(&self, statement: Statement<'_>) -> Result<(), ScriptError> {
        let (rows, last) = self.schema_end()?;
        self.step(statement)?;
        let (rows_now, new) = self.schema_end()?;
        let sql = "SELECT name, sql FROM sqlite_master WHERE rowid = ?1 AND type = 'table' AND tbl_name = name AND coalesce(rootpage, 0) = 0";
        let added = self.sqlite.query_row(sql, [new], |row| {
            Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?))
        });
        let (name, sql) = added.map_err(|_| self.rejection(ONLY_VIRTUAL_TABLES))?;
        self.guard.compile();
        let compiled = self.sqlite.prepare(&sql);
        compiled.map_err(|error| self.failed(&error))?;
        let is_one = self.guard.run().virtual_table.as_ref() == Some(&name);
        match is_one && rows_now == rows + 1 && new > last {
            true => Ok(()),
            false => Err(self.rejection(ONLY_VIRTUAL_TABLES)),
        }
    }

    /// Returns the number of rows in the schema table and its highest rowid.
    fn schema_end(&self) -> Result<(i64, i64), ScriptError> {
        self.guard.enter_internal();
        let sql = "SELECT count(*), coalesce(max(rowid), 0) FROM sqlite_master";
        let end = self
            .sqlite
            .query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?)));
        end.map_err(|error| self.failed(&error))
    }
}

impl Host for Guard {
    fn verifies_indexes(&self) -> bool {
        true
    }

    fn compile<'c>(
        &mut self,
        sqlite: &'c Connection,
        sql: &str,
    ) -> rusqlite::Result<Statement<'c>> {
        Guard::compile(self);
        let compiled = sqlite.prepare(sql);
        self.enter_internal();
        compiled
    }
}

/// A VACUUM statement. It is detected from the text, because SQLite does not call the authorizer
/// for it.
enum Vacuum {
    InPlace,
    IntoFile,
}

fn vacuum(sql: &str) -> Option<Vacuum> {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let mut words = sql.split(|letter| !is_word(letter));
    let is_vacuum = words.next()?.eq_ignore_ascii_case("VACUUM");
    let mut into = words.filter(|word| word.eq_ignore_ascii_case("INTO"));
    is_vacuum.then(|| match into.next() {
        Some(_) => Vacuum::IntoFile,
        None => Vacuum::InPlace,
    })
}
