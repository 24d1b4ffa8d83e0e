//! Checks what loadable extensions do with their connection.
//!
//! A function can run statements, hide their errors, and register collations, functions and
//! modules. Connections are shared by all clients, and only the database is replicated. Hence:
//!
//! 1. If the server rejects a nested statement, the client's statement fails.
//! 2. A connection is replaced after a request has changed its collations or options.
//! 3. The schema can't come to depend on something that a new connection lacks.

use crate::classify_error::{self, Halt, reject};
use crate::guard::Guard;
use crate::{Functions, Outcome, Reply, SqlFailure, tokens};
use rusqlite::ffi;
use sqlrep_lexer::{quote, unquote};
use sqlrep_vfs::Connection;
use std::collections::BTreeSet;

/// The error of a query in which a function tried to write. The node that forwarded the query
/// matches this text, so it must not change.
const WRITE_IN_QUERY: &str = "attempt to change database via query operation: a function of an \
                              extension writes; send the statement as a write";

type Names = BTreeSet<String>;

/// The names that a connection had when its extensions had just been loaded.
pub(crate) struct Extensions {
    source: Functions,
    collations: Names,
    functions: Names,
    modules: Names,
}

impl Extensions {
    /// Installs `functions` on a connection. Returns `None` if they include no loadable extension.
    pub(crate) fn install(
        functions: &Functions,
        connection: &mut Connection,
        guard: &Guard,
    ) -> Result<Option<Self>, SqlFailure> {
        functions.install(connection.sqlite())?;
        if !functions.has_libraries() {
            return Ok(None);
        }
        guard
            .admit_extensions(connection.sqlite_mut())
            .map_err(failure)?;
        connection.count_nested_writes().map_err(failure)?;
        let sqlite = connection.sqlite();
        Ok(Some(Self {
            source: functions.clone(),
            collations: collations(sqlite).map_err(failure)?,
            functions: names(sqlite, "function_list").map_err(failure)?,
            modules: names(sqlite, "module_list").map_err(failure)?,
        }))
    }

    /// Whether the connection is known to be fit for another request (invariant 2).
    pub(crate) fn is_reusable(&self, connection: &Connection, guard: &Guard) -> bool {
        guard.enter_internal();
        !guard.has_changed_connection()
            && collations(connection.sqlite()).is_ok_and(|now| now == self.collations)
    }

    /// Checks the text of a schema change (invariant 3).
    pub(crate) fn check_schema_change(
        &self,
        connection: &Connection,
        sql: &str,
    ) -> Result<(), Halt> {
        let sqlite = connection.sqlite();
        let collations = &collations(sqlite).map_err(failure)? - &self.collations;
        let functions = &names(sqlite, "function_list").map_err(failure)? - &self.functions;
        let modules = &names(sqlite, "module_list").map_err(failure)? - &self.modules;
        for (first, second) in tokens(sql).zip(tokens(sql).skip(1)) {
            let (kind, name, added) = match first {
                _ if second == "(" => ("function", first, &functions),
                _ if first.eq_ignore_ascii_case("COLLATE") => ("collation", second, &collations),
                _ if first.eq_ignore_ascii_case("USING") => ("module", second, &modules),
                _ => continue,
            };
            let name = unquote(name).to_ascii_lowercase();
            if added.contains(&name) && !(kind == "collation" && self.provides_on_demand(&name)?) {
                return Err(reject(
                    ffi::SQLITE_AUTH,
                    format!(
                        "the schema can't use the {kind} {name}, because only this connection has \
                         it; use an extension that registers it when it is loaded"
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Whether an extension registers a collation whenever SQLite needs it.
    fn provides_on_demand(&self, collation: &str) -> Result<bool, SqlFailure> {
        let sqlite = rusqlite::Connection::open_in_memory().map_err(failure)?;
        self.source.install(&sqlite)?;
        Ok(has_collation(&sqlite, collation))
    }
}

/// Returns the error that a function hid from a successful statement (invariant 1).
pub(crate) fn check_hidden_errors(connection: &Connection, guard: &Guard) -> Result<(), Halt> {
    if let Some(source) = connection.take_store_error() {
        return Err(SqlFailure::Store { source }.into());
    }
    let denial = guard.take_denial();
    denial.map_or(Ok(()), |reason| Err(reject(ffi::SQLITE_AUTH, reason)))
}

pub(crate) fn write_in_query_error() -> Halt {
    reject(ffi::SQLITE_READONLY, WRITE_IN_QUERY)
}

impl Reply {
    /// Whether a query failed because a function tried to write. The query had no effect on the
    /// database, and can be sent again as a write.
    #[must_use]
    pub fn needs_writer(&self) -> bool {
        self.outcomes.iter().any(|outcome| {
            matches!(outcome, Outcome::Failed(error)
                if error.code == ffi::SQLITE_READONLY && error.message == WRITE_IN_QUERY)
        })
    }
}

fn names(sqlite: &rusqlite::Connection, pragma: &str) -> rusqlite::Result<Names> {
    let mut list = sqlite.prepare(&format!("PRAGMA {pragma}"))?;
    let names = list.query_map([], |row| {
        Ok(String::from_utf8_lossy(row.get_ref("name")?.as_bytes()?).to_ascii_lowercase())
    })?;
    names.collect()
}

/// Returns the collations that extensions have registered.
fn collations(sqlite: &rusqlite::Connection) -> rusqlite::Result<Names> {
    let mut names = names(sqlite, "collation_list")?;
    names.retain(|name| !["binary", "nocase", "rtrim"].contains(&name.as_str()));
    // SQLite also lists the missing collations that the schema mentions.
    names.retain(|name| has_collation(sqlite, name));
    Ok(names)
}

fn has_collation(sqlite: &rusqlite::Connection, name: &str) -> bool {
    let sql = format!("SELECT '' < '' COLLATE {}", quote(name));
    sqlite.prepare(&sql).is_ok()
}

fn failure(error: rusqlite::Error) -> SqlFailure {
    let (code, message) = classify_error::code_and_message(error);
    SqlFailure::Sqlite { code, message }
}
