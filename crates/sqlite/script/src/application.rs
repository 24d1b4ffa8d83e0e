//! Lets a dump carry a schema that depends on an application's own functions and collations.
//!
//! The dump declares these dependencies in pragmas that SQLite ignores. A script on a connection
//! that lacks a declared part gets a placeholder. It can therefore create the schema, and fails
//! only if it needs a result from that part.

use crate::missing::{PartKind, has_collation};
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, Result, ffi};
use sqlrep_alter::rebuild::REJECTION;
use sqlrep_lexer::{StatementKind, classify, unquote};
use std::sync::{Arc, OnceLock};

/// Declares a function that the dumping connection lacked.
pub(crate) const FUNCTION: &str = "sqlrep_function";

/// Declares a collation that the dumping connection lacked.
pub(crate) const COLLATION: &str = "sqlrep_collation";

/// Declares an index that the dumping connection would have built differently.
pub(crate) const INDEX: &str = "sqlrep_application_index";

const REMEDY: &str = "build a UTF-8 SQLite file with the application, and load that file";

/// The placeholders that are registered on a connection.
#[derive(Debug, Default)]
pub(crate) struct Placeholders {
    parts: Vec<(PartKind, String)>,
    /// The first collation that was called. Unlike a function, it can't return an error.
    called: Arc<OnceLock<String>>,
}

fn error(message: String) -> Error {
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(message))
}

fn unavailable(kind: &str, name: &str) -> Error {
    error(format!("the {kind} {name} isn't available; {REMEDY}"))
}

impl Placeholders {
    /// Applies `sql` if it is a declaration.
    pub(crate) fn declare(&mut self, sqlite: &Connection, sql: &str) -> Result<()> {
        let (StatementKind::Pragma, words) = classify(sql) else {
            return Ok(());
        };
        match words.take(3).collect::<Vec<_>>()[..] {
            [FUNCTION, "=", name] => self.add_function(sqlite, unquote(name)),
            [COLLATION, "=", name] => self.add_collation(sqlite, unquote(name)),
            [INDEX, "=", name] => Err(error(format!(
                "{REJECTION} {}: it was built with other definitions of SQLite's collations or \
                 functions; {REMEDY}",
                unquote(name)
            ))),
            _ => Ok(()),
        }
    }

    fn add_function(&mut self, sqlite: &Connection, name: String) -> Result<()> {
        let known = "SELECT 1 FROM pragma_function_list WHERE name = ?1 COLLATE NOCASE";
        if !sqlite.prepare(known)?.exists([&name])? {
            let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
            let own = name.clone();
            sqlite.create_scalar_function(&*name, -1, flags, move |_| {
                Err::<i64, _>(unavailable("function", &own))
            })?;
            self.parts.push((PartKind::Function, name));
        }
        Ok(())
    }

    pub(crate) fn add_collation(&mut self, sqlite: &Connection, name: String) -> Result<()> {
        if !has_collation(sqlite, &name) {
            let (own, called) = (name.clone(), self.called.clone());
            sqlite.create_collation(&*name, move |left, right| {
                called.get_or_init(|| own.clone());
                left.cmp(right)
            })?;
            self.parts.push((PartKind::Collation, name));
        }
        Ok(())
    }

    /// Fails if a statement has compared values with a placeholder.
    pub(crate) fn check_unused(&self) -> Result<()> {
        let called = self.called.get();
        called.map_or(Ok(()), |name| Err(unavailable("collation", name)))
    }

    pub(crate) fn remove(&mut self, sqlite: &Connection) -> Result<()> {
        self.parts
            .drain(..)
            .try_for_each(|(kind, name)| match kind {
                PartKind::Collation => sqlite.remove_collation(&*name),
                _ => sqlite.remove_function(&*name, -1),
            })
    }
}

/// Runs `work` with CHECK constraints turned off.
pub(crate) fn without_checks<T>(
    sqlite: &Connection,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    const PRAGMA: &str = "ignore_check_constraints";
    let before: bool = sqlite.pragma_query_value(None, PRAGMA, |row| row.get(0))?;
    sqlite.pragma_update(None, PRAGMA, true)?;
    let result = work();
    sqlite.pragma_update(None, PRAGMA, before)?;
    result
}
