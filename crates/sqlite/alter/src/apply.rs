//! Applies the statement.
//!
//! ```text
//!  SAVEPOINT ─► create a scratch table from the new text, compare it with the table, roll back
//!            ─► store the old default in rows that predate the column
//!            ─► replace the text ─► rebuild indexes, convert values ─► check the rows ─► RELEASE
//! ```
//!
//! Invariant: after a failure the database is unchanged, and after a success the table's rows and
//! indexes agree with its definition.

use crate::host::Host;
use crate::layout::{Affinity, Column, ConstraintIndex, Table, text};
use crate::rebuild::Rebuild;
use crate::schema::{self, with_options};
use crate::syntax::{self, AlterColumn};
use crate::{rejection, sql_error};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, Error, Result, ffi};
use sqlrep_lexer::quote;

/// The properties of a table and of the altered column, under one definition.
struct Layout {
    column: Column,
    collation: String,
    is_autoincrement: bool,
    indexes: Vec<ConstraintIndex>,
}

/// A statement in progress.
struct Alteration<'a> {
    statement: &'a AlterColumn,
    sqlite: &'a Connection,
    host: &'a mut dyn Host,
    table: Table,
}

impl AlterColumn {
    /// Whether the statement refers to a TEMP table.
    ///
    /// # Errors
    ///
    /// Returns SQLite's error.
    pub fn is_temporary(&self, sqlite: &Connection) -> Result<bool> {
        match &self.schema {
            Some(schema) => Ok(schema.eq_ignore_ascii_case("temp")),
            None => sqlite.table_exists(Some("temp"), &self.table),
        }
    }

    /// Applies the statement atomically, inside or outside a transaction. The connection's change
    /// counters include the rows that are rewritten.
    ///
    /// # Errors
    ///
    /// Fails if the definition is invalid, if the change isn't supported, or if an existing row
    /// violates the new definition.
    pub fn apply(&self, sqlite: &Connection, host: &mut dyn Host) -> Result<()> {
        self.check_definition()?;
        let mut alteration = Alteration {
            statement: self,
            sqlite,
            host,
            table: self.find_table(sqlite)?,
        };
        sqlite.execute_batch("SAVEPOINT sqlrep_alter")?;
        let result = alteration.run();
        match result {
            Ok(()) => sqlite.execute_batch("RELEASE sqlrep_alter")?,
            // SQLite has rolled back the whole transaction, for example after an interrupt.
            Err(_) if sqlite.is_autocommit() => {}
            Err(_) => sqlite.execute_batch("ROLLBACK TO sqlrep_alter; RELEASE sqlrep_alter")?,
        }
        result
    }

    fn find_table(&self, sqlite: &Connection) -> Result<Table> {
        for schema in ["temp", "main"] {
            let named = self.schema.as_ref();
            if named.is_none_or(|named| named.eq_ignore_ascii_case(schema))
                && let Some(table) = Table::find(sqlite, schema, &self.table)?
            {
                return Ok(table);
            }
        }
        Err(rejection(match &self.schema {
            Some(schema) => format!("no such table: {schema}.{}", self.table),
            None => format!("no such table: {}", self.table),
        }))
    }
}

impl Layout {
    /// Returns the layout and the column's position.
    fn read(sqlite: &Connection, table: &Table, name: &str) -> Result<(Self, usize)> {
        let mut columns = table.columns(sqlite)?.into_iter().enumerate();
        let found = columns.find(|(_, column)| column.name.eq_ignore_ascii_case(name));
        let (position, column) =
            found.ok_or_else(|| rejection(format!("no such column: \"{name}\"")))?;
        let (collation, is_autoincrement) = table.attributes(sqlite, &column.name)?;
        let layout = Self {
            column,
            collation,
            is_autoincrement,
            indexes: table.constraint_indexes(sqlite)?,
        };
        Ok((layout, position))
    }

    /// Whether values are stored or compared differently under `new`.
    fn needs_conversion(&self, new: &Self) -> bool {
        self.column.affinity != new.column.affinity || self.collation != new.collation
    }

    /// Returns the name of a change that would need a different table, if `new` makes one.
    fn unsupported_change(&self, new: &Self, table: &Table) -> Option<&'static str> {
        let key = |layout: &Self| {
            let has_index = layout.indexes.iter().any(|index| index.is_primary_key);
            let position = layout.column.key_position;
            (position, layout.is_autoincrement, has_index)
        };
        let orders_table = table.without_rowid && self.column.key_position > 0;
        if self.column.is_generated || new.column.is_generated {
            Some("a generated column")
        } else if key(self) != key(new) || (orders_table && self.needs_conversion(new)) {
            Some("a PRIMARY KEY")
        } else if self.indexes != new.indexes {
            Some("a UNIQUE or PRIMARY KEY constraint")
        } else {
            None
        }
    }
}

impl Alteration<'_> {
    fn run(&mut self) -> Result<()> {
        let (sqlite, statement) = (self.sqlite, self.statement);
        let create = self.table.create_text(sqlite)?;
        let (old, position) = Layout::read(sqlite, &self.table, &statement.column)?;
        let create = syntax::replace_column(&create, position, &statement.definition)
            .ok_or_else(|| self.unsupported("this column"))?;
        let new = self.try_out(&create)?;
        if let Some(change) = old.unsupported_change(&new, &self.table) {
            return Err(self.unsupported(change));
        }
        let converts = old.needs_conversion(&new);
        if converts && self.table.schema == "main" && self.host.verifies_indexes() {
            Rebuild::Conversion(self.table.name.clone()).check(sqlite, self.host)?;
        }
        let name = quote(&old.column.name);
        let (before, after) = (&old.column, &new.column);
        // A row that predates ADD COLUMN has no value for the column, and reads as the default.
        if before.key_position == 0
            && (before.default != after.default || before.affinity != after.affinity)
        {
            self.rewrite(&name, &name)?;
        }
        schema::store(sqlite, self.table.schema, &self.table.name, &create)?;
        if converts {
            // The UPDATE must find each row's index entries under the new definition.
            self.scan(&format!("REINDEX {}", self.table.qualified_name()))?;
            let value = match before.affinity {
                // A REAL column stores whole numbers as integers.
                Affinity::Real => {
                    format!("iif(typeof({name}) = 'integer', CAST({name} AS REAL), {name})")
                }
                _ => name.clone(),
            };
            self.rewrite(&name, &value)?;
        }
        if converts || self.table.is_strict || statement.restricts_values() {
            self.check_rows()?;
        }
        Ok(())
    }

    fn unsupported(&self, change: &str) -> Error {
        rejection(format!(
            "ALTER COLUMN can't change {change} ({}.{}); create a new table and copy the rows",
            self.table.name, self.statement.column
        ))
    }

    /// Has SQLite check the new text by creating a scratch table from it, and returns the layout of
    /// that table.
    fn try_out(&mut self, create: &str) -> Result<Layout> {
        let (sqlite, name) = (self.sqlite, &self.table.name);
        let scratch = Table {
            name: format!("{name} (altered)"),
            ..self.table
        };
        let body = syntax::body_for(create, name, &scratch.name);
        let sql = format!("CREATE TABLE {} {body}", scratch.qualified_name());
        let compiled = self.host.compile(sqlite, &sql);
        let created = compiled.and_then(|mut statement| statement.raw_execute());
        created.map_err(|error| match error {
            Error::SqliteFailure(error, Some(message))
            | Error::SqlInputError {
                error,
                msg: message,
                ..
            } => Error::SqliteFailure(error, Some(message.replace(&scratch.name, name))),
            other => other,
        })?;
        let (layout, _) = Layout::read(sqlite, &scratch, &self.statement.column)?;
        sqlite.execute_batch("ROLLBACK TO sqlrep_alter")?;
        Ok(layout)
    }

    /// Assigns `value` to `column` in every row, without triggers or foreign key actions. SQLite
    /// doesn't write the pages of rows that stay the same.
    fn rewrite(&mut self, column: &str, value: &str) -> Result<()> {
        let (sqlite, table) = (self.sqlite, self.table.qualified_name());
        // SQLite has no option that disables TEMP triggers.
        if self.table.has_temporary_trigger(sqlite)? {
            return Err(rejection(format!(
                "ALTER COLUMN can't change the type, collation or default of {}.{} while the \
                 table has a TEMP trigger; drop the trigger first",
                self.table.name, self.statement.column
            )));
        }
        let options = [
            (DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false),
            (DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false),
        ];
        // OR ABORT overrides the table's ON CONFLICT REPLACE, which would delete rows.
        let update = format!("UPDATE OR ABORT {table} SET {column} = {value}");
        with_options(sqlite, &options, || self.scan(&update)).map(drop)
    }

    fn check_rows(&mut self) -> Result<()> {
        let finding = self.scan(&self.table.pragma("quick_check"))?;
        match finding.filter(|finding| finding != "ok") {
            None => Ok(()),
            Some(finding) => Err(sql_error(
                ffi::SQLITE_CONSTRAINT,
                format!("ALTER COLUMN failed on an existing row: {finding}; update the row first"),
            )),
        }
    }

    /// Runs a statement that visits every row, and returns its first result value.
    fn scan(&mut self, sql: &str) -> Result<Option<String>> {
        let mut statement = self.sqlite.prepare(sql)?;
        self.host.begin_scan(&statement);
        let mut rows = statement.raw_query();
        let first = rows.next();
        let first = first.and_then(|row| row.map(|row| text(row, 0)).transpose());
        drop(rows);
        let ended = self.host.end_scan(&statement);
        first.and_then(|first| ended.map(|()| first))
    }
}
