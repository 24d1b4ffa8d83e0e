//! Classifies SQLite errors as either SQL errors, which are returned to the client, or node-local
//! failures (safety rule 36: replies and failures).

use crate::guard::Guard;
use crate::{SqlError, SqlFailure};
use rusqlite::ffi;
use sqlrep_vfs::{Connection, Rejection};

/// The reason why a statement or request ended early.
#[derive(Debug)]
pub(crate) enum Halt {
    /// An SQL error, which becomes part of the reply.
    Rejected(SqlError),
    /// A node-local failure, which produces no reply.
    Failed(SqlFailure),
}

impl From<SqlFailure> for Halt {
    fn from(failure: SqlFailure) -> Self {
        Self::Failed(failure)
    }
}

/// Result codes that depend only on the statement and the contents of the database.
const SQL_ERROR_CODES: [i32; 8] = [
    ffi::SQLITE_ERROR,
    ffi::SQLITE_CONSTRAINT,
    ffi::SQLITE_MISMATCH,
    ffi::SQLITE_RANGE,
    ffi::SQLITE_AUTH,
    ffi::SQLITE_ABORT,
    ffi::SQLITE_TOOBIG,
    ffi::SQLITE_FULL,
];

/// Result codes that any client can provoke from a virtual table. A full-text index returns
/// `SQLITE_CORRUPT_VTAB` for 'integrity-check' if the index differs from its content table. An
/// R-Tree returns `SQLITE_LOCKED_VTAB` for an INSERT that reads from the same tree. If these were
/// node-local failures, one statement could take every node out of service. Treating them as SQL
/// errors does not mask corrupt pages, which are detected by their hashes.
const VIRTUAL_TABLE_ERROR_CODES: [i32; 2] = [ffi::SQLITE_CORRUPT_VTAB, ffi::SQLITE_LOCKED_VTAB];

/// Creates an SQL error for a server restriction. If a write can return the error, its message is
/// replicated state and must never be reworded (see [`crate::client_message`]).
pub(crate) fn reject(code: i32, message: impl Into<String>) -> Halt {
    Halt::Rejected(SqlError {
        code,
        message: message.into(),
    })
}

/// Classifies an SQLite error. If the authorizer or the VFS recorded a cause, that cause takes
/// precedence because it is more specific.
pub(crate) fn classify(connection: &Connection, guard: &Guard, error: rusqlite::Error) -> Halt {
    if let Some(message) = connection.panic_message() {
        return SqlFailure::Panicked { message }.into();
    }
    if let Some(source) = connection.take_store_error() {
        return SqlFailure::Store { source }.into();
    }
    if let Some(reason) = guard.take_denial() {
        return reject(ffi::SQLITE_AUTH, reason);
    }
    match connection.take_rejection() {
        Some(Rejection::TooLarge { pages_max, .. }) => {
            return reject(ffi::SQLITE_FULL, too_large(pages_max));
        }
        Some(rejection @ Rejection::DatabaseFull { .. }) => {
            return reject(ffi::SQLITE_FULL, rejection.to_string());
        }
        Some(rejection) => return SqlFailure::Commit { rejection }.into(),
        None => {}
    }
    let (code, message) = code_and_message(error);
    // The primary code is the lowest byte.
    if SQL_ERROR_CODES.contains(&(code & 0xff)) || VIRTUAL_TABLE_ERROR_CODES.contains(&code) {
        return reject(code, message);
    }
    SqlFailure::Sqlite { code, message }.into()
}

/// The message omits the actual page count, which depends on how often the cache spilled and could
/// differ between nodes.
pub(crate) fn too_large(pages_max: u32) -> String {
    format!(
        "the transaction changes more than {pages_max} pages (transaction_pages_max); split it into smaller ones"
    )
}

/// Returns the extended result code and SQLite's message.
pub(crate) fn code_and_message(error: rusqlite::Error) -> (i32, String) {
    match error {
        rusqlite::Error::SqliteFailure(error, Some(message)) => {
            (error.extended_code.get(), message)
        }
        rusqlite::Error::SqliteFailure(error, None) => {
            (error.extended_code.get(), error.to_string())
        }
        rusqlite::Error::SqlInputError { error, msg, .. } => (error.extended_code.get(), msg),
        // An error from rusqlite rather than from SQLite is always a node-local failure.
        other => (ffi::SQLITE_INTERNAL, other.to_string()),
    }
}
