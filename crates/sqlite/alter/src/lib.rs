//! libSQL's `ALTER TABLE t ALTER COLUMN c TO <column definition>`, which SQLite can't parse.
//!
//! The statement replaces the column's definition in the stored `CREATE TABLE` text, following
//! SQLite's procedure for schema changes (<https://sqlite.org/lang_altertable.html#otheralter>).
//! The table is never dropped, so its rowids, indexes and triggers are kept, and so are the views
//! and foreign keys that refer to it.
//!
//! | change | handling |
//! | --- | --- |
//! | default | rows that predate the column keep the value that they had |
//! | type affinity, collation | values are converted and indexes are rebuilt |
//! | NOT NULL, CHECK, type in a STRICT table | fails if an existing row violates the constraint |
//! | REFERENCES | existing rows aren't checked |
//! | name, PRIMARY KEY, AUTOINCREMENT, UNIQUE, generated column | rejected |
//!
//! libSQL neither converts nor checks existing rows. Such a database can fail `PRAGMA quick_check`,
//! and then its dump may fail to load.
//!
//! Errors are SQLite's, so that callers can treat the statement like any other. A change that isn't
//! supported fails with `SQLITE_ERROR`.
//!
//! # Stability
//!
//! In statement mode, every node uses this crate while it applies log entries. Changing an error
//! message or a statement that it runs requires a new version of the execution rules
//! (`sqlrep_sql::Rules`).
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod apply;
mod host;
mod layout;
pub mod rebuild;
mod schema;
pub mod stale;
mod syntax;

pub use host::Host;
pub use schema::reload_schema;
pub use syntax::AlterColumn;

use rusqlite::{Error, ffi};

fn sql_error(code: i32, message: String) -> Error {
    Error::SqliteFailure(ffi::Error::new(code), Some(message))
}

fn rejection(message: String) -> Error {
    sql_error(ffi::SQLITE_ERROR, message)
}
