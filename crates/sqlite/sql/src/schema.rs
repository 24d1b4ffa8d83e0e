//! Schemas that can't be opened.
//!
//! 1. [`SchemaCheck`] keeps such a schema out of a cluster. It opens an ordinary [`Reader`] and an
//!    ordinary [`Writer`] on the new pages, so it can't disagree with the connections that serve
//!    requests.
//! 2. A database can have such a schema anyway, from an earlier release or after a limit was
//!    lowered. Its requests then fail with an SQL error. Pages are verified by their hashes, so
//!    that error depends only on replicated state, and every node reports the same one.

use crate::classify_error::code_and_message;
use crate::pragma::Role;
use crate::{Functions, Reader, Rules, SqlError, SqlFailure, SqlSettings, Stop, Writer};
use rusqlite::ffi;
use sqlrep_env::Env;
use sqlrep_store::Store;
use sqlrep_vfs::{BuiltIns, Dialect, Kind, PageSource, VfsError};
use std::sync::Arc;

/// The primary result codes with which the contents of a database can fail the server's own
/// statements. Other codes, such as those for memory and I/O, are node-local.
const CONTENT_CODES: [i32; 6] = [
    ffi::SQLITE_ERROR,
    ffi::SQLITE_CORRUPT,
    ffi::SQLITE_NOTADB,
    ffi::SQLITE_READONLY,
    ffi::SQLITE_TOOBIG,
    ffi::SQLITE_CONSTRAINT,
];

/// The circumstances under which a cluster would open a database.
pub struct SchemaCheck<'a> {
    /// The store that provides the page size and temporary files. It isn't changed.
    pub store: &'a Arc<Store>,
    /// The environment of the connections.
    pub env: &'a Env,
    /// The cluster's settings.
    pub settings: &'a SqlSettings,
    /// The application's functions and extensions.
    pub functions: &'a Functions,
    /// Whether every node executes writes, as in statement mode.
    pub is_replayed: bool,
    /// The rules that the nodes follow.
    pub rules: Rules,
}

impl SchemaCheck<'_> {
    /// Returns the reason why queries or writes would fail on a database with these pages, if any.
    ///
    /// # Errors
    ///
    /// Returns node-local failures.
    pub fn find_problem(&self, pages: &Arc<dyn PageSource>) -> Result<Option<String>, SqlFailure> {
        match self.read(pages).and_then(|()| self.write(pages)) {
            Ok(()) => Ok(None),
            Err(SqlFailure::Schema { reason }) => Ok(Some(reason)),
            Err(failure) => Err(failure),
        }
    }

    fn read(&self, pages: &Arc<dyn PageSource>) -> Result<(), SqlFailure> {
        let kind = Kind::ReaderOn(pages.clone());
        let reader = Reader::open_kind(self.store, self.env, self.settings, kind, self.rules)?;
        reader.with_functions(self.functions)?.read_schema()
    }

    fn write(&self, pages: &Arc<dyn PageSource>) -> Result<(), SqlFailure> {
        let role = match self.is_replayed {
            true => Role::Writer,
            false => Role::Leader,
        };
        let kind = (Kind::PrivateOn(pages.clone()), role);
        let writer = Writer::open_kind(self.store, self.env, self.settings, kind, Stop::default())?;
        let mut writer = writer.with_functions(self.functions)?;
        writer.begin_entry_under(self.rules);
        writer.try_transaction()
    }
}

/// Returns the dialect of a connection that follows `rules`.
pub(crate) fn dialect(role: Role, rules: Rules) -> Dialect {
    let built_ins = match role {
        _ if rules < Rules::V7 => BuiltIns::None,
        Role::Writer if rules == Rules::V7 => BuiltIns::DeterministicV7,
        Role::Writer if rules < Rules::V10 => BuiltIns::DeterministicV8,
        Role::Writer => BuiltIns::Deterministic,
        _ => BuiltIns::All,
    };
    Dialect {
        built_ins,
        // Later rules protect shadow tables in `crate::shadow_tables`.
        is_defensive: rules < Rules::V11,
    }
}

/// Converts the failure of a statement that only needs the schema to [`SqlFailure::Schema`], unless
/// its cause is node-local.
pub(crate) fn attribute(failure: SqlFailure) -> SqlFailure {
    let (code, message) = match failure {
        SqlFailure::Sqlite { code, message } => (code, message),
        SqlFailure::Connection {
            source: VfsError::Sqlite { source, .. },
            ..
        } if has_content_code(&source) => code_and_message(source),
        other => return other,
    };
    match is_content_code(code) {
        true => SqlFailure::Schema { reason: message },
        false => SqlFailure::Sqlite { code, message },
    }
}

fn has_content_code(error: &rusqlite::Error) -> bool {
    match error {
        rusqlite::Error::SqliteFailure(error, _) | rusqlite::Error::SqlInputError { error, .. } => {
            is_content_code(error.extended_code.get())
        }
        _ => false,
    }
}

fn is_content_code(code: i32) -> bool {
    // The primary code is the lowest byte.
    CONTENT_CODES.contains(&(code & 0xff))
}

/// Returns the error of a request that met [`SqlFailure::Schema`] under `rules`. The message is
/// replicated state, and must never be reworded.
pub(crate) fn request_error(failure: &SqlFailure, rules: Rules) -> SqlError {
    let message = match rules < Rules::V11 {
        true => format!("{failure}, or finish upgrading the cluster"),
        false => failure.to_string(),
    };
    SqlError {
        code: ffi::SQLITE_CORRUPT,
        message,
    }
}
